//! Monotonic reads: what each client has seen of the chain, and whose responses it may therefore get.
//!
//! The invariant: a client has seen nothing newer than its *floor* (a block) and its *open reads* (responses that did
//! not name their block, each bounded by the next head that is observed at its node). A response, cached or not,
//! reaches it only if, for each of these, its request started later at the same node, or at a node known to have that
//! block. A node with backends can break that order, so its response must also not show a lower block.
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

/// A block that a response names, and what the response proves about it.
pub const Shown = struct { block: Block, evidence: history.Evidence };

/// A placeholder for the hash of a client's newest block, which only the fork's winner at that height satisfies. The
/// client has seen two blocks of that height or an orphan, and it is unknown which of the others are older.
const either_branch = std.math.maxInt(u64);

/// The most blocks by which an orphaned branch is assumed to be longer than any node has shown.
const unseen_orphans = 4;

/// The newest block that a client has seen. The client's later responses must not be older.
pub const Floor = struct {
    block: Block = .{},
    /// The server id of the node that last showed the block to the client; 0 if there is no single source.
    node: u64 = 0,
    /// When the client was last shown the block.
    at: Stamp = 0,

    /// Raise this floor to `other` if that is newer. If the two are competing blocks in an unknown order, the floor
    /// demands whichever wins the fork.
    pub fn advance(self: *Floor, pool: *const Pool, other: Floor) void {
        const height = self.block.height;
        if (other.block.conflictsWith(self.block) and !pool.branches.areOrdered(self.block, other.block)) {
            self.* = .{ .block = .{ .height = height, .hash = either_branch }, .at = @max(self.at, other.at) };
        } else if (self.isOlderThan(pool, other)) {
            self.moveTo(other);
        }
        // The height never falls here. Only `advanceToHead`, `release` and `Client.reopenFloor` lower it.
        verify(self.block.height == @max(height, other.block.height));
    }

    /// Relax a floor whose block no node has, by one step per call:
    ///
    /// - Drop the hash. If the block is an orphan, nodes that have passed it are still newer than one that has stalled.
    /// - Sink to the highest block that a node has, since the client may have seen lower blocks meanwhile.
    /// - Drop the floor altogether.
    pub fn release(self: *Floor, pool: *Pool, now: i64) void {
        const available = pool.greatestReachableHeight(now);
        if (self.block.hash != 0) {
            self.* = .{ .block = .{ .height = self.block.height }, .at = self.at };
        } else if (available < self.block.height) {
            self.* = .{ .block = .{ .height = available }, .at = self.at };
        } else {
            self.* = .{};
        }
    }

    /// True if a block of the floor's height is known to exist. False if only a third party has shown one, or if the
    /// nodes may have gone back below it.
    pub fn isConfirmed(self: Floor, pool: *Pool, now: i64) bool {
        if (self.mayPredateRewind(pool, now)) return pool.greatestReachableHeight(now) >= self.block.height;
        if (pool.trust.includes(self.node)) return true;
        return self.block.height <= (pool.height orelse 0) or pool.hasReached(self.block.height, now);
    }

    /// True if a recent rewind may have removed the floor's block, and no node's head can settle that: the block is a
    /// guess, or the node that showed it is gone.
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

    /// True if the node with this id has dropped blocks of the floor's height since the floor was shown.
    fn isDroppedBy(self: Floor, pool: *Pool, id: u64) bool {
        const node = pool.byId(id) orelse return false;
        return node.history.hasDropped(self.block.height, self.at);
    }

    /// True if the node with this id has dropped blocks of the floor's height since the floor was shown, and has not
    /// just been late with an earlier rewind.
    fn isLeftBy(self: Floor, pool: *Pool, id: u64) bool {
        const node = pool.byId(id) orelse return false;
        const is_late = !node.has_backends and node.history.hasDroppedOnlyDoubted(self.block.height, self.at);
        return !is_late and self.isDroppedBy(pool, id);
    }

    /// True if the node with this id was last seen with a block that the floor's block has replaced in a reorg. The
    /// node's higher blocks may be orphans too.
    fn isMissedBy(self: Floor, pool: *Pool, id: u64) bool {
        const node = pool.byId(id) orelse return false;
        return pool.branches.isNewer(self.block, node.history.blockAt(self.block.height));
    }

    /// Advance the floor to `head`, the newest block that the response to `read` can reflect. `observed_at` is when the
    /// responding node had this head. After a reorg, the floor may go down.
    fn advanceToHead(self: *Floor, pool: *Pool, read: Read, head: Block, observed_at: Stamp) void {
        if (self.isAboveBackend(pool, read.node, head.height)) return;
        const other: Floor = .{ .block = head, .node = read.node, .at = read.ended };
        // After a reorg, clients follow their node, even to a lower height. Another node may be late with an old reorg.
        const is_lower_branch = head.height < self.block.height and !pool.branches.hasLost(head);
        const has_gone_back = is_lower_branch and self.isLeftBy(pool, read.node);
        const replaces = observed_at > self.at and (read.node == self.node or has_gone_back);
        if (replaces) self.moveTo(other) else self.advance(pool, other);
    }

    /// Advance the floor to a block that a response mentions without proving it, as a receipt does. If the block is
    /// preconfirmed, the responding node is one block short of it.
    fn advanceToClaim(self: *Floor, pool: *Pool, read: Read, block: Block) void {
        var other: Floor = .{ .block = block, .node = read.node, .at = read.ended };
        if (pool.branches.isOrphan(block)) {
            if (!pool.branches.isDecided(block.height)) return self.advance(pool, other);
            // The client has fetched a known orphan by its hash. After a rewind, no node has a block of that height.
            const is_replaced = pool.branches.winnerAt(block.height).hash != 0;
            if (!is_replaced or std.meta.eql(block, self.block) or self.hasWinnerAt(pool, block.height)) return;
            self.advance(pool, .{ .block = .{ .height = block.height, .hash = either_branch }, .at = read.ended });
            return;
        }
        if (!pool.branches.isWinner(block)) {
            const node = pool.byId(read.node) orelse return;
            if (block.height == self.block.height or !pool.isOnNewestBranch(node, read.ended)) return;
            // Without a hash, any node that proves this height can serve the client.
            other.block.hash = 0;
        }
        self.advance(pool, other);
    }

    fn hasWinnerAt(self: Floor, pool: *const Pool, height: u64) bool {
        return self.block.height == height and pool.branches.isWinner(self.block);
    }

    /// Advance the floor to cover `read`, a response that named no block, by using its node's next head. False if the
    /// node has yet to be asked for its head. If the node does not report one, the best guess is the highest block that
    /// it has named or any trusted node has.
    pub fn close(self: *Floor, pool: *Pool, read: Read, now: i64) bool {
        const node = pool.byId(read.node) orelse return pool.height != null;
        if (node.history.headAfter(read.ended, node.has_hashes)) |head| {
            // Only a head from after the response limits what the response can have shown.
            verify(head.at > read.ended);
            // The new floor admits every request that started later at this node. But a cached read, and the requests
            // after it, can be older than the present floor. In that case, only requests since the node has had this
            // head are safe.
            var closed = read;
            if (!self.allows(pool, .{ .node = read.node, .started = read.ended +| 1 }, null, now)) {
                closed.ended = @max(read.ended, head.since);
            }
            self.advanceToHead(pool, closed, head.block, head.at);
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
        // The unresponsive node may have been alone on a newer branch, which only the next block settles.
        if (pool.branches.isNewRival(node.unproven)) {
            self.advance(pool, .{ .block = .{ .height = node.unproven.height +| 1 }, .at = at });
        } else if (node.unproven.hash != 0 and node.unproven.height == self.block.height) {
            // The block that the node last mentioned may compete with the client's newest one, or with one that a
            // lagging node has yet to show.
            self.advance(pool, .{ .block = node.unproven, .node = read.node, .at = read.ended });
        }
        // The response may have been to a batch, and have named a newer block than any node has proved.
        self.advance(pool, .{ .block = .{ .height = node.shownHeight(now) }, .at = at });
        return true;
    }

    /// True if the response to `read` is not older than the client's newest block. `head` is the responding node's
    /// head, if the response names it.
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
        // The node's hash at this height is unknown, so it may have a competing block. Even the node that showed the
        // client's block may have replaced it since.
        return read.node != self.node and pool.branches.winnerAt(self.block.height).hash == 0;
    }

    /// True if a response with no block above `height` is below the floor because one of several backends behind the
    /// node's address lags. Some node must have proved a higher block, since the floor's may be preconfirmed.
    pub inline fn isAboveBackend(self: Floor, pool: *Pool, id: u64, height: u64) bool {
        if (height >= self.block.height) return false;
        const node = pool.byId(id) orelse return false;
        if (!node.has_backends or self.isDroppedBy(pool, id)) return false;
        return height < (pool.highestNode() orelse node).history.top().height;
    }

    /// True if `read` started after one of the backends behind its node's address was found to lack the floor's block,
    /// and the node has not shown the block since.
    fn followsLag(self: Floor, pool: *Pool, read: Read) bool {
        const node = pool.byId(read.node) orelse return false;
        if (!pool.isLagging(node) or read.started < node.history.doubted_at) return false;
        return self.isAboveBackend(pool, read.node, node.history.ceiling);
    }

    /// True if the node that served `read` had the block which has replaced the floor's in a reorg. At least two nodes
    /// must have the new block, and more than have the old one, since one node alone may be on a fork.
    fn isReplacedFor(self: Floor, pool: *Pool, read: Read) bool {
        const winner = pool.branches.winnerAt(self.block.height);
        const node = pool.byId(read.node) orelse return false;
        if (!pool.branches.isNewer(winner, self.block) or !node.history.contained(winner, read.started)) return false;
        return pool.countHolders(winner) > @max(1, pool.countHolders(self.block));
    }

    /// True if the floor's block is an orphan that only unavailable nodes have had, and the node that served `read` is
    /// well past it. No node can be seen to replace such a block, so the evidence is growth beyond any possible end of
    /// its branch. Two nodes must have grown, or the only one left.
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

    /// True if, at the time `at`, the node had a block above `height` which it had gained since the floor was shown.
    fn hasGrownAbove(self: Floor, node: *const Node, height: u64, at: Stamp) bool {
        return node.history.highest(at).height > @max(height, node.history.highest(self.at).height);
    }

    /// True if the node that served `read` had passed the fork at the floor's height, or had its winning block. The
    /// floor's hash must be `either_branch`.
    fn isSettledFor(self: Floor, pool: *Pool, read: Read) bool {
        verify(self.block.hash == either_branch);
        const node = pool.byId(read.node) orelse return false;
        const height = self.block.height;
        if (node.history.highest(read.started).height > height) return true;
        if (!pool.branches.isDecided(height)) return false;
        return node.history.contained(pool.branches.winnerAt(height), read.started);
    }

    /// True if the client may get an item that `read` has found in `block`, even from a node that lacks the client's
    /// newest block. If `block` is slightly older than that, and an up-to-date node has not found the item, a reorg has
    /// probably replaced `block`.
    pub fn allowsFound(self: Floor, pool: *Pool, read: Read, block: Block, now: i64) bool {
        if (block.height +| reorg_blocks < self.block.height) return true;
        const node = pool.byId(read.node) orelse return false;
        if (pool.isForked(now) and !pool.isOnNewestBranch(node, read.ended)) return false;
        return block.height > self.block.height;
    }

    /// True if the node that served `read` had passed the floor's block, perhaps on another branch. Either the node was
    /// on the pool's newest branch, or it was ahead of the next head of the node that showed the block.
    pub fn isPassedBy(self: Floor, pool: *Pool, read: Read) bool {
        const node = pool.byId(read.node) orelse return false;
        const known = node.history.highest(read.started);
        if (pool.isOnNewestBranch(node, read.started) and pool.branches.isNewer(known, self.block)) return true;
        const source = pool.byId(self.node) orelse return false;
        const head = source.history.headAfter(self.at, source.has_hashes) orelse return false;
        return known.height >= self.block.height and pool.branches.isNewer(known, head.block);
    }

    /// True if a node must have the floor's exact block, because a height proves nothing during a fork. The exception
    /// is a block whose node is gone, and that is not known to result from a reorg: no other node may ever have its
    /// hash.
    pub fn needsHash(self: Floor, pool: *Pool, now: i64) bool {
        if (self.block.hash == 0 or !pool.isForked(now)) return false;
        if (self.hasLiveSource(pool, now)) return true;
        const source = pool.byId(self.node) orelse return false;
        return source.history.reorg_at > 0 and source.history.reorg_at >= pool.reorg_at;
    }

    /// True unless the node that showed the floor's block is out of service or unreachable.
    fn hasLiveSource(self: Floor, pool: *Pool, now: i64) bool {
        const source = pool.byId(self.node) orelse return self.node == 0;
        return source.listed and source.isReachable(now);
    }
};

