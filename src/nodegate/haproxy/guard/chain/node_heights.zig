//! Node heights: which node of a pool has which block, according to the daemon's probes and to recent responses.
//! This state is in `shared.zig`. Times are in ms. Heights are untrusted, so all arithmetic saturates.

const std = @import("std");
const floors = @import("floors.zig");
const block_history = @import("block_history.zig");
const log_index = @import("../routing/log_index.zig");
const pools = @import("../pools.zig");
const shared = @import("../shared.zig");
const Block = block_history.Block;
const Branches = @import("branches.zig").Branches;
const Heights = @import("../validation/blocks.zig").Heights;
const NodeTable = @import("node_table.zig").NodeTable;
const Stamp = block_history.Stamp;
const Tip = @import("tip.zig").Tip;
const Trust = @import("trust.zig").Trust;
const assert = @import("../assertions.zig").assert;
const is_fuzzing = @import("../assertions.zig").is_fuzzing;
const verify = @import("../assertions.zig").verify;

const max_name_bytes = 255;
/// Milliseconds for which the guard believes a node's height that it has read from a response. The height expires
/// because the node may restart, or the response may have been wrong.
const report_ttl_ms = 10_000;
/// How many blocks a node's height may always exceed the pool's before the guard ignores it as implausible. The margin
/// grows with the time since the pool's height last changed.
const min_lead_blocks = 16;
/// Milliseconds that are added to the age of the pool's height when estimating how far the chain may have grown.
const lead_grace_ms = 30_000;
const default_block_ms = 100;
/// A correct node is at most this many blocks ahead of its pool, plus those of `max_lead_ms`. These are the default
/// limits of the daemon's health rule `ahead`.
const max_lead_blocks = 10;
const max_lead_ms = 10_000;
/// The depth in blocks beyond which no reorg is expected: two epochs of a beacon chain.
pub const reorg_blocks = 64;
/// Milliseconds after the last sign of a reorg for which the nodes are assumed to be on different branches.
const fork_ms = 15_000;
/// Milliseconds for which a node counts as unreachable after it has failed one of the gateway's own calls.
pub const unreachable_ms = 2000;
/// Milliseconds that a node with several backends behind its address must stay below a block that it has returned,
/// before the guard concludes that its chain has gone back. Until then, a lower head is blamed on a lagging backend.
const backend_lag_ms = 5000;
/// Milliseconds for which the guard remembers that one of the backends behind a node's address has lagged. If a backend
/// lags again in that time, the guard routes clients away from the node for this long.
const lag_memory_ms = 600_000;
/// The string that the daemon sends in place of the nodes' heights when a pool has too many nodes to list. The guard
/// then discards the previous list.
const no_report = "none";

/// The greatest height that a node's responses have mentioned, and when. It does not prove that the node has the block,
/// which may be preconfirmed or an orphan.
///
/// The height expires after ten seconds, or falls when the node reports a lower head. It is kept when the guard merely
/// notices a reorg, because by then it may be from the new branch.
const Claim = struct {
    height: u64 = 0,
    at: i64 = 0,

    fn current(self: Claim, now: i64) u64 {
        return if (now -| self.at > report_ttl_ms) 0 else self.height;
    }

    /// Record that the node has mentioned `height`, and restart the expiry timer. A lower height than the stored one is
    /// ignored, so that a wrong high one still expires.
    fn raise(self: *Claim, height: u64, now: i64) void {
        if (height < self.current(now)) return;
        self.height = height;
        self.at = now;
    }

    /// Lower the greatest height that the node has mentioned to at most `height`, after a request that began at
    /// `started` has found the node no higher. A height that was mentioned after `started` is newer information, and is
    /// kept.
    fn limit(self: *Claim, height: u64, started: Stamp) void {
        if (block_history.stampAt(self.at +| 1) <= started) self.height = @min(self.height, height);
    }
};

