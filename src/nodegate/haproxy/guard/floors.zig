//! Monotonic reads: what each client has seen of the chain, and whose responses it may therefore get.
//!
//! The invariant: a client has seen nothing newer than its *floor* (a block) and its *open reads* (responses that did
//! not name their block, each bounded by the next head that is observed at its node). A response, cached or not, reaches
//! it only if, for each of these, its request started later at the same node, or at a node known to have that block.
//!
//! Everything here needs the lock of `node_heights.zig`. See docs/decisions/monotonic-reads.md.

const std = @import("std");
const history = @import("block_history.zig");
const Pool = @import("node_heights.zig").Pool;
const Block = history.Block;
const Stamp = history.Stamp;

/// One request to the node with this server id.
pub const Read = struct { node: u64 = 0, started: Stamp = 0, ended: Stamp = 0 };

/// A block that a response names.
pub const Shown = struct { block: Block, evidence: history.Evidence };

/// The newest block that a client has seen, and when which `node` (0 if none) has last shown it.
pub const Floor = struct {
    block: Block = .{},
    node: u64 = 0,
    at: Stamp = 0,

    /// Move up to `other`. Also move down to it if that `replaces` the floor: after a reorg, clients follow their node.
    pub fn advance(self: *Floor, other: Floor, replaces: bool) void {
        if (!replaces and other.block.height < self.block.height) return;
        if (!replaces and other.block.height == self.block.height) {
            if (other.at < self.at and self.block.hash != 0) return;
            if (other.node == 0 and !other.block.conflictsWith(self.block)) return;
            if (other.block.hash == 0 and self.block.hash != 0 and other.node != self.node) return;
        }
        const hash = if (other.block.hash == 0 and other.block.height == self.block.height) self.block.hash else other.block.hash;
        self.* = .{ .block = .{ .height = other.block.height, .hash = hash }, .node = other.node, .at = other.at };
    }

    /// True if the node with this id has dropped blocks of the floor's height since the floor was shown.
    pub fn isDroppedBy(self: Floor, pool: *Pool, id: u64) bool {
        const node = pool.byId(id) orelse return false;
        return node.history.hasDropped(self.block.height, self.at);
    }

    /// Advance to `head`, which `read`'s node had at `observed_at` and which bounds what `read` has shown.
    fn advanceToHead(self: *Floor, pool: *Pool, read: Read, head: Block, observed_at: Stamp) void {
        const replaces = observed_at > self.at and (read.node == self.node or self.isDroppedBy(pool, read.node));
        self.advance(.{ .block = head, .node = read.node, .at = read.ended }, replaces);
    }

    /// Advance over an open read. False if its node has yet to be asked for its head. If that is impossible, the best
    /// guess is the highest block of any node: the lost node may have had it since its last known one.
    pub fn close(self: *Floor, pool: *Pool, read: Read, now: i64) bool {
        const node = pool.byId(read.node) orelse return pool.height != null;
        if (node.history.headAfter(read.ended, pool.has_hashes)) |head| {
            self.advanceToHead(pool, read, head.block, head.at);
            return true;
        }
        if (now >= node.no_head_until) return false;
        self.advance(.{ .block = node.history.highest(read.ended), .node = read.node, .at = read.ended }, false);
        const at = pool.stamp(now);
        for (pool.nodes()) |*other| {
            const block = other.history.highest(at);
            if (other.listed and block.height > self.block.height) self.* = .{ .block = block, .node = other.id, .at = at };
        }
        return true;
    }

    /// True if the response to `read` is not older than the floor. `head` is the node's head, if the response names it.
    pub fn allows(self: Floor, pool: *Pool, read: Read, head: ?Block, now: i64) bool {
        if (self.block.height == 0) return true;
        if (read.node == self.node and read.started > self.at) return true;
        const needs_hash = self.needsHash(pool, now);
        if (head) |block| if (std.meta.eql(block, self.block) or (!needs_hash and block.isAtLeast(self.block))) return true;
        const node = pool.byId(read.node) orelse return false;
        if (node.history.contained(self.block, read.started)) return true;
        if (needs_hash) return false;
        const known = node.history.highest(read.started);
        if (known.height != self.block.height) return known.height > self.block.height;
        // The floor's own node may have replaced a block that was only known by its number.
        return self.block.hash == 0 or read.node != self.node;
    }

    /// While nodes are on different branches, a height proves nothing. But if the floor's node is gone, and its block is not
    /// known to be the result of a reorg, no node may ever have that hash.
    pub fn needsHash(self: Floor, pool: *Pool, now: i64) bool {
        if (self.block.hash == 0 or !pool.isForked(now)) return false;
        const source = pool.byId(self.node) orelse return self.node == 0;
        return (source.listed and source.isReachable(now)) or (source.history.reorg_at > 0 and source.history.reorg_at >= pool.fence);
    }
};

