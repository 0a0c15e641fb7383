//! Monotonic reads: what each client has seen of the chain, and which responses are therefore new enough for it.
//!
//! The invariant is that a client has seen nothing newer than these two:
//!
//! - Its *floor*: the newest block that it is known to have seen.
//! - Its *open reads*: responses that did not name their block, such as a balance. Each is no newer than the next head
//!   that the responding node reports.
//!
//! Every later response to the client, cached or not, must be at least as new as both. A response qualifies if the same
//! node served it afterwards, or if its node was known to have the block that the client has seen. At a provider, a
//! later request may reach a lagging backend, so a provider's response is also rejected if it names a lower head.
//!
//! Everything here needs the lock of `shared.zig`. See docs/decisions/monotonic-reads.md.

const std = @import("std");
const history = @import("block_history.zig");
const Node = @import("node_heights.zig").Node;
const Pool = @import("node_heights.zig").Pool;
const reorg_blocks = @import("node_heights.zig").reorg_blocks;
const Block = history.Block;
const Stamp = history.Stamp;
const assert = @import("../assertions.zig").assert;
const is_fuzzing = @import("../assertions.zig").is_fuzzing;
const verify = @import("../assertions.zig").verify;

/// One request to a node: the node's server id, and when the request started and ended.
pub const Read = struct { node: u64 = 0, started: Stamp = 0, ended: Stamp = 0 };

/// A block that a node's response names, and whether the response proves that the node has it, or that it is the node's
/// head.
pub const Shown = struct { block: Block, evidence: history.Evidence };

/// A special hash for a client's floor, meaning "whichever block wins the fork at this height". It is used after the
/// client has seen two competing blocks or an orphan, when only the winner is sure not to be a step back.
const either_branch = std.math.maxInt(u64);

/// How many blocks an orphaned branch is assumed to extend, at most, beyond its highest known block.
const unseen_orphans = 4;
/// A height that a node has only mentioned is credible up to this many blocks above those that it is known to have.
const max_unproven_blocks = 10;