/// What the guard knows about one node and its blocks.
pub const Node = struct {
    /// The node's server id in HAProxy.
    id: u64,
    name_buffer: [max_name_bytes]u8 = undefined,
    name_length: usize = 0,
    /// The node takes part in normal load balancing. If false, as for a backup, it gets only requests that the regular
    /// nodes cannot serve.
    preferred: bool = true,
    /// Several backends may respond at the node's address, as at a provider, so a later response may be older.
    has_backends: bool = false,
    /// The node is out of service, because the daemon has proved that it is on a fork.
    is_ejected_fork: bool = false,
    /// The time, in ms, until which the guard remembers that one backend behind the node's address has lagged another.
    lag_known_until: i64 = 0,
    /// The time, in ms, until which clients are routed away from the node, because the backends behind its address
    /// differ in height. See `leaveBackends` in `monotonic.zig`.
    avoided_until: i64 = 0,
    /// The earliest time, in ms, at which the guard may again try to move a client off this node, a provider whose
    /// backends differ in height. Each try costs a call for the node's head, to learn what the client may have seen
    /// there.
    next_ask_at: i64 = 0,
    /// The node is in service, according to the daemon's last list of the pool's nodes.
    listed: bool = false,
    listed_at: i64 = 0,
    /// The node's height according to the daemon's last probe.
    probed: u64 = 0,
    /// The greatest height that the node's recent responses have proved.
    reported: u64 = 0,
    reported_at: i64 = 0,
    /// When the node's known height last changed, in ms.
    changed_at: i64 = 0,
    claimed: Claim = .{},
    /// The greatest number in the node's responses that may be a block height but has no hash, such as any numeric
    /// result in a batch. A client can forge such numbers, so they never steer a request's first attempt. The guard
    /// uses them only to choose a node for a retry, and to estimate what a dead node's clients have seen.
    guessed: Claim = .{},
    /// The last block that the node has only mentioned, as in a transaction receipt, and may not have yet. It is
    /// cleared once the node is known to have a block at least as high.
    unproven: Block = .{},
    /// When the node last mentioned a recent block at a height for which the guard knows no hash; 0 if never. The block
    /// may be from a reorg that the other nodes have yet to see. So until this node next reports its head, calls for
    /// which other nodes return null are retried on it.
    uncompared_at: Stamp = 0,
    /// The hash of the last block that another gateway has seen on this node, and that this gateway did not know. Each
    /// such block makes the guard suspect a reorg on the node. The hash is stored so that repeated messages about one
    /// block raise the suspicion only once.
    uncompared_tip: u32 = 0,
    history: block_history.History = .{},
    /// The node has reported blocks with their hashes, not only with their heights.
    has_hashes: bool = false,
    /// When the node's last probe started, in ms since the epoch. This identifies the probe.
    probe_started: i64 = 0,
    /// When the node's last probe started, as a monotonic timestamp.
    probe_stamp: Stamp = 0,
    unreachable_until: i64 = 0,
    /// The time, in ms, until which the node counts as unable to report its head: `unreachable_ms` after the last
    /// failed call. The node may still serve clients.
    no_head_until: i64 = 0,

    pub fn name(self: *const Node) []const u8 {
        return self.name_buffer[0..self.name_length];
    }

    /// The node's height according to its recent responses; 0 if there are none.
    pub fn recent(self: *const Node, now: i64) u64 {
        if (now -| self.reported_at > report_ttl_ms) return 0;
        return @min(self.reported, self.history.ceiling);
    }

    /// The node's height according to the daemon's last probe, lowered if the node may have lost blocks since. For
    /// example, if the probe found block 105 and the node's head has then fallen to 100, the result is 100, although
    /// the daemon keeps sending 105 until its next probe.
    pub fn probedHeight(self: *const Node) u64 {
        const limited = @min(self.probed, self.history.ceiling);
        return if (self.probe_stamp < self.history.reorg_at) @min(limited, self.history.kept_height) else limited;
    }

    pub fn height(self: *const Node, now: i64) u64 {
        return @max(self.probedHeight(), self.recent(now));
    }

    /// The greatest height that the node's recent responses have mentioned, and that a client may therefore have seen.
    pub fn shownHeight(self: *const Node, now: i64) u64 {
        return @max(self.claimed.current(now), self.guessed.current(now), @min(self.reported, self.height(now)));
    }

    /// The greatest height that the node's recent responses have reliably mentioned. Numbers that merely look like
    /// heights, such as a batch's numeric results, do not count, and neither do blocks that the node may have lost
    /// since.
    pub fn claimedHeight(self: *const Node, now: i64) u64 {
        return @min(self.claimed.current(now), self.history.ceiling);
    }

    /// The greatest height that the node may have, including blocks that it has mentioned without proving them.
    pub fn mayHave(self: *const Node, now: i64) u64 {
        return @max(self.height(now), self.shownHeight(now));
    }

    /// True if the node may be on a new branch: it has mentioned a block whose hash the guard could not verify, and has
    /// not reported its head since.
    pub fn mayHaveShownReorg(self: *const Node) bool {
        return self.uncompared_at != 0 and self.history.headAfter(self.uncompared_at, self.has_hashes) == null;
    }

    /// Record a block that a third party has returned. Only this node's state changes, because a third party's blocks
    /// and reorgs say nothing about the other nodes.
    fn learnUnconfirmed(self: *Node, shown: floors.Shown, started: Stamp, ended: Stamp) void {
        if (self.history.hasRivalSince(shown.block, started)) return;
        const has_dropped_blocks = self.history.add(shown.block, shown.evidence == .head, started, ended);
        if (has_dropped_blocks) self.reported = @min(self.reported, shown.block.height);
    }

    /// True if the node is not known to have changed its head since the request `read`. `shown` is the block that the
    /// response to that request has named, if any.
    pub fn isUnchangedSince(self: *const Node, read: floors.Read, shown: ?floors.Shown, now: i64) bool {
        const named = if (shown) |each| each.block.height else 0;
        const had = @max(named, self.history.highest(read.started).height);
        return read.started >= self.history.reorg_at and self.mayHave(now) <= had;
    }

    /// Record that one of the backends behind the node's address has lagged. One lag may be an accident, so only a
    /// second one makes clients avoid the node.
    fn recordLag(self: *Node, now: i64) void {
        if (now < self.lag_known_until and now >= self.avoided_until) self.avoided_until = now +| lag_memory_ms;
        self.lag_known_until = now +| lag_memory_ms;
    }

    /// Milliseconds since clients began to be routed away from the node.
    pub fn avoidedFor(self: *const Node, now: i64) i64 {
        return now -| (self.avoided_until -| lag_memory_ms);
    }

    pub fn isReachable(self: *const Node, now: i64) bool {
        return now >= self.unreachable_until;
    }

    /// True if a recent call for the node's head has failed after the time `at`. An earlier failure does not count: the
    /// node has responded since, perhaps from a new block.
    pub fn hasFailedHeadCallSince(self: *const Node, at: Stamp, now: i64) bool {
        const asked_at = self.no_head_until -| unreachable_ms;
        return now < self.no_head_until and at < block_history.stampAt(asked_at +| 1);
    }

    /// True if the guard must keep its state for a node that is missing from the daemon's latest list of nodes. If the
    /// list has all nodes in service (`complete`), the missing node has left service, and is kept for ten seconds.
    /// Otherwise the node may still serve, and is kept as long as its responses keep revealing its height.
    fn outlivesListing(self: *const Node, complete: bool, now: i64) bool {
        if (complete) return now -| self.listed_at < report_ttl_ms;
        return self.recent(now) > 0;
    }
};

