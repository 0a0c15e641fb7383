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
/// How long a height from a response counts. The node may have restarted since, or the response may have been wrong.
const report_ttl_ms = 10_000;
/// A plausible height leads the pool's by at most `min_lead_blocks`, plus twice the blocks that are due in
/// `lead_grace_ms` and the time since the pool's height last changed. So the limit keeps rising without the daemon.
const min_lead_blocks = 16;
const lead_grace_ms = 30_000;
const default_block_ms = 100;
/// Two epochs of a beacon chain, after which no reorg is expected.
pub const reorg_blocks = 64;
/// How long nodes may be on different branches after the last sign of a reorg.
const fork_ms = 15_000;
/// How long a node that has not responded to the gateway's own call is not asked again.
pub const unreachable_ms = 2000;
/// How long a node with backends must stay below a block that it has shown, until that counts as a rewind.
const backend_lag_ms = 5000;
/// How long a lagging backend is remembered, and how long clients avoid a node whose backends have lagged twice.
const lag_memory_ms = 600_000;
/// Instead of the daemon's report: the pool has grown too large for any more.
const no_report = "none";

/// The highest block that a node's responses have named. It may be preconfirmed, or on a branch that the node has left.
/// Only the node's head lowers it: the blocks above a reorg that is noticed late may be those of the new branch.
const Claim = struct {
    height: u64 = 0,
    at: i64 = 0,

    fn current(self: Claim, now: i64) u64 {
        return if (now -| self.at > report_ttl_ms) 0 else self.height;
    }

    /// A lower height does not renew a higher one, so a wrong one expires.
    fn raise(self: *Claim, height: u64, now: i64) void {
        if (height < self.current(now)) return;
        self.height = height;
        self.at = now;
    }

    /// The node had nothing above `height` for a request that `started` then. A later claim stays.
    fn limit(self: *Claim, height: u64, started: Stamp) void {
        if (block_history.stampAt(self.at +| 1) <= started) self.height = @min(self.height, height);
    }
};

