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
/// A placeholder for the serial number of the leader, the request that goes to a node on behalf of identical ones. It
/// means that there is no leader at present, so the next waiting request that checks becomes the leader.
const vacant = 0;

pub const Coalescer = struct {
    /// The request that is being sent to a node for each group of identical calls, by the hash of their cache key.
    pending: std.AutoHashMapUnmanaged(u64, Leader) = .empty,
    last_ticket: u64 = 0,

    /// Add a request to the identical calls with this key hash, and return their leader: the one request that goes to a
    /// node. The new request becomes the leader if there is none, or if the leader's serial number is `gone`, which
    /// means that the caller has given up waiting for it.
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
        // Each leader (the request that goes to a node for a group of identical calls) gets a new serial number. A slow
        // leader that has been replaced may still finish. Its number is then outdated, so it does not release the
        // requests that wait for the new leader.
        self.last_ticket += 1;
        leader.* = .{ .ticket = self.last_ticket, .started = now };
        return .{ .leader = leader.*, .is_leader = true };
    }

    /// Record that the request with the serial number `ticket` has ended, which releases the identical requests that
    /// wait for it. If `hand_over` is set, one of them repeats the call while the others keep waiting.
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