/// What the guard knows about one pool's chain and nodes.
pub const Pool = struct {
    /// The pool's height, on which a quorum of its nodes agrees; null until the daemon has reported it.
    height: ?u64 = null,
    height_at: i64 = 0,
    block_ms: u64 = 0,
    /// The height that all nodes in normal load balancing have reached.
    level: u64 = 0,
    /// The height that all nodes have reached, backups included.
    common: u64 = 0,
    table: NodeTable = .{},
    /// A time since which every node in service has been probed: the earliest start among their latest probes.
    oldest_probe: Stamp = std.math.maxInt(Stamp),
    /// The daemon's last list of node heights has all of the pool's nodes, not just a selection.
    is_complete: bool = false,
    /// The pool's head, finalized block and available history, as the daemon last reported them. `pools.zig` has a copy
    /// that needs no lock.
    heights: Heights = .{},
    log_checks: log_index.Checks = .{},
    trust: Trust = .{},
    branches: Branches = .{},
    /// When the guard last noticed that a node of the pool had lost blocks, in a reorg or because its head fell.
    reorg_at: Stamp = 0,
    /// When a node was last found to have rewound, that is, to have gone back to a lower height.
    rewound_at: Stamp = 0,
    /// The height to which the chain went back, the last time that a node's head fell.
    rewound_to: u64 = 0,
    /// When one of several backends behind a node's address was last found to lag; 0 if never.
    lagged_at: Stamp = 0,
    last_stamp: Stamp = 0,
    /// The cut-off time for the head cache, which each reorg advances. Cached responses to requests that started
    /// earlier are invalid, unless they hold finalized data.
    fence: Stamp = 0,
    /// The time, in ms, until which the nodes are assumed to be on different branches.
    forked_until: i64 = 0,
    /// The last block that the relay has sent to subscribers without saying who they are. All of the pool's clients are
    /// assumed to have seen it.
    announced: floors.Floor = .{},
    /// When the relay last notified subscribers of a reorg without naming those subscribers to the guard. Any client of
    /// the pool may be one of them, so all are assumed to have seen the reorg.
    announced_reorg_at: Stamp = 0,
    /// The time, in ms, until which all clients are assumed to have seen the last block that the relay has sent to
    /// subscribers. The relay extends it for as long as it has subscribers.
    announced_until: i64 = 0,
    /// When the guard last handed a request to the relay to find a node that is new enough for its client, in ms. The
    /// guard spaces such requests out, because the relay may have to query the nodes.
    asked_at: i64 = 0,
    tip: Tip = .{},
    /// The newest block that this gateway has reported to the other gateways of its cluster.
    published_tip: Tip = .{},

    /// Return a unique timestamp for the present, later than all that this pool has returned before.
    pub fn stamp(self: *Pool, now: i64) Stamp {
        self.last_stamp = @max(self.last_stamp +| 1, block_history.stampAt(now));
        return self.last_stamp;
    }

    pub fn isForked(self: *const Pool, now: i64) bool {
        return now < self.forked_until;
    }

    /// True if a node in service may not have gone through a recent reorg, or it is unknown which branch has won.
    pub fn isContested(self: *Pool, now: i64) bool {
        if (!self.isForked(now)) return false;
        for (self.nodes()) |*node| {
            if (node.listed and !self.isOnNewestBranch(node, self.last_stamp)) return true;
        }
        return false;
    }

    /// True if `head`, the node's head as named in a response, is unambiguous. A height normally suffices, but during a
    /// fork the hash is needed too. False if `head` is null.
    pub fn identifies(self: *const Pool, head: ?Block, now: i64) bool {
        const block = head orelse return false;
        return block.hash != 0 or !self.isForked(now);
    }

    pub fn hasRecentRewind(self: *const Pool, now: i64) bool {
        return self.rewound_at > block_history.stampAt(now -| fork_ms);
    }

    /// True if some node has not been probed since the chain last went back, so the daemon's heights may be too high.
    pub fn hasUnprobedRewind(self: *const Pool) bool {
        return self.oldest_probe < self.rewound_at;
    }

    fn updateOldestProbe(self: *Pool) void {
        var oldest: Stamp = std.math.maxInt(Stamp);
        for (self.nodes()) |*node| {
            if (node.listed) oldest = @min(oldest, node.probe_stamp);
        }
        self.oldest_probe = oldest;
    }

    /// The pool's heights from the daemon, corrected if the chain has just gone back to a lower head, which the daemon
    /// may not have noticed. For at least 15 seconds afterwards, only blocks that are 64 or more below the new head
    /// count as finalized or may enter the persistent cache.
    pub fn usableHeights(self: *Pool, now: i64) Heights {
        var usable = self.heights;
        if (!self.hasRecentRewind(now) and !self.hasUnprobedRewind()) return usable;
        const stable = std.math.lossyCast(i64, self.rewound_to -| reorg_blocks);
        usable.final = @min(usable.final, stable);
        usable.cacheable = @min(usable.cacheable, stable);
        return usable;
    }

    /// True if the node is known to have gone through the pool's last reorg by the time `at`, or there was no reorg.
    pub fn isOnNewestBranch(self: *const Pool, node: *const Node, at: Stamp) bool {
        const fork = self.branches.winnerAt(self.branches.fork_height);
        if (fork.hash == 0) return true;
        if (self.branches.isDecided(fork.height) and node.history.contained(fork, at)) return true;
        const highest = node.history.highest(at);
        return highest.height > fork.height and !self.branches.isOrphan(highest);
    }

    /// True if the node may have been on the canonical branch at the time `at`: it had gone through the pool's last
    /// reorg, or was at the height of a fork whose winner is still unknown.
    pub fn mayBeOnNewestBranch(self: *const Pool, node: *const Node, at: Stamp) bool {
        const height = self.branches.fork_height;
        if (!self.branches.isDecided(height) and node.history.highest(at).height == height) return true;
        return self.isOnNewestBranch(node, at);
    }

    /// True if `node` may have gone through a recent reorg that `other` had missed at the time `at`. That is so if
    /// `node` is at least as high, and has one of a fork's competing blocks that may be canonical and that `other` is
    /// not known to have had.
    pub fn mayHaveLeftBehind(self: *const Pool, node: *const Node, other: *const Node, at: Stamp, now: i64) bool {
        if (!self.isForked(now) or node.mayHave(now) < other.height(now)) return false;
        const top = node.history.top();
        if (top.hash != 0 and other.history.contained(top, at)) return false;
        if (self.branches.hasLost(top)) return false;
        for (node.history.records()) |record| {
            if (self.branches.mayHaveWon(record.block) and !other.history.contained(record.block, at)) return true;
        }
        return false;
    }

    /// Record a block that a response of `node` has named, and detect reorgs, a falling head and a provider's lagging
    /// backends. `started` is the start of the request.
    pub fn learn(self: *Pool, node: *Node, shown: floors.Shown, started: Stamp, now: i64) void {
        const block = shown.block;
        const is_found_orphan = shown.evidence == .claim and self.branches.isOrphan(block);
        if (self.trust.includes(node.id) and !is_found_orphan) {
            self.tip.record(node.id, shown, self.branches.isNewRival(block));
        }
        if (shown.evidence == .claim) return self.learnClaim(node, block, started, now);
        if (block.hash != 0 and block.height >= node.unproven.height) node.unproven = .{};
        if (shown.evidence == .head) node.no_head_until = 0;
        if (block.hash != 0) node.has_hashes = true;
        const ended = self.stamp(now);
        // The code below compares timestamps with `ended` to find out whether this very response has revealed that the
        // node's head fell. So `ended` must be later than the node's previous reorg.
        verify(ended > node.history.reorg_at);
        if (!self.trust.includes(node.id)) return node.learnUnconfirmed(shown, started, ended);
        if (node.history.hasRivalSince(block, started)) return self.learnUnordered(node, block, ended, now);
        if (node.has_backends and shown.evidence == .head and self.isLaggingHead(node, block, started, now)) {
            // This head is from a provider's lagging backend, and clients may have seen newer blocks on its other
            // backends. So the node is treated as if it had failed to report its head.
            node.no_head_until = now +| unreachable_ms;
            return self.learnLag(node, block.height, now);
        }
        const is_new = block.hash != 0 and !node.history.contained(block, ended);
        const was_doubted = node.history.isDoubted() and !self.isLagging(node);
        const is_after_reorgs = started >= @max(self.rewound_at, node.history.reorg_at);
        if (is_after_reorgs) self.branches.add(block, node.history.blockAt(block.height).hash);
        const has_dropped_blocks = node.history.add(block, shown.evidence == .head, started, ended);
        if (has_dropped_blocks) self.afterReorg(node, block.height, ended, now);
        if (shown.evidence == .head) {
            // A node cannot have blocks above its head, so greater heights from its earlier responses are lowered. They
            // may stay one above the head, because a transaction receipt can be preconfirmed for the next block, unless
            // the node has just had a reorg.
            const highest = block.height +| @intFromBool(!has_dropped_blocks);
            node.claimed.limit(highest, started);
            node.guessed.limit(highest, started);
            // A gateway shares only its highest block with its cluster. If the node that supplied that block is now
            // below it, the block was probably an orphan, and this head replaces it. Otherwise no new block would be
            // shared until the chain had passed the orphan.
            if (self.tip.node == node.id and node.mayHave(now) < self.tip.height) self.tip = .at(node.id, block);
        }
        // If this response reveals that the node's head has fallen, all nodes are assumed to have gone back with it.
        // This is skipped if another node's head fell first, since the event has then been recorded already.
        if (node.history.rewound_at == ended and !was_doubted) {
            self.branches.rewind(block.height);
            self.doubtOthers(node, block, ended);
        }
        if (is_new and self.hasRival(block)) self.forked_until = now +| fork_ms;
    }

    /// True if a trusted node has a different block at the height of `block`. This runs for each new block of each
    /// node, so in a large pool the blocks without a competitor are cached. Code that records a block for a trusted
    /// node must therefore update the cache by calling this function, or clear it with `forgetUnrivalled`.
    fn hasRival(self: *Pool, block: Block) bool {
        const known = if (self.table.large()) |large| &large.unrivalled[block.height % large.unrivalled.len] else null;
        if (known != null and std.meta.eql(known.?.*, block)) return false;
        const is_found = for (self.nodes()) |*node| {
            if (self.trust.includes(node.id) and node.history.blockAt(block.height).conflictsWith(block)) break true;
        } else false;
        if (known) |slot| slot.* = if (is_found) .{} else block;
        return is_found;
    }

    fn forgetUnrivalled(self: *Pool) void {
        if (self.table.large()) |large| large.unrivalled = @splat(.{});
    }

    /// True if `head` is best explained by a lagging backend behind the node's address: it is below a block that the
    /// node has returned before, and nothing else indicates that the chain itself has gone back.
    fn isLaggingHead(self: *const Pool, node: *const Node, head: Block, started: Stamp, now: i64) bool {
        const history = &node.history;
        if (!history.wasAbove(head.height, started)) return false;
        const is_rival = history.blockAt(head.height).conflictsWith(head) or self.branches.isNewRival(head);
        if (is_rival and !self.branches.hasLost(head)) return false;
        if (!history.isDoubted() or history.ceiling >= history.top().height) return true;
        return self.isLagging(node) and history.doubted_at > block_history.stampAt(now -| backend_lag_ms);
    }

    /// Record that one of the backends behind the node's address has no block above `height`. The guard ignores the
    /// node's higher blocks until a request that starts after now returns them.
    ///
    /// A lag that is already known is not recorded again. Under load, that would keep moving the cut-off time, and the
    /// higher blocks would be ignored for ever.
    pub fn learnLag(self: *Pool, node: *Node, height: u64, now: i64) void {
        if (height >= node.history.ceiling) return;
        self.lagged_at = self.stamp(now);
        // The node's backends are known to differ only if it has returned a higher block before. Otherwise all of them
        // may be equally far behind.
        if (node.history.top().height > height) node.recordLag(now);
        node.history.doubtAbove(height, self.lagged_at);
    }

    /// True if the guard currently ignores the node's newest blocks because a backend behind its address has lagged,
    /// rather than because another node's head has fallen.
    pub fn isLagging(self: *const Pool, node: *const Node) bool {
        return node.history.isDoubted() and node.history.doubted_at > self.rewound_at;
    }

    /// Record a fork in which either block may be the newer: `node` has returned `block` and another of its height to
    /// overlapping requests, such as a slow probe and a client's call.
    fn learnUnordered(self: *Pool, node: *Node, block: Block, at: Stamp, now: i64) void {
        if (self.branches.isNewRival(block)) node.claimed.raise(block.height +| 1, now);
        self.branches.add(block, 0);
        self.fence = at;
        self.forked_until = now +| fork_ms;
    }

    fn learnClaim(self: *Pool, node: *Node, block: Block, started: Stamp, now: i64) void {
        if (block.hash == 0 or !self.trust.includes(node.id)) return node.guessed.raise(block.height, now);
        self.recordIfUncompared(node, block, now);
        // A response that mentions a competitor of a known block does not always prove a reorg, because the competitor
        // may be only preconfirmed. It does if the node had already reached that height before the request.
        const has_had_height = block.height <= node.history.highest(started).height;
        const is_reorg = has_had_height and !node.history.hasRivalSince(block, started);
        if (is_reorg and self.branches.isNewRival(block)) return self.learnReorg(node, block, now);
        // If the node mentions a new competitor of a known block 100, it is credited with height 101. Nodes with the
        // known block then count as behind, so calls for which they return null are retried on this node.
        const claimed = block.height +| @intFromBool(self.branches.isNewRival(block));
        if (claimed < @max(node.height(now), node.claimed.current(now)) or self.branches.isOrphan(block)) return;
        node.claimed.raise(claimed, now);
        node.unproven = block;
    }

    /// Mark the node as possibly on a new branch, if it has mentioned a recent `block` whose hash cannot be verified:
    /// the pool has reached that height, but the guard knows no hash for it. That happens to blocks between two probes,
    /// and where the chain has skipped a height.
    pub fn recordIfUncompared(self: *Pool, node: *Node, block: Block, now: i64) void {
        if (block.hash == 0 or block.height +| reorg_blocks <= node.height(now)) return;
        if (self.branches.winnerAt(block.height).hash != 0 or !self.hasReached(block.height, now)) return;
        node.uncompared_at = self.stamp(now);
    }

    /// Record the newest blocks that another gateway has seen, as if the same nodes had named them to this gateway.
    pub fn learnTip(self: *Pool, tip: Tip, now: i64) void {
        if (self.claimant(tip.guessed_node, tip.guessed_height, now)) |node| {
            node.guessed.raise(tip.guessed_height, now);
        }
        const node = self.claimant(tip.node, tip.height, now) orelse return;
        node.claimed.raise(tip.height, now);
        const is_known = !tip.mayDifferFrom(self.branches.winnerAt(tip.height)) or tip.hash == node.uncompared_tip;
        if (is_known or !self.hasReached(tip.height, now)) return;
        node.uncompared_tip = tip.hash;
        node.uncompared_at = self.stamp(now);
    }

    /// The node on which another gateway reports having seen block `height`. Null if the report must be ignored: the
    /// node is unknown or a third party, or the chain cannot have reached that height.
    fn claimant(self: *Pool, id: u64, height: u64, now: i64) ?*Node {
        return if (self.trust.includes(id) and self.isPlausible(height, now)) self.byId(id) else null;
    }

    /// Record that `node` has replaced its blocks from the height of `block` on. The node's new head is unknown.
    pub fn learnReorg(self: *Pool, node: *Node, block: Block, now: i64) void {
        const at = self.stamp(now);
        const previous = node.history.blockAt(block.height);
        if (node.history.highest(at).height > block.height) self.doubtOthers(node, block, at);
        node.history.dropFrom(block.height, at);
        self.afterReorg(node, block.height, at, now);
        self.branches.add(block, previous.hash);
        _ = node.history.add(block, false, at, at);
        self.forgetUnrivalled();
    }

    /// Invalidate the pool's cached responses and mark the pool as forked, after `node` has dropped its blocks above
    /// `height` and perhaps replaced the one at `height`.
    fn afterReorg(self: *Pool, node: *Node, height: u64, at: Stamp, now: i64) void {
        // Moving the cache's cut-off time back would make invalid entries valid again.
        verify(at >= self.fence);
        verify(at == node.history.reorg_at);
        self.fence = at;
        self.reorg_at = at;
        self.forked_until = now +| fork_ms;
        node.reported = @min(node.reported, height);
    }

    /// Record that the head of `node` has fallen to `block`. The other nodes have probably gone back too, so the guard
    /// ignores their higher blocks until they return them again.
    fn doubtOthers(self: *Pool, node: *const Node, block: Block, at: Stamp) void {
        verify(at >= self.rewound_at);
        self.rewound_at = at;
        self.rewound_to = block.height;
        self.tip = .at(node.id, block);
        for (self.nodes()) |*other| {
            if (other != node) other.history.doubtAbove(block.height, at);
        }
    }

    pub fn byId(self: *Pool, id: u64) ?*Node {
        return self.table.byId(id);
    }

    pub fn hasEjectedFork(self: *Pool, id: u64) bool {
        const node = self.byId(id) orelse return false;
        return node.is_ejected_fork;
    }

    /// The number of trusted nodes in service that were last seen with this block.
    pub fn countHolders(self: *Pool, block: Block) usize {
        var count: usize = 0;
        for (self.nodes()) |*node| {
            if (!node.listed or !self.trust.includes(node.id)) continue;
            count += @intFromBool(node.history.contained(block, self.last_stamp));
        }
        return count;
    }

    /// The trusted node in service with the highest block, even if the guard suspects that the node has lost that block
    /// since.
    pub fn highestNode(self: *Pool) ?*Node {
        var highest: ?*Node = null;
        for (self.nodes()) |*node| {
            if (!node.listed or !self.trust.includes(node.id)) continue;
            if (highest == null or node.history.top().height > highest.?.history.top().height) highest = node;
        }
        return highest;
    }

    /// A trusted node in service that has lost blocks when the pool's chain last went back to a lower height, or later;
    /// null if there is none.
    pub fn rewoundNode(self: *Pool) ?*Node {
        for (self.nodes()) |*node| {
            if (node.listed and self.trust.includes(node.id) and node.history.reorg_at >= self.rewound_at) return node;
        }
        return null;
    }

    /// The greatest height of any trusted node, ignoring blocks that a node is suspected of having lost.
    pub fn greatestHeight(self: *Pool, now: i64) u64 {
        var greatest: u64 = 0;
        for (self.nodes()) |*node| {
            if (self.trust.includes(node.id)) greatest = @max(greatest, node.height(now));
        }
        return greatest;
    }

    /// True if some trusted node has reached `height`. This is cheaper than `greatestHeight`, which visits every node.
    pub fn hasReached(self: *Pool, height: u64, now: i64) bool {
        for (self.nodes()) |*node| if (node.height(now) >= height and self.trust.includes(node.id)) return true;
        return height == 0;
    }

    /// The greatest height that a reachable, trusted node has recently named in a response, even if only in a
    /// transaction receipt that may be preconfirmed.
    pub fn greatestClaimedHeight(self: *Pool, now: i64) u64 {
        var greatest: u64 = 0;
        for (self.nodes()) |*node| {
            if (!node.isReachable(now) or !self.trust.includes(node.id)) continue;
            greatest = @max(greatest, node.claimedHeight(now));
        }
        return greatest;
    }

    /// The greatest height that a trusted, reachable node in service is known to have.
    pub fn greatestReachableHeight(self: *Pool, now: i64) u64 {
        var greatest: u64 = 0;
        for (self.nodes()) |*node| {
            if (!node.listed or !node.isReachable(now) or !self.trust.includes(node.id)) continue;
            greatest = @max(greatest, node.history.highest(self.last_stamp).height);
        }
        return greatest;
    }

    pub fn nodes(self: *Pool) []Node {
        return self.table.all();
    }

    /// True if the chain can have reached `height`. The limit is the pool's height as the daemon last reported it, plus
    /// a margin, plus twice the number of blocks expected since that height changed. So the limit keeps rising while
    /// the daemon is down.
    pub fn isPlausible(self: *const Pool, height: u64, now: i64) bool {
        const elapsed: u64 = @intCast(@max(0, now -| self.height_at));
        const due = self.blocksIn(elapsed +| lead_grace_ms);
        const quorum_height = self.height orelse return true;
        return height <= quorum_height +| min_lead_blocks +| 2 *| due;
    }

    /// The most blocks by which a correct node is ahead of the others, which may have stalled.
    pub fn maxLead(self: *const Pool, now: i64) u64 {
        const elapsed: u64 = @intCast(@max(0, now -| self.height_at));
        return max_lead_blocks +| self.blocksIn(max_lead_ms +| elapsed);
    }

    fn blocksIn(self: *const Pool, ms: u64) u64 {
        return ms / if (self.block_ms > 0) self.block_ms else default_block_ms;
    }

    pub fn find(self: *Pool, server: []const u8) ?*Node {
        return self.table.byName(server);
    }

    /// Return the node with this server name, adding it if it is new; null if it cannot be stored. Adding a node
    /// invalidates pointers to the others.
    pub fn findOrAdd(self: *Pool, id: u64, server: []const u8) ?*Node {
        return self.find(server) orelse self.add(id, server);
    }

    noinline fn add(self: *Pool, id: u64, server: []const u8) ?*Node {
        if (server.len == 0 or server.len > max_name_bytes) return null;
        var new: Node = .{ .id = id, .name_length = server.len };
        @memcpy(new.name_buffer[0..server.len], server);
        const node = self.table.add(&new) orelse return null;
        if (is_fuzzing) assert(self.find(server) == node);
        return node;
    }

    fn forgetReport(self: *Pool, now: i64) void {
        self.height = null;
        self.level = 0;
        self.common = 0;
        self.is_complete = false;
        for (self.nodes()) |*node| node.listed = false;
        self.prune(false, now);
    }

    /// Forget the nodes that are missing from the daemon's latest list. Each is kept for a grace period, because the
    /// guard needs its blocks to estimate what its clients have seen. If the daemon lists only some of the nodes
    /// (`complete` is false), an unlisted node stays as long as its responses keep revealing its height.
    fn prune(self: *Pool, complete: bool, now: i64) void {
        const slots = self.nodes();
        var kept: usize = 0;
        for (slots, 0..) |*node, position| {
            if (!node.listed and !node.outlivesListing(complete, now)) continue;
            if (!node.listed) node.probed = 0;
            if (!node.listed and complete) {
                node.reported = 0;
                node.claimed = .{};
                node.guessed = .{};
                node.preferred = false;
            }
            if (kept != position) slots[kept] = node.*;
            kept += 1;
        }
        self.table.truncate(kept);
        self.updateOldestProbe();
    }
};

