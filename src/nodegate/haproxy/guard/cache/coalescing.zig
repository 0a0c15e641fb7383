//! Request coalescing: of several equal calls in flight, only the first (the leader) goes to a node; the others wait.

const std = @import("std");
const Stamp = @import("../chain/block_history.zig").Stamp;
const verify = @import("../assertions.zig").verify;

const max_pending = 50_000;

/// The request that goes to a node for a call, and when it `started`.
pub const Leader = struct { ticket: u64, started: Stamp };
pub const Role = struct { leader: Leader, is_leader: bool };
/// The ticket of a call whose next waiter becomes the leader.
const vacant = 0;

pub const Coalescer = struct {
    /// By key hash.
    pending: std.AutoHashMapUnmanaged(u64, Leader) = .empty,
    last_ticket: u64 = 0,

    /// Join the call with this key hash. The caller leads if it is first, or if the lead is vacant or has the ticket
    /// `gone`.
    pub fn join(self: *Coalescer, allocator: std.mem.Allocator, key_hash: u64, gone: ?u64, now: Stamp) Role {
        if (self.pending.count() >= max_pending) self.pending.clearRetainingCapacity();
        const entry = self.pending.getOrPut(allocator, key_hash) catch
            return .{ .leader = .{ .ticket = vacant, .started = now }, .is_leader = true };
        const leader = entry.value_ptr;
        if (entry.found_existing) {
            verify(leader.ticket <= self.last_ticket);
            const has_leader = leader.ticket != vacant and leader.ticket != gone;
            if (has_leader) return .{ .leader = leader.*, .is_leader = false };
        }
        // Tickets are never reused, so a leader that was replaced cannot end its successor's call.
        self.last_ticket += 1;
        leader.* = .{ .ticket = self.last_ticket, .started = now };
        return .{ .leader = leader.*, .is_leader = true };
    }

    /// End the leader's call, with or without a response. With `hand_over`, a waiter becomes the leader.
    pub fn finish(self: *Coalescer, key_hash: u64, ticket: u64, hand_over: bool) void {
        const leader = self.pending.getPtr(key_hash) orelse return;
        if (ticket == vacant or leader.ticket != ticket) return;
        if (hand_over) {
            leader.ticket = vacant;
        } else {
            _ = self.pending.remove(key_hash);
        }
    }
};
