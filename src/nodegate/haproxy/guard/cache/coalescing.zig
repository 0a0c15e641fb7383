//! Request coalescing: of several equal calls in flight, only the first (the leader) goes to a node; the others wait.

const std = @import("std");
const Stamp = @import("../chain/block_history.zig").Stamp;
const verify = @import("../assertions.zig").verify;

const max_pending = 50_000;

/// The one request that goes to a node on behalf of several identical calls.
///
/// - `ticket`: a serial number that identifies the request.
/// - `started`: when the request became the leader.
pub const Leader = struct { ticket: u64, started: Stamp };
pub const Role = struct { leader: Leader, is_leader: bool };
/// The ticket number that marks a call as having no leader. The next waiting request takes over.
const vacant = 0;

pub const Coalescer = struct {
    /// The leader of each call in flight, by the hash of the call's cache key.
    pending: std.AutoHashMapUnmanaged(u64, Leader) = .empty,
    last_ticket: u64 = 0,

    /// Join the identical calls with this key hash, and return their leader. The caller becomes the leader if there is
    /// none. `gone` is the ticket of a leader that the caller has given up on and may replace.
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

    /// End the call in flight that has this ticket. If `hand_over` is set, one of the waiting requests repeats the call
    /// for the others.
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