const max_open_reads = 3;

pub const Client = struct {
    floor: Floor = .{},
    /// At most one per node, the latest. Unused slots have node 0.
    open: [max_open_reads]Read = @splat(.{}),
    /// The node that load balancing last chose for the client; 0 if unknown.
    home: u64 = 0,
    /// The same for the lanes that may lack some nodes: those for old data and for features.
    partial_lane_home: u64 = 0,
    /// Until then, in ms, only `home` may have the effects of the client's last write.
    writing_until: i64 = 0,
    /// The last announcement to all clients that the floor includes.
    announced_at: Stamp = 0,

    /// Bring the floor up to date with the pool's announcements and its nodes' heads.
    pub fn update(self: *Client, pool: *Pool, now: i64) void {
        if (self.announced_at != pool.announced.at and now < pool.announced_until) {
            self.announced_at = pool.announced.at;
            self.floor.advance(pool.announced, pool.announced_reorg_at > self.floor.at);
        }
        for (&self.open) |*read| {
            if (read.node != 0 and self.floor.close(pool, read.*, now)) read.* = .{};
        }
    }

    /// True if the client may get the response to `read`, which may be an earlier one from the cache.
    pub fn allows(self: *const Client, pool: *Pool, read: Read, head: ?Block, now: i64) bool {
        for (self.open) |open| {
            if (open.node == 0) continue;
            if (open.node != read.node or (read.started < open.ended and read.started != open.started)) return false;
        }
        return self.floor.allows(pool, read, head, now);
    }

    /// Record that the client gets the response to `read`. It `may_be_newer` than the block that it names, if any.
    pub fn record(self: *Client, pool: *Pool, read: Read, shown: ?Shown, may_be_newer: bool) void {
        if (shown) |named| {
            if (named.evidence == .head) {
                self.floor.advanceToHead(pool, read, named.block, read.started);
            } else {
                self.floor.advance(.{ .block = named.block, .node = read.node, .at = read.ended }, false);
            }
        }
        if (may_be_newer and read.node != 0) self.addOpenRead(pool, read);
    }

    fn addOpenRead(self: *Client, pool: *Pool, read: Read) void {
        var oldest = &self.open[0];
        for (&self.open) |*open| {
            if (open.node == read.node) {
                // Of two overlapping reads, either may be the newer, so the client must not get either again.
                const overlaps = open.started != read.started and open.ended > read.started;
                open.* = .{ .node = read.node, .started = if (overlaps) 0 else read.started, .ended = @max(open.ended, read.ended) };
                return;
            }
            if (open.ended < oldest.ended) oldest = open;
        }
        if (pool.byId(oldest.node)) |node| self.floor.advance(.{ .block = node.history.highest(oldest.ended), .node = node.id, .at = oldest.ended }, false);
        oldest.* = read;
    }
};

/// Per generation. A client is forgotten once between this and twice this many others have made a request.
const max_clients = 100_000;

/// The clients of all pools, by `keyOf`.
pub const Clients = struct {
    current: Map = .empty,
    previous: Map = .empty,

    const Map = std.HashMapUnmanaged(u64, Client, IdentityHash, std.hash_map.default_max_load_percentage);
    const IdentityHash = struct {
        pub fn hash(_: IdentityHash, key: u64) u64 {
            return key;
        }

        pub fn eql(_: IdentityHash, one: u64, other: u64) bool {
            return one == other;
        }
    };

    /// Valid until the next call. Null if out of memory.
    pub fn get(self: *Clients, allocator: std.mem.Allocator, key: u64) ?*Client {
        if (self.current.getPtr(key)) |client| return client;
        const client = self.previous.get(key) orelse Client{};
        if (self.current.count() >= max_clients) {
            std.mem.swap(Map, &self.current, &self.previous);
            self.current.clearRetainingCapacity();
        }
        const entry = self.current.getOrPutValue(allocator, key, client) catch return null;
        return entry.value_ptr;
    }
};

pub fn keyOf(pool: []const u8, address: []const u8) u64 {
    return std.hash.Wyhash.hash(std.hash.Wyhash.hash(0, pool), address);
}
