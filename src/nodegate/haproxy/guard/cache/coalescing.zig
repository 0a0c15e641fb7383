//! Request coalescing: of several equal calls in flight, only the first (the leader) goes to a node; the others wait.

const std = @import("std");

const max_pending = 50_000;

/// `ticket` identifies the call's current leader.
pub const Role = struct { ticket: u64, is_leader: bool };
const Leader = struct { ticket: u64, disconnected: bool = false };

pub const Coalescer = struct {
    pending: std.AutoHashMapUnmanaged(u64, Leader) = .empty,
    last_ticket: u64 = 0,

    /// Join the call with this key hash. The caller leads if it is first, or if the leader disconnected or has the ticket `gone`.
    pub fn join(self: *Coalescer, allocator: std.mem.Allocator, key_hash: u64, gone: ?u64) Role {
        if (self.pending.count() >= max_pending) self.pending.clearRetainingCapacity();
        const entry = self.pending.getOrPut(allocator, key_hash) catch return .{ .ticket = 0, .is_leader = true };
        const leader = entry.value_ptr;
        if (entry.found_existing and !leader.disconnected and leader.ticket != gone) return .{ .ticket = leader.ticket, .is_leader = false };
        self.last_ticket += 1;
        leader.* = .{ .ticket = self.last_ticket };
        return .{ .ticket = self.last_ticket, .is_leader = true };
    }

    /// End the leader's call, with or without a response. If its client disconnected, a waiter takes over.
    pub fn finish(self: *Coalescer, key_hash: u64, ticket: u64, disconnected: bool) void {
        const leader = self.pending.getPtr(key_hash) orelse return;
        if (leader.ticket != ticket) return;
        if (disconnected) leader.disconnected = true else _ = self.pending.remove(key_hash);
    }
};
