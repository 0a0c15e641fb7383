//! Finds the nodes that may have an item, such as a transaction receipt, which another node has not found: those that
//! have returned or created the item, and trusted nodes that are ahead.
//!
//! Clients poll for the receipts of pending transactions, which no node has. To avoid retrying each poll, the guard
//! remembers the height at which an item was missing, and retries only on nodes above that height. Times are in ms.

const std = @import("std");
const lookups = @import("lookups.zig");
const node_heights = @import("../chain/node_heights.zig");
const block_history = @import("../chain/block_history.zig");
const shared = @import("../shared.zig");
const Node = node_heights.Node;
const few_nodes = @import("../chain/node_table.zig").few_nodes;

/// Milliseconds for which the guard remembers which node has returned or received an item, such as a transaction. After
/// this long, the item has reached the other nodes, or the daemon's probes have revealed that they lag.
const ttl_ms = 60_000;
/// Milliseconds after a write for which a lookup of its transaction may wait, if the policy has `await_writes`.
const await_ms = 5_000;
/// The longest gap, in ms, between two nodes' probes that the guard allows for when it compares their heights. For
/// example, with one block per second, a node that was probed three seconds later and is three blocks higher does not
/// count as ahead.
const max_probe_gap_ms = 5_000;
/// The most nodes that the guard proposes for retrying a call that has found nothing.
pub const max_alternatives = few_nodes;
/// In a large pool, the most nodes with newer blocks that the guard proposes for retrying a call that has found
/// nothing. The number is low, because Lua must search the lane's servers for each proposed node.
const max_ahead_in_large_pool = 6;

/// Where an item, such as a transaction, was recently found or missed. Nodes are server ids, and 0 is none.
pub const Sighting = struct {
    at: i64 = 0,
    /// The server id of the node that last returned the tracked item, such as a transaction; 0 if none has.
    found_on: u32 = 0,
    /// The server id of the node to which a client has submitted the tracked item, such as a transaction; 0 if there is
    /// none.
    written_to: u32 = 0,
    written_at: i64 = 0,
    /// The greatest height at which a node is known to have lacked the tracked item, such as a transaction receipt.
    /// Retrying on nodes that are no higher is pointless.
    absent_at: u64 = 0,
    /// The timestamp of the pool's latest reorg at the moment when a node was last found to lack the item. If the pool
    /// has had another reorg since, that finding is discarded, because the new branch may contain the item.
    absent_since: block_history.Stamp = 0,
};

/// How complete the result for a requested item is, as a digit that Lua can compare. `unproven` is a transaction
/// receipt that may be only preconfirmed.
pub const Grade = enum(u8) { missing = '0', pending = '1', unproven = '2', complete = '3' };

/// True if every item that `request` looks up, such as a transaction, was recently submitted through this gateway. The
/// caller holds the lock on `state`.
pub fn isJustSent(state: *shared.State, request: *const lookups.Request, now: i64) bool {
    for (request.all()) |item| {
        const sighting = state.sightings.get(item.key) orelse return false;
        if (sighting.written_to == 0 or now - sighting.written_at >= ttl_ms) return false;
    }
    return request.count > 0;
}

/// True if `item` was submitted through this gateway a moment ago. The caller holds the lock on `state`.
pub fn isAwaited(state: *shared.State, item: lookups.Item, now: i64) bool {
    const sighting = state.sightings.get(item.key) orelse return false;
    return sighting.written_to != 0 and now - sighting.written_at < await_ms;
}