/// A node by its server id and server name in HAProxy. Only a `preferred` one gets requests that any node could serve.
pub const Node = struct {
    id: u64,
    name_buffer: [max_name_bytes]u8 = undefined,
    name_length: usize = 0,
    preferred: bool = true,
    /// Several nodes may respond at its address, so a later response may be older.
    has_backends: bool = false,
    /// It is out of service, because the daemon has proved that it is on a fork.
    is_ejected_fork: bool = false,
    /// Until then, it counts that one of its backends has lacked a block which another had shown.
    lag_known_until: i64 = 0,
    /// Until then, its clients prefer a node without backends. See `leaveBackends` in `monotonic.zig`.
    avoided_until: i64 = 0,
    /// Until then, it is not asked for its head again only so that a client can leave it.
    next_ask_at: i64 = 0,
    listed: bool = false,
    listed_at: i64 = 0,
    probed: u64 = 0,
    reported: u64 = 0,
    reported_at: i64 = 0,
    changed_at: i64 = 0,
    claimed: Claim = .{},
    /// From numbers without a hash, such as any in a batch's response. A client can choose those, so they attract
    /// no requests. They cause retries, and bound the node's open reads if it dies.
    guessed: Claim = .{},
    /// The last block that a receipt or the like has named, until the node proves a block of that height.
    unproven: Block = .{},
    /// When it last named a recent block that could not be compared with another of its height; 0 if never.
    uncompared_at: Stamp = 0,
    /// The hash of the last tip of another gateway that has set `uncompared_at`.
    uncompared_tip: u32 = 0,
    history: block_history.History = .{},
    /// Its blocks have been seen with their hashes.
    has_hashes: bool = false,
    /// When the last probe started: in ms since the epoch, which identifies it, and as a stamp.
    probe_started: i64 = 0,
    probe_stamp: Stamp = 0,
    unreachable_until: i64 = 0,
    /// `unreachable_ms` after it was last asked for its head in vain. A node may serve clients and yet report none.
    no_head_until: i64 = 0,

    pub fn name(self: *const Node) []const u8 {
        return self.name_buffer[0..self.name_length];
    }

    /// The height from a recent response; 0 without one.
    pub fn recent(self: *const Node, now: i64) u64 {
        if (now -| self.reported_at > report_ttl_ms) return 0;
        return @min(self.reported, self.history.ceiling);
    }

    /// The height from the last probe. The daemon repeats that even if the node has gone back since.
    pub fn probedHeight(self: *const Node) u64 {
        const limited = @min(self.probed, self.history.ceiling);
        return if (self.probe_stamp < self.history.reorg_at) @min(limited, self.history.kept_height) else limited;
    }

    pub fn height(self: *const Node, now: i64) u64 {
        return @max(self.probedHeight(), self.recent(now));
    }

    /// The newest block that a recent response has named, which a client may have seen.
    pub fn shownHeight(self: *const Node, now: i64) u64 {
        return @max(self.claimed.current(now), self.guessed.current(now), @min(self.reported, self.height(now)));
    }

    /// Like `shownHeight`, without what is guessed or doubted.
    pub fn claimedHeight(self: *const Node, now: i64) u64 {
        return @min(self.claimed.current(now), self.history.ceiling);
    }

    /// Like `height`, with the blocks that the node has only claimed.
    pub fn mayHave(self: *const Node, now: i64) u64 {
        return @max(self.height(now), self.shownHeight(now));
    }

    /// True if a response may have shown a reorg that only the node's next head will reveal.
    pub fn mayHaveShownReorg(self: *const Node) bool {
        return self.uncompared_at != 0 and self.history.headAfter(self.uncompared_at, self.has_hashes) == null;
    }

    /// `Pool.learn` for a third party, whose blocks and reorgs say nothing about the other nodes.
    fn learnUnconfirmed(self: *Node, shown: floors.Shown, started: Stamp, ended: Stamp) void {
        if (self.history.hasRivalSince(shown.block, started)) return;
        const has_dropped_blocks = self.history.add(shown.block, shown.evidence == .head, started, ended);
        if (has_dropped_blocks) self.reported = @min(self.reported, shown.block.height);
    }

    /// True if the node is not known to have changed its head since `read`, which has `shown` that block, if any.
    pub fn isUnchangedSince(self: *const Node, read: floors.Read, shown: ?floors.Shown, now: i64) bool {
        const named = if (shown) |each| each.block.height else 0;
        const had = @max(named, self.history.highest(read.started).height);
        return read.started >= self.history.reorg_at and self.mayHave(now) <= had;
    }

    /// One lag may be an accident, so only a second one makes clients avoid the node.
    fn recordLag(self: *Node, now: i64) void {
        if (now < self.lag_known_until and now >= self.avoided_until) self.avoided_until = now +| lag_memory_ms;
        self.lag_known_until = now +| lag_memory_ms;
    }

    /// For how long its clients have avoided it.
    pub fn avoidedFor(self: *const Node, now: i64) i64 {
        return now -| (self.avoided_until -| lag_memory_ms);
    }

    pub fn isReachable(self: *const Node, now: i64) bool {
        return now >= self.unreachable_until;
    }

    /// True if it has just been asked for its head in vain, after `at`. An earlier failure does not count: the node has
    /// responded since, perhaps from a new block.
    pub fn hasFailedHeadCallSince(self: *const Node, at: Stamp, now: i64) bool {
        const asked_at = self.no_head_until -| unreachable_ms;
        return now < self.no_head_until and at < block_history.stampAt(asked_at +| 1);
    }

    /// Whether to keep a node that the daemon does not list. If its list is not `complete`, the node may just be
    /// missing from it.
    fn outlivesListing(self: *const Node, complete: bool, now: i64) bool {
        if (complete) return now -| self.listed_at < report_ttl_ms;
        return self.recent(now) > 0;
    }
};