/// A client's floor: the newest block that it has seen. The client's later responses must not be older.
pub const Floor = struct {
    block: Block = .{},
    /// The server id of the node from which the client last got this block; 0 if no single node supplied it, as with a
    /// quorum read.
    node: u64 = 0,
    /// When the client last received this block.
    at: Stamp = 0,

    /// Replace the client's floor with `other`, if that is newer. If the two compete at one height and it is unknown
    /// which is newer, the client requires whichever block wins the fork.
    pub fn advance(self: *Floor, pool: *const Pool, other: Floor) void {
        const height = self.block.height;
        if (other.block.conflictsWith(self.block) and !pool.branches.areOrdered(self.block, other.block)) {
            self.* = .{ .block = .{ .height = height, .hash = either_branch }, .at = @max(self.at, other.at) };
        } else if (self.isOlderThan(pool, other)) {
            self.moveTo(other);
        }
        // This function must never lower the height that the client has seen.
        verify(self.block.height == @max(height, other.block.height));
    }

    /// Relax monotonic reads for a client whose newest seen block no node has, so that the client can be served again.
    /// Each call takes the first step that applies:
    ///
    /// - Accept any node that has reached the block's height, whatever its hash, since the block may be an orphan.
    /// - Accept any node that is level with the highest reachable, trusted node.
    /// - Accept any node.
    ///
    /// A firm height is never given up.
    pub fn release(self: *Floor, pool: *Pool, now: i64) void {
        const available = pool.greatestReachableHeight(now);
        // A quorum read or a filter may name no node. It still counts as far as a trusted node has returned blocks.
        const returned = @min(self.block.height, pool.tip.height);
        if (self.node == 0 and returned > available and !pool.hasEjectedFork(pool.tip.node)) {
            self.* = .{ .block = .{ .height = returned }, .node = pool.tip.node, .at = self.at };
        }
        if (self.isFirm(pool, available, now)) {
            if (available >= self.block.height) self.block.hash = 0;
        } else if (self.block.hash != 0) {
            self.* = .{ .block = .{ .height = self.block.height }, .at = self.at };
        } else if (available < self.block.height) {
            self.* = .{ .block = .{ .height = available }, .at = self.at };
        } else {
            self.* = .{};
        }
    }

    /// True if the client has certainly been shown this height, and nothing has discredited it since. A height
    /// without a node may be an estimate, or be left from an ejected fork.
    fn isFirm(self: Floor, pool: *Pool, available: u64, now: i64) bool {
        const head = if (pool.byId(self.node)) |node| node.history.headAfter(self.at, false) else null;
        const is_shown = self.node != 0 and (head == null or head.?.block.height >= self.block.height);
        const is_believable = self.block.height <= @max(available, pool.height orelse 0) +| pool.maxLead(now);
        return is_shown and is_believable and self.at > pool.rewound_at and self.isConfirmed(pool, now);
    }

    /// True if the client's floor is known to exist. False if only a third party has claimed its hash or its height, or
    /// if the nodes may have gone back below it.
    pub fn isConfirmed(self: Floor, pool: *Pool, now: i64) bool {
        if (self.hasUnconfirmedHash(pool)) return false;
        if (self.mayPredateRewind(pool, now)) return pool.greatestReachableHeight(now) >= self.block.height;
        if (pool.trust.includes(self.node)) return true;
        return self.block.height <= (pool.height orelse 0) or pool.hasReached(self.block.height, now);
    }

    /// True if the hash of the client's newest block comes from a third party, and no trusted node has returned it.
    /// Other third parties cannot confirm it, because the guard does not know which of them have the same owner.
    fn hasUnconfirmedHash(self: Floor, pool: *const Pool) bool {
        const is_from_third_party = self.node != 0 and !pool.trust.includes(self.node);
        return is_from_third_party and self.block.hash != 0 and !pool.branches.contains(self.block);
    }

    /// True if the chain has recently gone back, and may have lost the client's floor. This covers only blocks that
    /// cannot be checked on the node that supplied them, because that node is unknown or unavailable.
    fn mayPredateRewind(self: Floor, pool: *Pool, now: i64) bool {
        if (!pool.hasRecentRewind(now)) return false;
        if (self.node == 0) return self.block.hash == 0;
        return self.at <= pool.rewound_at and !self.hasLiveSource(pool, now);
    }

    fn moveTo(self: *Floor, other: Floor) void {
        const keeps_hash = other.block.hash == 0 and other.block.height == self.block.height;
        const hash = if (keeps_hash) self.block.hash else other.block.hash;
        self.* = .{ .block = .{ .height = other.block.height, .hash = hash }, .node = other.node, .at = other.at };
    }

    fn isOlderThan(self: Floor, pool: *const Pool, other: Floor) bool {
        if (other.block.height != self.block.height) return other.block.height > self.block.height;
        if (self.block.hash == either_branch) return pool.branches.isWinner(other.block);
        if (other.block.conflictsWith(self.block)) {
            const is_orphan = pool.branches.isOrphan(self.block);
            if (is_orphan != pool.branches.isOrphan(other.block)) return is_orphan;
            return other.at >= self.at;
        }
        if (self.block.hash == 0) return other.node != 0 or other.block.hash != 0;
        return other.at >= self.at and other.node != 0 and (other.block.hash != 0 or other.node == self.node);
    }

    /// True if node `id` may have lost the client's floor: the node had reached that height, and has had a reorg since
    /// the client saw the block.
    fn isDroppedBy(self: Floor, pool: *Pool, id: u64) bool {
        const node = pool.byId(id) orelse return false;
        return node.history.hasDropped(self.block.height, self.at);
    }

    /// True if node `id` may have lost the client's floor, in a reorg that happened after the client saw it.
    ///
    /// When all nodes go back to a lower height, the guard may notice it on some of them much later. Unlike
    /// `isDroppedBy`, this function does not take such a late observation for a new reorg.
    fn isLeftBy(self: Floor, pool: *Pool, id: u64) bool {
        const node = pool.byId(id) orelse return false;
        const is_late = !node.has_backends and node.history.hasDroppedOnlyDoubted(self.block.height, self.at);
        return !is_late and self.isDroppedBy(pool, id);
    }

    /// True if node `id` has missed a reorg that the client has seen: at the height of the client's newest block, the
    /// node was last known to have an orphan. Its higher blocks may be orphans too.
    fn isMissedBy(self: Floor, pool: *Pool, id: u64) bool {
        const node = pool.byId(id) orelse return false;
        return pool.branches.isNewer(self.block, node.history.blockAt(self.block.height));
    }

    /// Record `head` as seen by the client. It was the head, at the time `observed_at`, of the node that served the
    /// request `read`.
    ///
    /// Normally the height that the client requires of nodes only rises. It can fall here if a reorg has shortened that
    /// node's chain.
    fn advanceToHead(self: *Floor, pool: *Pool, read: Read, head: Block, observed_at: Stamp, now: i64) void {
        if (self.isAboveBackend(pool, read.node, head.height)) return;
        const other: Floor = .{ .block = head, .node = read.node, .at = read.ended };
        // A head below the client's floor is normally ignored, since the responding node may just lag. But if this node
        // once had the client's block, the chain has become shorter, and the lower head replaces that block.
        //
        // This inference can be wrong: the node may have dropped only an older block of that height, before the chain
        // grew again. So while the node that supplied the client's block is reachable, only that node's head can lower
        // the client's block.
        const is_lower_branch = head.height < self.block.height and !pool.branches.hasLost(head);
        const can_ask_source = self.node != 0 and self.hasLiveSource(pool, now);
        const has_gone_back = is_lower_branch and !can_ask_source and self.isLeftBy(pool, read.node);
        const replaces = observed_at > self.at and (read.node == self.node or has_gone_back);
        if (replaces) self.moveTo(other) else self.advance(pool, other);
    }

    /// Record that the client has seen `block`, which a response has only mentioned, as a transaction receipt does. The
    /// responding node may not have the block yet, because a receipt can be preconfirmed.
    fn advanceToClaim(self: *Floor, pool: *Pool, read: Read, block: Block) void {
        var other: Floor = .{ .block = block, .node = read.node, .at = read.ended };
        if (pool.branches.isOrphan(block)) {
            if (!pool.branches.isDecided(block.height)) return self.advance(pool, other);
            // The client has fetched a known orphan by its hash, so from now on it needs the block that has replaced
            // the orphan. If the chain has only gone back, and has no replacement yet, the orphan is ignored.
            const is_replaced = pool.branches.winnerAt(block.height).hash != 0;
            if (!is_replaced or std.meta.eql(block, self.block) or self.hasWinnerAt(pool, block.height)) return;
            self.advance(pool, .{ .block = .{ .height = block.height, .hash = either_branch }, .at = read.ended });
            return;
        }
        if (!pool.branches.isWinner(block)) {
            const node = pool.byId(read.node) orelse return;
            if (block.height == self.block.height or !pool.isOnNewestBranch(node, read.ended)) return;
            // The response mentions a block that may not be canonical, so only its height is recorded as seen by the
            // client. Requiring its hash could rule out every node.
            other.block.hash = 0;
        }
        self.advance(pool, other);
    }

    fn hasWinnerAt(self: Floor, pool: *const Pool, height: u64) bool {
        return self.block.height == height and pool.branches.isWinner(self.block);
    }

    /// Record as seen by the client the newest block that the response to `read` can have reflected. The response
    /// itself named no block (a balance, say), so the responding node's next head is used. Return false, and change
    /// nothing, while that head is unknown.
    ///
    /// If the node has failed a call for its head, an estimate is used: the highest block that this node has named or
    /// that any trusted node has.
    pub fn close(self: *Floor, pool: *Pool, read: Read, now: i64) bool {
        const node = pool.byId(read.node) orelse return pool.height != null;
        if (node.history.headAfter(read.ended, node.has_hashes)) |head| {
            // Only a head that was observed after a response is an upper bound on the block that the response reflects.
            verify(head.at > read.ended);
            // A client's floor is stored with its node and a time, after which all responses from that node are
            // accepted. The time is normally the end of the request `read`. But `read` may be an old cached response,
            // from before the node had caught up with the client. The time is then moved forward to when the node first
            // had `head`.
            var closed = read;
            if (!self.allows(pool, .{ .node = read.node, .started = read.ended +| 1 }, null, now)) {
                closed.ended = @max(read.ended, head.since);
            }
            self.advanceToHead(pool, closed, head.block, head.at, now);
            return true;
        }
        if (!node.hasFailedHeadCallSince(read.ended, now)) return false;
        self.advance(pool, .{ .block = node.history.top(), .node = read.node, .at = read.ended });
        const at = pool.stamp(now);
        for (pool.nodes()) |*other| {
            if (!pool.trust.includes(other.id)) continue;
            const block = other.history.highest(at);
            if (!other.listed or block.height <= self.block.height or self.isMissedBy(pool, other.id)) continue;
            self.* = .{ .block = block, .node = other.id, .at = at };
        }
        // The node that served the client has failed to report its head. If it last mentioned a new competitor of a
        // known block, the client may have seen a branch that no other node has. So other nodes may serve the client
        // only once they have the next block, which settles the fork.
        if (pool.branches.isNewRival(node.unproven)) {
            self.advance(pool, .{ .block = .{ .height = node.unproven.height +| 1 }, .at = at });
        } else if (node.unproven.hash != 0 and node.unproven.height == self.block.height) {
            // Some response of this node, such as a transaction receipt, has named a block at the greatest height that
            // the client has seen. That response may have gone to this client, so the block's hash counts as seen too,
            // in case there is a fork at this height.
            self.advance(pool, .{ .block = node.unproven, .node = read.node, .at = read.ended });
        }
        // The greatest height in the node's recent responses also counts as seen by the client, which may have received
        // it in a batch before any node was known to have that block.
        // Just above the node's proven blocks, it is no mere estimate.
        const shown = node.shownHeight(now);
        const is_credible = shown > self.block.height and shown <= node.history.top().height +| max_unproven_blocks;
        self.advance(pool, .{ .block = .{ .height = shown }, .node = if (is_credible) read.node else 0, .at = at });
        return true;
    }

    /// True if the response to `read` is not older than the client's floor. `head` is the responding node's head, if
    /// the response names it.
    pub fn allows(self: Floor, pool: *Pool, read: Read, head: ?Block, now: i64) bool {
        if (self.block.height == 0) return true;
        if (head) |block| {
            if (self.isAboveBackend(pool, read.node, block.height)) return false;
        } else if (pool.lagged_at != 0 and self.followsLag(pool, read)) return false;
        if (read.node == self.node and read.started > self.at) return true;
        if (self.block.hash == either_branch) return self.isSettledFor(pool, read);
        const needs_hash = self.needsHash(pool, now) or (pool.isForked(now) and self.isMissedBy(pool, read.node));
        if (head) |block| {
            if (std.meta.eql(block, self.block)) return true;
            const may_be_rival = block.height == self.block.height and !pool.identifies(block, now);
            if (!needs_hash and !may_be_rival and block.isAtLeast(self.block)) return true;
        }
        const node = pool.byId(read.node) orelse return false;
        if (node.history.contained(self.block, read.started)) return true;
        if (needs_hash) return self.isReplacedFor(pool, read) or self.isOutgrownFor(pool, read, now);
        const known = node.history.highest(read.started);
        if (known.height != self.block.height) return known.height > self.block.height;
        if (self.block.hash == 0) return true;
        const rival = node.history.blockAt(self.block.height);
        if (rival.hash != 0) {
            return node.history.contained(rival, read.started) and pool.branches.isNewer(rival, self.block);
        }
        // The responding node is as high as the client's floor, but its hash at that height is unknown. The height
        // suffices only if the guard knows no canonical hash to compare with. It never suffices for the node that
        // supplied the client's block: this response may predate that block, and be from a competitor.
        return read.node != self.node and pool.branches.winnerAt(self.block.height).hash == 0;
    }

    /// True if node `id` has several backends, as a provider does, and one that is only at `height` lags behind what
    /// the client has seen.
    ///
    /// False if no node is known to be above `height`: the client's block may be only preconfirmed, so lacking it is no
    /// sign of lag.
    pub inline fn isAboveBackend(self: Floor, pool: *Pool, id: u64, height: u64) bool {
        if (height >= self.block.height) return false;
        const node = pool.byId(id) orelse return false;
        if (!node.has_backends or self.isDroppedBy(pool, id)) return false;
        return height < (pool.highestNode() orelse node).history.top().height;
    }

    /// True if `read` may have been served by a provider's lagging backend. Before it started, one of the node's
    /// backends was found to lack the client's floor, and the node has not returned that block since.
    fn followsLag(self: Floor, pool: *Pool, read: Read) bool {
        const node = pool.byId(read.node) orelse return false;
        if (!pool.isLagging(node) or read.started < node.history.doubted_at) return false;
        return self.isAboveBackend(pool, read.node, node.history.ceiling);
    }

    /// True if a reorg has replaced the client's floor, and the node that served `read` had the replacement. Since a
    /// single node may be on a fork, the reorg counts only if at least two nodes have the replacement, and they
    /// outnumber those with the old block.
    fn isReplacedFor(self: Floor, pool: *Pool, read: Read) bool {
        const winner = pool.branches.winnerAt(self.block.height);
        const node = pool.byId(read.node) orelse return false;
        if (!pool.branches.isNewer(winner, self.block) or !node.history.contained(winner, read.started)) return false;
        return pool.countHolders(winner) > @max(1, pool.countHolders(self.block));
    }

    /// True if the node that served `read` is far enough ahead to serve a client whose newest seen block may be an
    /// orphan.
    ///
    /// During a fork, a node normally needs the very block that the client has seen. If only unavailable nodes have had
    /// it, no other node may ever get it. An orphaned branch stops growing, so a node also qualifies once it is more
    /// than four blocks above those unavailable nodes. At least two trusted nodes must be that high, unless only one is
    /// left.
    fn isOutgrownFor(self: Floor, pool: *Pool, read: Read, now: i64) bool {
        const reader = pool.byId(read.node) orelse return false;
        if (!self.hasGrownAbove(reader, self.block.height +| unseen_orphans, read.started)) return false;
        var known_end = self.block.height;
        for (pool.nodes()) |*node| {
            if (node.id != self.node and !node.history.contained(self.block, pool.last_stamp)) continue;
            if (node.listed and node.isReachable(now)) return false;
            known_end = @max(known_end, node.history.top().height, node.history.dropped_height);
        }
        const possible_end = known_end +| unseen_orphans;
        var live: usize = 0;
        var grown: usize = 0;
        for (pool.nodes()) |*node| {
            if (!node.listed or !node.isReachable(now) or !pool.trust.includes(node.id)) continue;
            live += 1;
            grown += @intFromBool(self.hasGrownAbove(node, possible_end, pool.last_stamp));
        }
        return grown >= std.math.clamp(live, 1, 2) and self.hasGrownAbove(reader, possible_end, read.started);
    }

    /// True if, at the time `at`, `node` was above `height` and had gained a block since the client received its newest
    /// block. A stalled node thus never qualifies.
    fn hasGrownAbove(self: Floor, node: *const Node, height: u64, at: Stamp) bool {
        return node.history.highest(at).height > @max(height, node.history.highest(self.at).height);
    }

    /// True if the node that served `read` is new enough for a client that has seen an orphan, or two competing blocks.
    /// When the request started, the node must have been above the fork's height, or have had the winning block.
    fn isSettledFor(self: Floor, pool: *Pool, read: Read) bool {
        verify(self.block.hash == either_branch);
        const node = pool.byId(read.node) orelse return false;
        const height = self.block.height;
        if (node.history.highest(read.started).height > height) return true;
        if (!pool.branches.isDecided(height)) return false;
        return node.history.contained(pool.branches.winnerAt(height), read.started);
    }

    /// True if a retry's result may go to the client: one node has returned null for an item, such as a transaction
    /// receipt, and the retry `read` has found the item in `block`.
    ///
    /// If the client has seen block 100, an item from block 101 is accepted, because the first node may just lack that
    /// block. An item from block 99 is not: the first node should have had it too, so it is probably from an orphan.
    /// Items from blocks that are too old for a reorg are accepted.
    pub fn allowsFound(self: Floor, pool: *Pool, read: Read, block: Block, now: i64) bool {
        if (block.height +| reorg_blocks < self.block.height) return true;
        const node = pool.byId(read.node) orelse return false;
        if (pool.isForked(now) and !pool.isOnNewestBranch(node, read.ended)) return false;
        return block.height > self.block.height;
    }

    /// True if the node that served `read` was past the client's floor, perhaps on another branch. The node must have
    /// gone through the pool's last reorg, or be ahead of the node that supplied the client's block.
    pub fn isPassedBy(self: Floor, pool: *Pool, read: Read) bool {
        const node = pool.byId(read.node) orelse return false;
        const known = node.history.highest(read.started);
        if (pool.isOnNewestBranch(node, read.started) and pool.branches.isNewer(known, self.block)) return true;
        const source = pool.byId(self.node) orelse return false;
        const head = source.history.headAfter(self.at, source.has_hashes) orelse return false;
        return known.height >= self.block.height and pool.branches.isNewer(known, head.block);
    }

    /// True if only nodes with the very block that the client has last seen may serve it, so that reaching its height
    /// is not enough. This is the case during a fork.
    ///
    /// The exception is a block whose supplying node became unavailable before going through the pool's last reorg.
    /// That block is probably an orphan, which no other node will get.
    pub fn needsHash(self: Floor, pool: *Pool, now: i64) bool {
        if (self.block.hash == 0 or !pool.isForked(now)) return false;
        if (self.hasLiveSource(pool, now)) return true;
        const source = pool.byId(self.node) orelse return false;
        return source.history.reorg_at > 0 and source.history.reorg_at >= pool.reorg_at;
    }

    /// True unless the node that supplied the client's floor is out of service or unreachable.
    fn hasLiveSource(self: Floor, pool: *Pool, now: i64) bool {
        const source = pool.byId(self.node) orelse return self.node == 0;
        return source.listed and source.isReachable(now);
    }
};

