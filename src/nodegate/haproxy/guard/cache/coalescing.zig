//! Request coalescing: of several equal calls in flight, only the first (the leader) goes to a node; the others wait.

const std = @import("std");
const verify = @import("../assertions.zig").verify;

const max_pending = 50_000;

/// `ticket` identifies the call's current leader.
pub const Role = struct { ticket: u64, is_leader: bool };
/// The ticket of a call whose next waiter becomes the leader.
const vacant = 0;

pub const Coalescer = struct {
    /// The leader's ticket by key hash.
    pending: std.AutoHashMapUnmanaged(u64, u64) = .empty,
    last_ticket: u64 = 0,

    /// Join the call with this key hash. The caller leads if it is first, or if the lead is vacant or has the ticket
    /// `gone`.
    pub fn join(self: *Coalescer, allocator: std.mem.Allocator, key_hash: u64, gone: ?u64) Role {
        if (self.pending.count() >= max_pending) self.pending.clearRetainingCapacity();
        const entry = self.pending.getOrPut(allocator, key_hash) catch return .{ .ticket = 0, .is_leader = true };
        const leader = entry.value_ptr;
        if (entry.found_existing) {
            verify(leader.* <= self.last_ticket);
            const has_leader = leader.* != vacant and leader.* != gone;
            if (has_leader) return .{ .ticket = leader.*, .is_leader = false };
        }
        // Tickets are never reused, so a leader that was replaced cannot end its successor's call.
        self.last_ticket += 1;
        leader.* = self.last_ticket;
        return .{ .ticket = self.last_ticket, .is_leader = true };
    }

    /// End the leader's call, with or without a response. With `hand_over`, a waiter becomes the leader.
    pub fn finish(self: *Coalescer, key_hash: u64, ticket: u64, hand_over: bool) void {
        const leader = self.pending.getPtr(key_hash) orelse return;
        if (ticket == vacant or leader.* != ticket) return;
        if (hand_over) {
            leader.* = vacant;
        } else {
            _ = self.pending.remove(key_hash);
        }
    }
};