pub const Pool = struct {
    /// The quorum height; null until the daemon has reported it.
    height: ?u64 = null,
    height_at: i64 = 0,
    block_ms: u64 = 0,
    /// The newest block that all preferred nodes have, and the newest that all nodes have, backups included.
    level: u64 = 0,
    common: u64 = 0,
    table: NodeTable = .{},
    /// The earliest `probe_stamp` of the listed nodes.
    oldest_probe: Stamp = std.math.maxInt(Stamp),
    /// The daemon has listed all nodes.
    is_complete: bool = false,
    /// The daemon's last report. `pools.zig` has a copy that needs no lock.
    heights: Heights = .{},
    log_checks: log_index.Checks = .{},
    trust: Trust = .{},
    branches: Branches = .{},
    /// When a node was last found to have dropped blocks, and when to have gone back to the lower height `rewound_to`.
    reorg_at: Stamp = 0,
    rewound_at: Stamp = 0,
    rewound_to: u64 = 0,
    /// When a node's backend was last found to lag; 0 if never.
    lagged_at: Stamp = 0,
    last_stamp: Stamp = 0,
    /// Cached responses to requests that started earlier are invalid, unless they are final.
    fence: Stamp = 0,
    forked_until: i64 = 0,
    /// The last block that was announced to all clients, and when an announcement last followed a reorg.
    announced: floors.Floor = .{},
    announced_reorg_at: Stamp = 0,
    /// The relay repeats an announcement for as long as it has subscribers.
    announced_until: i64 = 0,
    /// When a request last had nodes asked for its floor.
    asked_at: i64 = 0,
    tip: Tip = .{},
    /// What the other gateways have.
    published_tip: Tip = .{},

    /// The present time, later than all stamps so far.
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

    /// True if a response that names this head cannot reveal any more. During a fork, a number alone is ambiguous.
    pub fn identifies(self: *const Pool, head: ?Block, now: i64) bool {
        const block = head orelse return false;
        return block.hash != 0 or !self.isForked(now);
    }

    pub fn hasRecentRewind(self: *const Pool, now: i64) bool {
        return self.rewound_at > block_history.stampAt(now -| fork_ms);
    }

    /// True if `level` and `common` may be too high, because the probes have yet to see a rewind.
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

    /// `heights`, but until the daemon has noticed a rewind, no block near it counts as final.
    /// That keeps the 64 blocks below the new head, and later ones, out of the persistent cache for at least 15 s.
    pub fn usableHeights(self: *Pool, now: i64) Heights {
        var usable = self.heights;
        if (!self.hasRecentRewind(now) and !self.hasUnprobedRewind()) return usable;
        const stable = std.math.lossyCast(i64, self.rewound_to -| reorg_blocks);
        usable.final = @min(usable.final, stable);
        usable.cacheable = @min(usable.cacheable, stable);
        return usable;
    }

    /// True if the node is known to have gone through the pool's last reorg by `at`, or there was none.
    pub fn isOnNewestBranch(self: *const Pool, node: *const Node, at: Stamp) bool {
        const fork = self.branches.winnerAt(self.branches.fork_height);
        if (fork.hash == 0) return true;
        if (self.branches.isDecided(fork.height) and node.history.contained(fork, at)) return true;
        const highest = node.history.highest(at);
        return highest.height > fork.height and !self.branches.isOrphan(highest);
    }

    /// Like `isOnNewestBranch`, but also true for a node with any block of a fork that is not decided yet.
    pub fn mayBeOnNewestBranch(self: *const Pool, node: *const Node, at: Stamp) bool {
        const height = self.branches.fork_height;
        if (!self.branches.isDecided(height) and node.history.highest(at).height == height) return true;
        return self.isOnNewestBranch(node, at);
    }

    /// True if `node` is as high as `other`, on a branch that may have won a recent fork, and `other` is not known to
    /// have been on that branch at `at`.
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

    /// Record what a response of `node` proves, whose request `started` then.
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
        verify(ended > node.history.reorg_at); // stamps increase, so `rewound_at == ended` below means this response
        if (!self.trust.includes(node.id)) return node.learnUnconfirmed(shown, started, ended);
        if (node.history.hasRivalSince(block, started)) return self.learnUnordered(node, block, ended, now);
        if (node.has_backends and shown.evidence == .head and self.isLaggingHead(node, block, started, now)) {
            node.no_head_until = now +| unreachable_ms; // it does not bound what other backends have shown
            return self.learnLag(node, block.height, now);
        }
        const is_new = block.hash != 0 and !node.history.contained(block, ended);
        const was_doubted = node.history.isDoubted() and !self.isLagging(node);
        const is_after_reorgs = started >= @max(self.rewound_at, node.history.reorg_at);
        if (is_after_reorgs) self.branches.add(block, node.history.blockAt(block.height).hash);
        const has_dropped_blocks = node.history.add(block, shown.evidence == .head, started, ended);
        if (has_dropped_blocks) self.afterReorg(node, block.height, ended, now);
        if (shown.evidence == .head) {
            // A node may serve one preconfirmed block above its head, but a reorg drops that as well.
            const highest = block.height +| @intFromBool(!has_dropped_blocks);
            node.claimed.limit(highest, started);
            node.guessed.limit(highest, started);
            // The tip may be a block that was found by its hash after a rewind. It would hide all lower ones.
            if (self.tip.node == node.id and node.mayHave(now) < self.tip.height) self.tip = .at(node.id, block);
        }
        // If the node was doubted, it has only followed another.
        if (node.history.rewound_at == ended and !was_doubted) {
            self.branches.rewind(block.height);
            self.doubtOthers(node, block, ended);
        }
        if (is_new and self.hasRival(block)) self.forked_until = now +| fork_ms;
    }

    /// True if a trusted node has another block of this height. Each node shows each block, so a large pool remembers
    /// that there is none. Whatever gives a trusted node a block must call this, or else `forgetUnrivalled`.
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

    /// True if `head` is below a block that `node` has shown, and nothing else indicates a reorg or a rewind.
    fn isLaggingHead(self: *const Pool, node: *const Node, head: Block, started: Stamp, now: i64) bool {
        const history = &node.history;
        if (!history.wasAbove(head.height, started)) return false;
        const is_rival = history.blockAt(head.height).conflictsWith(head) or self.branches.isNewRival(head);
        if (is_rival and !self.branches.hasLost(head)) return false;
        if (!history.isDoubted() or history.ceiling >= history.top().height) return true;
        return self.isLagging(node) and history.doubted_at > block_history.stampAt(now -| backend_lag_ms);
    }

    /// A backend of `node` has no block above `height`. Only the first of a series counts: under load, no request
    /// would otherwise be recent enough to end the doubt.
    pub fn learnLag(self: *Pool, node: *Node, height: u64, now: i64) void {
        if (height >= node.history.ceiling) return;
        self.lagged_at = self.stamp(now);
        // A node that has not shown a higher block may be behind as a whole.
        if (node.history.top().height > height) node.recordLag(now);
        node.history.doubtAbove(height, self.lagged_at);
    }

    /// True if the node is doubted because of its own backend, and not because another node has gone back.
    pub fn isLagging(self: *const Pool, node: *const Node) bool {
        return node.history.isDoubted() and node.history.doubted_at > self.rewound_at;
    }

    /// `node` has shown `block` and a rival to requests that overlapped, such as a slow probe. Either may be the newer.
    fn learnUnordered(self: *Pool, node: *Node, block: Block, at: Stamp, now: i64) void {
        if (self.branches.isNewRival(block)) node.claimed.raise(block.height +| 1, now);
        self.branches.add(block, 0);
        self.fence = at;
        self.forked_until = now +| fork_ms;
    }

    fn learnClaim(self: *Pool, node: *Node, block: Block, started: Stamp, now: i64) void {
        if (block.hash == 0 or !self.trust.includes(node.id)) return node.guessed.raise(block.height, now);
        self.recordIfUncompared(node, block, now);
        // A block of a height that the node has already had is not preconfirmed, so it reveals a reorg.
        const has_had_height = block.height <= node.history.highest(started).height;
        const is_reorg = has_had_height and !node.history.hasRivalSince(block, started);
        if (is_reorg and self.branches.isNewRival(block)) return self.learnReorg(node, block, now);
        // Nodes that have the other block of this height may be behind, too.
        const claimed = block.height +| @intFromBool(self.branches.isNewRival(block));
        if (claimed < @max(node.height(now), node.claimed.current(now)) or self.branches.isOrphan(block)) return;
        node.claimed.raise(claimed, now);
        node.unproven = block;
    }

    /// `node` has named `block`. The pool may have passed that height between two probes, or without a block. Then
    /// it is unknown whether this one is from a new branch.
    pub fn recordIfUncompared(self: *Pool, node: *Node, block: Block, now: i64) void {
        if (block.hash == 0 or block.height +| reorg_blocks <= node.height(now)) return;
        if (self.branches.winnerAt(block.height).hash != 0 or !self.hasReached(block.height, now)) return;
        node.uncompared_at = self.stamp(now);
    }

    /// Record another gateway's tip as if its nodes had named those blocks here.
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

    /// The node with this id, if it is trusted and may have that height.
    fn claimant(self: *Pool, id: u64, height: u64, now: i64) ?*Node {
        return if (self.trust.includes(id) and self.isPlausible(height, now)) self.byId(id) else null;
    }

    /// `node` has replaced its blocks from the height of `block` on. Its head is unknown.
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

    /// `node` has dropped the blocks above `height`, and perhaps replaced that one.
    fn afterReorg(self: *Pool, node: *Node, height: u64, at: Stamp, now: i64) void {
        verify(at >= self.fence); // a fence that moved back would make invalid cache entries valid again
        verify(at == node.history.reorg_at);
        self.fence = at;
        self.reorg_at = at;
        self.forked_until = now +| fork_ms;
        node.reported = @min(node.reported, height);
    }

    /// `node` has gone back to `block`. The other nodes probably have as well.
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

    /// The listed, trusted nodes that were last seen with this block.
    pub fn countHolders(self: *Pool, block: Block) usize {
        var count: usize = 0;
        for (self.nodes()) |*node| {
            if (!node.listed or !self.trust.includes(node.id)) continue;
            count += @intFromBool(node.history.contained(block, self.last_stamp));
        }
        return count;
    }

    /// The listed, trusted node with the highest block, even if that is doubted.
    pub fn highestNode(self: *Pool) ?*Node {
        var highest: ?*Node = null;
        for (self.nodes()) |*node| {
            if (!node.listed or !self.trust.includes(node.id)) continue;
            if (highest == null or node.history.top().height > highest.?.history.top().height) highest = node;
        }
        return highest;
    }

    /// A listed, trusted node that has dropped blocks at `rewound_at` or since.
    pub fn rewoundNode(self: *Pool) ?*Node {
        for (self.nodes()) |*node| {
            if (node.listed and self.trust.includes(node.id) and node.history.reorg_at >= self.rewound_at) return node;
        }
        return null;
    }

    /// Of the trusted nodes, without the blocks that are doubted.
    pub fn greatestHeight(self: *Pool, now: i64) u64 {
        var greatest: u64 = 0;
        for (self.nodes()) |*node| {
            if (self.trust.includes(node.id)) greatest = @max(greatest, node.height(now));
        }
        return greatest;
    }

    /// True if `height` is at most `greatestHeight`. It mostly needs to look at only a few nodes.
    pub fn hasReached(self: *Pool, height: u64, now: i64) bool {
        for (self.nodes()) |*node| if (node.height(now) >= height and self.trust.includes(node.id)) return true;
        return height == 0;
    }

    /// Of the trusted nodes that can take requests.
    pub fn greatestClaimedHeight(self: *Pool, now: i64) u64 {
        var greatest: u64 = 0;
        for (self.nodes()) |*node| {
            if (!node.isReachable(now) or !self.trust.includes(node.id)) continue;
            greatest = @max(greatest, node.claimedHeight(now));
        }
        return greatest;
    }

    /// The highest block that a trusted node which can take requests has proved.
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

    pub fn isPlausible(self: *const Pool, height: u64, now: i64) bool {
        const elapsed: u64 = @intCast(@max(0, now -| self.height_at));
        const block_ms = if (self.block_ms > 0) self.block_ms else default_block_ms;
        const due = (elapsed +| lead_grace_ms) / block_ms;
        const quorum_height = self.height orelse return true;
        return height <= quorum_height +| min_lead_blocks +| 2 *| due;
    }

    pub fn find(self: *Pool, server: []const u8) ?*Node {
        return self.table.byName(server);
    }

    /// Invalidates pointers to other nodes.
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

    /// Forget the nodes that the daemon does not list. If its list is not `complete`, only once their reports expire. A
    /// node that has just left service gets no requests, but its history still bounds what its clients have seen.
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