pub const max_open_reads = 3;

/// What one client has seen of a pool's chain, and which node serves it.
pub const Client = struct {
    floor: Floor = .{},
    /// The client's responses whose block is still unknown: they named none (a balance, say), and the responding node
    /// has not reported its head since. Only the latest one per node is kept. Unused slots have node 0.
    open: [max_open_reads]Read = @splat(.{}),
    /// The node that load balancing last chose for the client; 0 if unknown.
    home: u64 = 0,
    /// The node that load balancing last chose for the client in a lane that may lack some nodes, such as a lane for
    /// archive data or for debug methods; 0 if unknown.
    partial_lane_home: u64 = 0,
    /// The version of the daemon's list of trusted nodes when this client's state was last updated. The daemon resends
    /// the list when weights change, so on a new version the guard forgets which node load balancing chose for the
    /// client.
    trust_revision: u32 = 0,
    /// The time, in ms, until which the client's last write may be visible only on the node that took it.
    writing_until: i64 = 0,
    /// The time, in ms, until which the client's requests are assumed to be balanced over all nodes, without a sticky
    /// session. A read with a sticky session resets it to 0.
    spread_until: i64 = 0,
    /// When the relay sent subscribers the last block that has been recorded as seen by this client. Blocks for
    /// unidentified subscribers count as seen by every client, and this timestamp keeps each from being recorded twice.
    announced_at: Stamp = 0,

    /// A pointer to the id of the node that load balancing last chose for the client. Lanes with only some of the
    /// pool's nodes, such as an archive lane, use a separate id, which `is_partial_lane` selects.
    pub fn homeIn(self: *Client, is_partial_lane: bool) *u64 {
        return if (is_partial_lane) &self.partial_lane_home else &self.home;
    }

    /// Update what the client may have seen, from the blocks sent to subscribers and from the nodes' latest heads.
    pub fn update(self: *Client, pool: *Pool, now: i64) void {
        if (self.trust_revision != pool.trust.revision) {
            // The daemon has resent its list of trusted nodes, as it does when weights change. Load balancing may now
            // choose another node for the client, so the guard forgets the previous choice. It could otherwise keep
            // sending the client to a third party that has lost its weight.
            self.trust_revision = pool.trust.revision;
            if (now >= self.writing_until or !pool.trust.includes(self.home)) self.home = 0;
            self.partial_lane_home = 0;
        }
        if (self.floor.at < pool.rewound_at and self.floor.block.height > pool.rewound_to) self.reopenFloor(pool);
        if (self.announced_at != pool.announced.at and now < pool.announced_until) {
            self.recordAnnounced(pool, pool.announced, pool.announced_reorg_at > self.announced_at);
            self.announced_at = pool.announced.at;
        }
        if (pool.isForked(now)) self.leaveForks(pool);
        for (&self.open) |*read| {
            if (read.node != 0 and self.floor.close(pool, read.*, now)) read.* = .{};
        }
        if (is_fuzzing) self.verifyOpenReads();
    }

    /// Stop requiring the blocks that the client has seen on a node which was ejected for a fork. No other node will
    /// ever have them, so only the height is kept.
    fn leaveForks(self: *Client, pool: *Pool) void {
        if (pool.hasEjectedFork(self.floor.node)) {
            self.floor = .{ .block = .{ .height = self.floor.block.height }, .at = self.floor.at };
        }
        for (&self.open) |*read| {
            if (pool.hasEjectedFork(read.node)) read.* = .{};
        }
    }

    fn verifyOpenReads(self: *const Client) void {
        for (self.open, 0..) |read, index| {
            if (read.node == 0) continue;
            for (self.open[0..index]) |earlier| assert(earlier.node != read.node);
        }
    }

    /// Forget the client's floor, because the chain has gone back below it. The next head of the node that supplied the
    /// block will count as seen instead.
    ///
    /// If no single node supplied it, as with a quorum read, two nodes' next heads count: the highest node, and one
    /// that is known to have gone back.
    fn reopenFloor(self: *Client, pool: *Pool) void {
        const own = pool.byId(self.floor.node);
        const node = own orelse pool.highestNode() orelse return;
        self.floor = .{};
        self.addOpenRead(pool, .{ .node = node.id, .ended = pool.rewound_at });
        if (own != null) return;
        const rewound = pool.rewoundNode() orelse return;
        if (rewound != node) self.addOpenRead(pool, .{ .node = rewound.id, .ended = pool.rewound_at });
    }

    /// True if the client has had a response that named no block, and that may be newer than the response to a request
    /// with the start time `started`.
    pub fn hasOpenReadAfter(self: *const Client, started: Stamp) bool {
        for (self.open) |open| {
            if (open.node != 0 and started < open.ended and started != open.started) return true;
        }
        return false;
    }

    /// True if the cached response to `read` is new enough for the client. This compares nodes and blocks only. The
    /// caller must also check, with `hasOpenReadAfter`, that the client has had no later response from the same node.
    pub fn allows(self: *const Client, pool: *Pool, read: Read, head: ?Block, now: i64) bool {
        for (self.open) |open| if (open.node != 0 and open.node != read.node) return false;
        return self.floor.allows(pool, read, head, now);
    }

    /// True if the guard should remember the client's responses that name no block, such as balances, to keep older
    /// responses from it. This is false only for a client without a sticky session, while there is no fork. Such a
    /// client always has requests in flight at several nodes, so no cache entry would ever be provably new enough for
    /// it.
    pub fn tracksOpenReads(self: *const Client, pool: *const Pool, now: i64) bool {
        return now >= self.spread_until or pool.isForked(now);
    }

    /// Record the response to `read` as seen by the client.
    ///
    /// - `shown`: the block that the response names, if any.
    /// - `may_be_newer`: the response may reflect a newer block than it names, so its node's next head counts as seen.
    pub fn record(self: *Client, pool: *Pool, read: Read, shown: ?Shown, may_be_newer: bool, now: i64) void {
        if (shown) |named| {
            if (named.evidence == .head) {
                self.floor.advanceToHead(pool, read, named.block, read.started, now);
            } else {
                self.floor.advanceToClaim(pool, read, named.block);
            }
        }
        if (may_be_newer and read.node != 0) self.addOpenRead(pool, read);
    }

    /// Record a block from a subscription as seen by the client.
    ///
    /// A reorg (`is_reorg`) may announce a lower block than the client has seen. Either the chain has become shorter,
    /// or the announcing node is late with an old reorg. To tell these apart, the guard waits for the next head of the
    /// node that supplied the higher block, and records that head as seen in place of the block. If no single node
    /// supplied the block, the announcing node's next head is used.
    pub fn recordAnnounced(self: *Client, pool: *Pool, announced: Floor, is_reorg: bool) void {
        // If the chain has gone back below the block that the subscriber receives, no node may have that block, so the
        // client must not require it. The highest node's next head counts as seen instead.
        if (announced.node == 0 and pool.branches.isRewound(announced.block)) {
            if (pool.highestNode()) |node| return self.addOpenRead(pool, .{ .node = node.id, .ended = announced.at });
        }
        const is_lower = announced.block.height < self.floor.block.height;
        if (is_reorg and is_lower and announced.node != 0) {
            const source = pool.byId(self.floor.node);
            // The client has seen a higher block than this reorg announces. That block must be forgotten, because the
            // node that supplied it may have gone back even below the announced block.
            if (source != null) self.floor = .{};
            self.addOpenRead(pool, .{ .node = if (source) |node| node.id else announced.node, .ended = announced.at });
        }
        self.floor.advance(pool, announced);
    }

    fn addOpenRead(self: *Client, pool: *Pool, read: Read) void {
        var oldest = &self.open[0];
        for (&self.open) |*open| {
            if (open.node == read.node) {
                // If two of the client's requests to one node overlap in time, either response may be the newer.
                // Clearing the start time keeps the head cache from serving either of them to this client again.
                const overlaps = open.started != read.started and open.ended > read.started;
                open.started = if (overlaps) 0 else read.started;
                open.ended = @max(open.ended, read.ended);
                return;
            }
            if (open.ended < oldest.ended) oldest = open;
        }
        // The guard tracks at most three responses of unknown block per client, so a fourth evicts the oldest. The
        // evicted response is assumed to be from the highest block that its node was known to have, which is recorded
        // as seen.
        if (pool.byId(oldest.node)) |node| {
            const block = node.history.highest(oldest.ended);
            self.floor.advance(pool, .{ .block = block, .node = node.id, .at = oldest.ended });
        }
        oldest.* = read;
    }
};

pub fn keyOf(pool: []const u8, session: []const u8) u64 {
    return std.hash.Wyhash.hash(std.hash.Wyhash.hash(0, pool), session);
}