threadlocal var locked_state: *shared.State = undefined;

/// Lock the shared memory and return the named pool's state; null if out of memory. Call `unlock` in both cases.
pub fn lock(name: []const u8) ?*Pool {
    locked_state = shared.lock() orelse return null;
    return locked_state.pool(name);
}

pub const unlock = shared.unlock;
pub const isLocked = shared.isLocked;

/// Return what a client has seen of the pool's chain, brought up to date. The pointer is valid until the next call.
/// `key` is a hash of the pool's name and the client's session (`floors.keyOf`). The caller must hold the shared
/// memory's lock.
pub fn client(pool: *Pool, key: u64, now: i64) *floors.Client {
    verify(isLocked());
    const found = locked_state.clients.getOrAdd(key, now);
    found.update(pool, now);
    return found;
}

/// True if the server `id` is a trusted node of the pool `name`. For the id 0, true if all the pool's nodes are
/// trusted.
pub fn isTrusted(name: []const u8, id: u64) bool {
    defer unlock();
    return (lock(name) orelse return false).trust.includes(id);
}

/// Set a pool's trusted nodes from the daemon's list: server ids separated by commas, or `all`.
pub fn setTrust(name: []const u8, text: []const u8) error{Invalid}!void {
    defer unlock();
    const pool = lock(name) orelse return;
    pool.forgetUnrivalled();
    try pool.trust.update(text);
}