pub const max_open_reads = 3;

/// What one client has seen of a pool's chain, and which node serves it.
pub const Client = struct {
    floor: Floor = .{},
    /// The client's open reads: responses that named no block, and whose node has not shown its head since. Each node
    /// has at most one, the latest. Unused slots have node 0.
    open: [max_open_reads]Read = @splat(.{}),
    /// The node that load balancing last chose for the client; 0 if unknown.
    home: u64 = 0,
    /// The node that load balancing last chose for the client in a lane that may lack some nodes, such as the lanes for
    /// old data and for features; 0 if unknown.
    partial_lane_home: u64 = 0,
    /// The `Trust.revision` for which `home` and `partial_lane_home` are valid.
    trust_revision: u32 = 0,
    /// The time, in ms, until which the client's last write may be visible only on its own node.
    writing_until: i64 = 0,
    /// The time, in ms, until which the client counts as spread over all nodes. A read with a sticky session resets it.
    spread_until: i64 = 0,
    /// The time of the last block that was announced to all clients and is recorded as seen by this one.
    announced_at: Stamp = 0,

    /// The field that holds the client's usual node, for a lane with all nodes or for one that may lack some.
    pub fn homeIn(self: *Client, is_partial_lane: bool) *u64 {
        return if (is_partial_lane) &self.partial_lane_home else &self.home;
    }

    /// Update what the client may have seen, from the blocks sent to subscribers and from the nodes' latest heads.
    pub fn update(self: *Client, pool: *Pool, now: i64) void {
        if (self.trust_revision != pool.trust.revision) {
            // Weights may have changed, and a third party must not keep a client that load balancing has moved.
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

    /// Forget the client's newest block after some node has gone back below it. The next head of the node that showed
    /// the block takes its place. A filter's or a quorum's block has no such node, so two heads count: that of the
    /// highest node, and that of the node which went back.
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

    /// True if the cached response to `read` is new enough for the client. The caller must also check
    /// `hasOpenReadAfter`.
    pub fn allows(self: *const Client, pool: *Pool, read: Read, head: ?Block, now: i64) bool {
        for (self.open) |open| if (open.node != 0 and open.node != read.node) return false;
        return self.floor.allows(pool, read, head, now);
    }

    /// True if responses that name no block are tracked for the client. Except during a fork, they are not while the
    /// client is spread over the nodes. It then always has requests in flight, so tracking would deny it all cache
    /// hits.
    pub fn tracksOpenReads(self: *const Client, pool: *const Pool, now: i64) bool {
        return now >= self.spread_until or pool.isForked(now);
    }

    /// Record the response to `read` as seen by the client.
    ///
    /// - `shown`: the block that the response names, if any.
    /// - `may_be_newer`: the response may reflect a newer block than it names, so its node's next head counts as seen.
    pub fn record(self: *Client, pool: *Pool, read: Read, shown: ?Shown, may_be_newer: bool) void {
        if (shown) |named| {
            if (named.evidence == .head) {
                self.floor.advanceToHead(pool, read, named.block, read.started);
            } else {
                self.floor.advanceToClaim(pool, read, named.block);
            }
        }
        if (may_be_newer and read.node != 0) self.addOpenRead(pool, read);
    }

    /// Record a block from a subscription as seen by the client. The block's node may be late with a reorg that the
    /// client already knows, so only the node's next head can lower the client's height.
    pub fn recordAnnounced(self: *Client, pool: *Pool, announced: Floor, is_reorg: bool) void {
        // The relay has announced a block that a rewind has removed. The highest node's next head shows whether the
        // block still exists.
        if (announced.node == 0 and pool.branches.isRewound(announced.block)) {
            if (pool.highestNode()) |node| return self.addOpenRead(pool, .{ .node = node.id, .ended = announced.at });
        }
        const is_lower = announced.block.height < self.floor.block.height;
        if (is_reorg and is_lower and announced.node != 0) {
            self.addOpenRead(pool, .{ .node = announced.node, .ended = announced.at });
        }
        self.floor.advance(pool, announced);
    }

    fn addOpenRead(self: *Client, pool: *Pool, read: Read) void {
        var oldest = &self.open[0];
        for (&self.open) |*open| {
            if (open.node == read.node) {
                // Of two overlapping responses, either may be the newer, so the cache must not serve either to the
                // client again.
                const overlaps = open.started != read.started and open.ended > read.started;
                open.started = if (overlaps) 0 else read.started;
                open.ended = @max(open.ended, read.ended);
                return;
            }
            if (open.ended < oldest.ended) oldest = open;
        }
        // All slots may be in use. The oldest read is evicted, and its node's highest block at the time counts as seen.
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