/// Lock the shared state and return a pool's; null if out of memory. Call `unlock` in both cases.
pub fn lock(name: []const u8) ?*Pool {
    locked_state = shared.lock() orelse return null;
    return locked_state.pool(name);
}

pub const unlock = shared.unlock;
pub const isLocked = shared.isLocked;

/// What the client with this key (`floors.keyOf`) has seen of the locked `pool`. Valid until the next call.
pub fn client(pool: *Pool, key: u64, now: i64) *floors.Client {
    verify(isLocked());
    const found = locked_state.clients.getOrAdd(key, now);
    found.update(pool, now);
    return found;
}

/// Whether the server with this id is trusted. With the id 0, whether all are.
pub fn isTrusted(name: []const u8, id: u64) bool {
    defer unlock();
    return (lock(name) orelse return false).trust.includes(id);
}

/// See `Trust.update`.
pub fn setTrust(name: []const u8, text: []const u8) error{Invalid}!void {
    defer unlock();
    const pool = lock(name) orelse return;
    pool.forgetUnrivalled();
    try pool.trust.update(text);
}

/// Record that a response of this server names a block. Its request `started` then, or else just now. False if the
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
    // As for a claim, a lower height does not renew a higher one.
    if (is_outdated or height < node.recent(now)) return true;
    if (height > before) node.changed_at = now;
    node.reported = height;
    node.reported_at = now;
    return true;
}