/// Record that a server's response names a block. `started` is the start of the request, or null for now. False if the
/// height is implausible, and so ignored.
pub fn report(
    name: []const u8,
    id: []const u8,
    server: []const u8,
    shown: floors.Shown,
    started: ?Stamp,
    now: i64,
) bool {
    defer unlock();
    const pool = lock(name) orelse return false;
    const height = shown.block.height;
    if (!pool.isPlausible(height, now)) {
        if (pool.find(server)) |known| known.no_head_until = now +| unreachable_ms;
        return false;
    }
    const number = std.fmt.parseInt(u64, id, 10) catch return true;
    const node = pool.findOrAdd(number, server) orelse return true;
    const before = node.height(now);
    const request_started = started orelse pool.stamp(now);
    pool.learn(node, shown, request_started, now);
    if (pool.rewound_at > request_started) pools.setHeights(name, pool.usableHeights(now));
    if (shown.evidence == .claim) return true;
    node.claimed.raise(height, now);
    const is_outdated = request_started < node.history.reorg_at and height > node.history.kept_height;
    // A response with a lower height than the one stored for the node does not restart the stored height's expiry
    // timer. So a height that is wrongly high soon expires.
    if (is_outdated or height < node.recent(now)) return true;
    if (height > before) node.changed_at = now;
    node.reported = height;
    node.reported_at = now;
    return true;
}