/// A node's results for the items that a request looks up. It decides on which nodes to retry for missing items, such
/// as transaction receipts. The caller must hold the shared memory's lock.
pub const Response = struct {
    state: *shared.State,
    pool: *node_heights.Pool,
    server: u32,
    request: *const lookups.Request,
    results: []const lookups.Result,
    /// Calls in this pool cost money or quota.
    is_paid: bool,
    now: i64,

    fn sightingOf(self: Response, item: lookups.Item) Sighting {
        const stored = self.state.sightings.get(item.key) orelse return .{};
        var sighting = stored.*;
        if (self.now - sighting.at >= ttl_ms) return .{};
        if (sighting.absent_since != self.pool.reorg_at) sighting.absent_at = 0;
        return sighting;
    }

    /// Remember which of the requested items, such as transactions, the responding node has found or missed. A third
    /// party's results may be false, so for such a node only the items that clients have submitted to it are
    /// remembered. Calling this twice for one response is harmless.
    pub fn record(self: Response) void {
        for (self.request.all(), self.results) |item, result| {
            if (result == .unknown or result == .unread) continue;
            // If one call asks for several ids, the guard cannot determine which of them the node lacks, so it records
            // none as missing.
            if (result.isMissing() and self.request.shape == .list) continue;
            var sighting = self.sightingOf(item);
            if (sighting.at == 0) sighting.at = self.now;
            if (!self.pool.trust.includes(self.server)) {
                if (self.request.shape != .write or result.isMissing()) continue;
                self.recordWritten(&sighting);
            } else if (result.isMissing()) {
                // A node that misses an item no longer counts as having it, unless it has returned the item to another
                // request since this one started.
                if (sighting.found_on == self.server and sighting.at < self.request.at) sighting.found_on = 0;
                self.recordAbsent(&sighting);
            } else if (result == .pending) {
                if (sighting.found_on == 0) sighting.found_on = self.server;
                self.recordAbsent(&sighting);
            } else {
                self.recordFound(&sighting);
            }
            self.state.sightings.getOrAdd(item.key, self.now).* = sighting;
        }
    }

    fn recordFound(self: Response, sighting: *Sighting) void {
        sighting.at = self.now;
        sighting.found_on = self.server;
        sighting.absent_at = 0;
        if (self.request.shape == .write) self.recordWritten(sighting);
    }

    fn recordWritten(self: Response, sighting: *Sighting) void {
        sighting.written_to = self.server;
        sighting.written_at = self.now;
    }

    fn recordAbsent(self: Response, sighting: *Sighting) void {
        const own = self.ownNode() orelse return;
        if (self.hasAdvanced(own) or !self.wasOnNewestBranch(own)) return;
        if (self.now < own.lag_known_until) {
            // Normally the guard records the height at which an item was not found, and stops retrying on nodes that
            // are no higher. But this response may be from a provider's lagging backend. So nothing is recorded if an
            // ordinary node is at least as high, and the call can be retried there.
            for (self.pool.nodes()) |*node| if (self.mayLeadBackend(node, own)) return;
        }
        sighting.absent_at = @max(sighting.absent_at, own.height(self.now));
        sighting.absent_since = self.pool.reorg_at;
    }

    /// True for a pending transaction, or a receipt that may be preconfirmed. The client can use such a result, but a
    /// node that is ahead may have the transaction in a block.
    fn isUnconfirmed(self: Response, result: lookups.Result) bool {
        if (result != .receipt) return result == .pending;
        const own = self.ownNode() orelse return false;
        const was_below = result.receipt.height > own.history.highest(block_history.stampAt(self.request.at)).height;
        return was_below and !self.pool.branches.isWinner(result.receipt);
    }

    /// Rate the result for one requested item as missing, pending, possibly preconfirmed or complete, so that two
    /// nodes' responses can be compared. A result that the guard could not determine counts as complete.
    pub fn gradeOf(self: Response, result: lookups.Result) Grade {
        if (result.isMissing()) return .missing;
        if (result == .pending) return .pending;
        return if (self.isUnconfirmed(result)) .unproven else .complete;
    }

    /// True if the client could use this response even though a retry may improve on it, as with a pending transaction.
    /// A retry's response may then replace it only if that is more complete, since another node may not know the
    /// transaction at all.
    pub fn hasUsableResults(self: Response) bool {
        for (self.results) |result| if (result.isMissing()) return self.hasFreshWrite();
        return true;
    }

    /// True if the responding node may have lacked the block at `height`, and another trusted node may have it.
    pub fn isBehindAt(self: Response, height: u64) bool {
        const own = self.ownNode() orelse return false;
        if (self.heightAtRequest(own) >= height) return false;
        for (self.pool.nodes()) |*node| {
            if (node != own and node.mayHave(self.now) >= height and self.pool.trust.includes(node.id)) return true;
        }
        return false;
    }

    /// True if the node has not found a requested item, such as a transaction, that may be old enough to be pruned.
    /// Every item counts as possibly old, unless its hash has just appeared on the chain, or a client has recently
    /// submitted it through this gateway.
    pub fn lacksOldItem(self: Response) bool {
        for (self.request.all(), self.results) |item, result| {
            if (result == .not_found and item.is_new == 0 and self.sightingOf(item).written_to == 0) return true;
        }
        return false;
    }

    /// Return the server ids of the nodes that may have the items which this response lacks, using `out` for storage.
    /// Nodes to which an item was submitted come first, then those that have returned one before, then those with newer
    /// blocks.
    pub fn alternatives(self: Response, out: *[max_alternatives]u64) []const u64 {
        var ids: std.ArrayList(u64) = .initBuffer(out);
        if (self.request.shape == .list and self.hasFreshWrite()) return ids.items;
        for (self.request.all(), self.results) |item, result| {
            const sighting = self.sightingOf(item);
            const is_unseen_write = sighting.written_at == sighting.at and sighting.written_to == sighting.found_on;
            if (result != .not_found or !is_unseen_write or !self.isUsable(sighting.written_to)) continue;
            appendNew(&ids, sighting.written_to);
        }
        // Read-your-writes: the nodes to which the missing items were submitted are tried first, and are left out of
        // the sorting below. In a large pool, other nodes could otherwise use up all retries.
        const writers = ids.items.len;
        var absent_at: ?u64 = null;
        for (self.request.all(), self.results) |item, result| {
            if (!result.isMissing() and !self.isUnconfirmed(result)) continue;
            const sighting = self.sightingOf(item);
            const lacking = if (result == .receipt) result.receipt.height -| 1 else sighting.absent_at;
            absent_at = @min(absent_at orelse lacking, lacking);
            // After a plain "not found", the call is retried on the node that last returned the item. An error such as
            // `header not found` is not handled this way: unless the node lags, it is the node's fault, and the
            // ordinary failover must count it and retry.
            if (result == .not_found and self.isUsable(sighting.found_on)) appendNew(&ids, sighting.found_on);
        }
        const absent_to = absent_at orelse return ids.items;
        const own = self.ownNode() orelse return ids.items;
        var ahead: [max_alternatives]*const Node = undefined;
        for (self.bestAhead(own, absent_to, &ahead)) |node| appendNew(&ids, node.id);
        // Nodes that have missed the last reorg are tried last, because their results may be from orphaned blocks.
        std.sort.insertion(u64, ids.items[writers..], self, isOnNewerBranch);
        return ids.items;
    }

    /// The trusted nodes that may have an item which the responding node `own` lacks, such as a transaction receipt.
    /// Those on the canonical branch come first, and among them the highest. `absent_to` is the height up to which the
    /// item is known to be absent.
    fn bestAhead(self: Response, own: *const Node, absent_to: u64, out: *[max_alternatives]*const Node) []*const Node {
        const nodes = self.pool.nodes();
        const is_large = nodes.len > few_nodes;
        var best: std.ArrayList(*const Node) = .initBuffer(if (is_large) out[0..max_ahead_in_large_pool] else out);
        const was_on_old_branch = !self.wasOnNewestBranch(own);
        // In a large pool, the search for nodes to retry on starts at a position that depends on the responding node.
        // Among nodes of equal height the first one found wins, so with a fixed start one node would get all retries.
        const start = if (is_large) own.id % nodes.len else 0;
        for ([_][]Node{ nodes[start..], nodes[0..start] }) |part| for (part) |*node| {
            if (node == own) continue;
            const is_untried = was_on_old_branch or node.mayHave(self.now) > absent_to;
            const may_have_more = is_untried and (self.isAhead(node, own) or self.mayLeadBackend(node, own));
            if (!may_have_more and !self.mayHaveOtherBranch(node, own)) continue;
            if (!self.pool.trust.includes(node.id)) continue;
            var position = best.items.len;
            while (position > 0 and self.isBetter(node, best.items[position - 1])) position -= 1;
            if (position == best.capacity) continue;
            if (best.items.len == best.capacity) _ = best.pop();
            best.insertAssumeCapacity(position, node);
        };
        return best.items;
    }

    fn isBetter(self: Response, node: *const Node, other: *const Node) bool {
        const is_newest = self.mayBeOnNewestBranch(node);
        return if (is_newest == self.mayBeOnNewestBranch(other)) isHigher(self.now, node, other) else is_newest;
    }

    /// True if the request looks up several items, and one of them was just submitted to the responding node. A retry
    /// could then break read-your-writes: it repeats the whole request, on a node that may lack that item.
    fn hasFreshWrite(self: Response) bool {
        if (self.request.count == 1) return false;
        for (self.request.all(), self.results) |item, result| {
            if (self.request.shape == .batch and result.isMissing()) continue;
            const sighting = self.sightingOf(item);
            if (sighting.written_to == self.server and self.now - sighting.written_at < ttl_ms) return true;
        }
        return false;
    }

    /// True if the request may be retried on `server`, which is known to have had an item that the response lacks. If
    /// the request asks for several items, `server` must not be behind the responding node, because the retry also
    /// replaces the results that were found.
    fn isUsable(self: Response, server: u64) bool {
        if (server == 0 or server == self.server) return false;
        if (self.request.shape == .single) return true;
        const own = self.ownNode() orelse return true;
        const other = self.pool.byId(server) orelse return true;
        return !self.isAhead(own, other);
    }

    /// True if `node` appears to have a block that `other` may have lacked when the request started. A block that
    /// `node` has only mentioned counts too.
    fn isAhead(self: Response, node: *const Node, other: *const Node) bool {
        if (self.mayBeOnNewestBranch(node) and !self.wasOnNewestBranch(other)) return true;
        const height = node.height(self.now);
        const others_height = self.heightAtRequest(other);
        if (node.shownHeight(self.now) > others_height) return true;
        return !self.is_paid and height > others_height +| self.blocksBetween(other.changed_at, node.changed_at);
    }

    /// True if `node` is worth a retry because `other` may have answered from a lagging backend. That is so if `other`
    /// is a provider at which a backend has lagged lately, and `node` is an ordinary trusted node that is at least as
    /// high.
    fn mayLeadBackend(self: Response, node: *const Node, other: *const Node) bool {
        if (self.now >= other.lag_known_until or node.has_backends or !node.listed or !node.preferred) return false;
        return node.height(self.now) >= other.height(self.now) and self.pool.trust.includes(node.id);
    }

    /// True if `node` may have gone through a reorg that `other` had missed when the request started.
    fn mayHaveOtherBranch(self: Response, node: *const Node, other: *const Node) bool {
        if (!self.is_paid and node.mayHaveShownReorg()) return true;
        return self.pool.mayHaveLeftBehind(node, other, block_history.stampAt(self.request.at), self.now);
    }

    fn mayBeOnNewestBranch(self: Response, node: *const Node) bool {
        return self.pool.mayBeOnNewestBranch(node, self.pool.last_stamp);
    }

    /// True if the node is known to have gone through the pool's last reorg before the request started, or there was no
    /// reorg.
    fn wasOnNewestBranch(self: Response, node: *const Node) bool {
        return self.pool.isOnNewestBranch(node, block_history.stampAt(self.request.at));
    }

    fn isOnNewerBranch(self: Response, id: u64, other_id: u64) bool {
        const node = self.pool.byId(id) orelse return false;
        const other = self.pool.byId(other_id) orelse return false;
        return self.mayBeOnNewestBranch(node) and !self.mayBeOnNewestBranch(other);
    }

    /// The number of blocks that the chain may have gained between two probe times, given in ms.
    fn blocksBetween(self: Response, earlier: i64, later: i64) u64 {
        const gap: u64 = @intCast(std.math.clamp(later -| earlier, 0, max_probe_gap_ms));
        const block_ms = self.pool.block_ms;
        return if (block_ms == 0 or gap < block_ms) 0 else gap / block_ms + 1;
    }

    /// True if the node's known height has changed since the request started.
    fn hasAdvanced(self: Response, node: *const Node) bool {
        return node.changed_at >= self.request.at;
    }

    /// A height that the node is known to have had when the request started. A node with high latency may have gained
    /// several blocks before its response arrives.
    fn heightAtRequest(self: Response, node: *const Node) u64 {
        const height = node.height(self.now);
        if (!self.hasAdvanced(node)) return height;
        return @min(height -| 1, node.history.highest(block_history.stampAt(self.request.at)).height);
    }

    fn ownNode(self: Response) ?*const Node {
        return self.pool.byId(self.server);
    }
};

fn isHigher(now: i64, node: *const Node, other: *const Node) bool {
    if (node.mayHave(now) != other.mayHave(now)) return node.mayHave(now) > other.mayHave(now);
    // If both nodes have mentioned the same height, the one that is known to have the higher block wins. A block that
    // is only mentioned, as in a transaction receipt, may be preconfirmed.
    return node.height(now) > other.height(now);
}

fn appendNew(ids: *std.ArrayList(u64), id: u64) void {
    if (std.mem.findScalar(u64, ids.items, id) == null) ids.appendBounded(id) catch {};
}