/// The newest known block of the node with this server id, and since when it is known.
pub fn heightOf(name: []const u8, id: u64, now: i64) ?struct { height: u64, since: i64 } {
    defer unlock();
    const pool = lock(name) orelse return null;
    const node = pool.byId(id) orelse return null;
    if (!node.listed and node.height(now) == 0) return null;
    return .{ .height = node.height(now), .since = node.changed_at };
}

/// Apply the daemon's report, in the format of `nodegate.haproxy.runtime.node_heights`.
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
        node.id = id; // a reload may renumber servers whose names have the same hash
        const before = node.height(now);
        if (probed < node.probed) node.reported = 0; // the node has gone back
        node.probed = if (pool.isPlausible(probed, now)) probed else 0;
        node.preferred = preferred != 0;
        node.listed = true;
        node.listed_at = now;
        node.has_backends = false;
        node.is_ejected_fork = false;
        if (node.height(now) != before) node.changed_at = now;
    }
}

/// Apply the heads that the daemon's probes have found, in the format of `nodegate.haproxy.runtime.node_heights`.
/// Adding `offset` to a time since the epoch gives the monotonic time.
pub fn updateHeads(name: []const u8, text: []const u8, with_hashes: bool, offset: i64, now: i64) error{Invalid}!void {
    defer unlock();
    const pool = lock(name) orelse return;
    var records = std.mem.splitScalar(u8, text, '|');
    while (records.next()) |record| {
        var fields = std.mem.splitScalar(u8, record, ',');
        const id, const height, const since_epoch = try numbers(3, &fields);
        const started = std.math.cast(i64, since_epoch) orelse return error.Invalid;
        const node = pool.byId(id) orelse continue;
        // A probe from the future means that the system's clock has been set back.
        if (started == node.probe_started or started +| offset > now or !pool.isPlausible(height, now)) continue;
        node.probe_started = started;
        node.probe_stamp = block_history.stampAt(started +| offset);
        // The previous policy may have had hashes. Open reads would wait for one for ever.
        if (!with_hashes) node.has_hashes = false;
        const hash = if (with_hashes) block_history.parseHash(fields.rest()) else 0;
        const block: Block = .{ .height = height, .hash = hash };
        pool.learn(node, .{ .block = block, .evidence = .head }, node.probe_stamp, now);
    }
    pool.updateOldestProbe();
    if (pool.rewound_at > 0) pools.setHeights(name, pool.usableHeights(now));
}

/// Subscribers are about to receive `block` from the server with this id. `addresses` are theirs, separated by spaces;
/// null stands for all clients. `is_reorg`: it replaces blocks that they have received.
pub fn announce(name: []const u8, id: u64, block: Block, is_reorg: bool, addresses: ?[]const u8, now: i64) void {
    defer unlock();
    const pool = lock(name) orelse return;
    if (!pool.isPlausible(block.height, now)) return;
    if (id == 0 and pool.branches.isNewRival(block)) { // a quorum has seen a reorg first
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

/// True if the server with this id may have replaced `block` since the relay got it there. The block's announcement
/// must then not be taken for a reorg back to it.
pub fn isOutdated(name: []const u8, id: u64, block: Block, is_reorg: bool) bool {
    defer unlock();
    const pool = lock(name) orelse return false;
    if (pool.branches.isOrphan(block)) return true;
    const node = pool.byId(id) orelse return false;
    return !is_reorg and node.history.blockAt(block.height).conflictsWith(block);
}

/// The server with this id has replaced its blocks from `block` on.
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

/// True if responses have already shown the reorg to `block`. The relay is seconds late with a rewind, which it
/// confirms first. The node's blocks above `block` are then new ones, and must not be forgotten.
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