/// The known height of the node with this server id, and when it last changed, in ms; null if unknown.
pub fn heightOf(name: []const u8, id: u64, now: i64) ?struct { height: u64, since: i64 } {
    defer unlock();
    const pool = lock(name) orelse return null;
    const node = pool.byId(id) orelse return null;
    if (!node.listed and node.height(now) == 0) return null;
    return .{ .height = node.height(now), .since = node.changed_at };
}

/// Update a pool from the daemon's list of its nodes and their heights. `nodegate.haproxy.runtime.node_heights` defines
/// the format.
pub fn update(name: []const u8, text: []const u8, now: i64) error{Invalid}!void {
    defer unlock();
    const pool = lock(name) orelse return;
    if (std.mem.eql(u8, text, no_report)) return pool.forgetReport(now);
    var records = std.mem.splitScalar(u8, text, '|');
    var header = std.mem.splitScalar(u8, records.first(), ',');
    const height, const block_ms, const level, const common, const complete = try numbers(5, &header);
    if (pool.height != height) pool.height_at = now;
    pool.height = height;
    pool.block_ms = block_ms;
    pool.level = level;
    pool.common = common;
    pool.is_complete = complete != 0;
    for (pool.nodes()) |*node| node.listed = false;
    const outcome = listNodes(pool, &records, now);
    pool.prune(complete != 0, now);
    try outcome;
    while (header.next()) |field| {
        const forked = std.mem.cutPrefix(u8, field, "!");
        const id = std.fmt.parseInt(u64, forked orelse field, 10) catch return error.Invalid;
        const node = pool.byId(id) orelse continue;
        if (forked != null) node.is_ejected_fork = true else node.has_backends = true;
    }
}

fn listNodes(pool: *Pool, records: *std.mem.SplitIterator(u8, .scalar), now: i64) error{Invalid}!void {
    while (records.next()) |record| {
        var fields = std.mem.splitScalar(u8, record, ',');
        const id, const probed, const preferred = try numbers(3, &fields);
        const node = pool.findOrAdd(id, fields.rest()) orelse {
            pool.is_complete = false;
            continue;
        };
        // A known node's server id can change: ids are derived from a hash of the name, and a reload of HAProxy may
        // resolve a collision differently.
        node.id = id;
        const before = node.height(now);
        // If the probed height has fallen, the node has lost blocks, so the height from its earlier responses is
        // discarded.
        if (probed < node.probed) node.reported = 0;
        node.probed = if (pool.isPlausible(probed, now)) probed else 0;
        node.preferred = preferred != 0;
        node.listed = true;
        node.listed_at = now;
        node.has_backends = false;
        node.is_ejected_fork = false;
        if (node.height(now) != before) node.changed_at = now;
    }
}

/// Record the heads that the daemon's probes have found on the nodes of the pool `name`.
/// `nodegate.haproxy.runtime.node_heights` defines the format of `text`. Its times are Unix times, to which `offset` is
/// added to get monotonic times.
pub fn updateHeads(name: []const u8, text: []const u8, with_hashes: bool, offset: i64, now: i64) error{Invalid}!void {
    defer unlock();
    const pool = lock(name) orelse return;
    var records = std.mem.splitScalar(u8, text, '|');
    while (records.next()) |record| {
        var fields = std.mem.splitScalar(u8, record, ',');
        const id, const height, const since_epoch = try numbers(3, &fields);
        const started = std.math.cast(i64, since_epoch) orelse return error.Invalid;
        const node = pool.byId(id) orelse continue;
        // A probe is skipped if it was already applied, has an implausible height, or seems to be from the future
        // because the system's clock was set back.
        if (started == node.probe_started or started +| offset > now or !pool.isPlausible(height, now)) continue;
        node.probe_started = started;
        node.probe_stamp = block_history.stampAt(started +| offset);
        // After a change to a policy without block hashes, the guard must stop expecting them from the node. Clients
        // would otherwise wait for ever for a head with a hash.
        if (!with_hashes) node.has_hashes = false;
        const hash = if (with_hashes) block_history.parseHash(fields.rest()) else 0;
        const block: Block = .{ .height = height, .hash = hash };
        pool.learn(node, .{ .block = block, .evidence = .head }, node.probe_stamp, now);
    }
    pool.updateOldestProbe();
    if (pool.rewound_at > 0) pools.setHeights(name, pool.usableHeights(now));
}

/// Record a block that subscribers are about to receive as seen by them.
///
/// - `id`: the server that has supplied the block, or 0.
/// - `is_reorg`: the block replaces blocks that the subscribers have received.
/// - `addresses`: the subscribers' addresses, separated by spaces; null for all clients.
pub fn announce(name: []const u8, id: u64, block: Block, is_reorg: bool, addresses: ?[]const u8, now: i64) void {
    defer unlock();
    const pool = lock(name) orelse return;
    if (!pool.isPlausible(block.height, now)) return;
    if (id == 0 and pool.branches.isNewRival(block)) {
        // This block comes from a quorum read rather than from one node, and competes with a known block. It is the
        // first sign of a reorg, so the fork is recorded here.
        pool.branches.add(block, 0);
        pool.forked_until = now +| fork_ms;
    }
    const floor: floors.Floor = .{ .block = block, .node = id, .at = pool.stamp(now) };
    var each = std.mem.tokenizeScalar(u8, addresses orelse "", ' ');
    while (each.next()) |address| {
        const subscriber = client(pool, floors.keyOf(name, address), now);
        subscriber.recordAnnounced(pool, floor, is_reorg);
    }
    if (addresses != null) return;
    if (!is_reorg and block.height < pool.announced.block.height and now < pool.announced_until) return;
    pool.announced_until = now +| report_ttl_ms;
    if (std.meta.eql(block, pool.announced.block)) return;
    if (is_reorg) pool.announced_reorg_at = floor.at;
    pool.announced = floor;
}

/// True if `block`, which the relay got from server `id` and is sending to subscribers, may have been reorged out
/// since. The caller must then not record it as the node's block, which would look like a reorg back to it.
pub fn isOutdated(name: []const u8, id: u64, block: Block, is_reorg: bool) bool {
    defer unlock();
    const pool = lock(name) orelse return false;
    if (pool.branches.isOrphan(block)) return true;
    const node = pool.byId(id) orelse return false;
    return !is_reorg and node.history.blockAt(block.height).conflictsWith(block);
}

/// Record a reorg on the server `id`: the node has replaced its blocks from the height of `block` on.
pub fn reportReorg(name: []const u8, id: u64, block: Block, now: i64) void {
    defer unlock();
    const pool = lock(name) orelse return;
    const node = pool.byId(id) orelse {
        pool.fence = pool.stamp(now);
        pool.forked_until = now +| fork_ms;
        return;
    };
    if (!hasSeenReorg(pool, node, block, now)) pool.learnReorg(node, block, now);
    pools.setHeights(name, pool.usableHeights(now));
}

/// True if the guard already knows from responses about the reorg to `block` that the relay now reports. The relay can
/// be seconds late, because it first confirms that the chain has gone back. Applying the reorg again would discard the
/// blocks that the node has gained since.
fn hasSeenReorg(pool: *const Pool, node: *const Node, block: Block, now: i64) bool {
    if (block.hash == 0 or node.history.reorg_at == 0) return false;
    if (node.history.contained(block, pool.last_stamp)) return true;
    const has_followed = pool.hasRecentRewind(now) and node.history.reorg_at >= pool.rewound_at;
    return has_followed and node.history.top().height > block.height and !pool.branches.isNewRival(block);
}

fn numbers(comptime count: usize, fields: *std.mem.SplitIterator(u8, .scalar)) error{Invalid}![count]u64 {
    var found: [count]u64 = undefined;
    for (&found) |*number| number.* = std.fmt.parseInt(u64, fields.next() orelse "", 10) catch return error.Invalid;
    return found;
}
