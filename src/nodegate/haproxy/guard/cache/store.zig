//! The cache store: LRU entries per policy, and the per-pool state that decides whether an entry is still valid.
//!
//! All threads share one store under the mutex in `lookup.zig`. Times are in ms.

const std = @import("std");
const Coalescer = @import("coalescing.zig").Coalescer;
const Blob = @import("blob.zig").Blob;
const Deliveries = @import("delivery.zig").Deliveries;
const Epoch = @import("epochs.zig").Epoch;
const Envelope = @import("responses.zig").Envelope;
const floors = @import("../chain/floors.zig");
const block_history = @import("../chain/block_history.zig");
const node_heights = @import("../chain/node_heights.zig");
const assert = @import("../assertions.zig").assert;
const is_fuzzing = @import("../assertions.zig").is_fuzzing;
const verify = @import("../assertions.zig").verify;

const max_shapes = 10_000;
const sweep_interval_ms = 1000;
/// The value of `Validity.head` for results that are valid at any head.
pub const any_head: u64 = std.math.maxInt(u64);

/// A pool's state, as the daemon last reported it.
pub const PoolState = extern struct {
    /// A number that the daemon changes to invalidate all of the pool's cache entries.
    generation: u64,
    height: u64,
    /// The most blocks by which the cache's head, learned from nodes' responses, may be ahead of the pool's height from
    /// probes. A head that is further ahead is reset to that height.
    max_lead: u64,
    /// The chain's block time in ms; 0 if unknown.
    block_ms: i64,
    /// True if all of the pool's nodes have reached the pool's height.
    in_sync: bool,
    /// The pool has sticky sessions: each client stays with one node.
    sticky: bool,
    /// Calls to the pool's nodes cost money or quota.
    paid: bool,
};
pub const Pool = struct {
    state: PoolState,
    /// The greatest block height that the cache knows of, from the daemon's probes or from data sent to clients.
    /// Entries for older heads are no longer served.
    head: u64,
    /// The server id of the node from which the cache has learned the pool's newest block; 0 if it is from the daemon's
    /// probes.
    head_node: u64 = 0,
    /// The height of the newest block that the relay has sent to subscribers.
    announced: u64 = 0,
    /// The height of the last block above the pool's head that a result, such as a transaction receipt, has mentioned.
    /// Such a block may be only a preconfirmation, so it invalidates cached responses without becoming the head. Its
    /// height is kept so that further mentions do not invalidate them again.
    claimed: u64 = 0,
    epoch: Epoch = .{},
    /// The EVM chain id, 0 if unknown.
    chain: u64 = 0,
    /// The server ids of the nodes whose responses must not be cached.
    distrusted: std.AutoHashMapUnmanaged(u64, void) = .empty,
    distrusted_hash: u64 = 0,
    /// Whether the pool had third parties at the last cache lookup: a copy from `trust.zig`.
    has_third_parties: bool = false,
    stats: Stats = .{},

    /// Set the height of the pool's head. `node` is the server id that has reported it, or 0 for the daemon.
    fn setHead(self: *Pool, height: u64, node: u64) void {
        // The cache's head is never below the pool's height from the daemon's probes.
        verify(height >= self.state.height);
        self.head = height;
        self.head_node = node;
    }
};

/// A pool's cache statistics. Calls are counted since the process started.
///
/// - `hits`: calls served from an entry.
/// - `misses`: calls forwarded to a node.
/// - `coalesced`: calls served after waiting for an identical call.
/// - `entries`, `bytes`: the cache's current size.
pub const Stats = struct { hits: u64 = 0, misses: u64 = 0, coalesced: u64 = 0, entries: u64 = 0, bytes: u64 = 0 };

/// A node's server id and server name in HAProxy.
pub const Node = struct {
    id: []const u8,
    server: []const u8,

    pub fn number(self: Node) u64 {
        return std.fmt.parseInt(u64, self.id, 10) catch 0;
    }
};

/// A block that the relay is about to send to subscribers.
pub const Announcement = struct {
    height: u64,
    /// The node from which the relay has the block; empty strings if there is no single source.
    node: Node,
    /// The hash prefixes of the block and then of its transactions, concatenated.
    hashes: []const u8 = "",
    /// The block replaces blocks that the subscribers have received.
    is_reorg: bool = false,
    /// The addresses of the subscribers that receive the block, separated by spaces. If null, every client is assumed
    /// to have seen the block.
    addresses: ?[]const u8 = null,
};

/// The cache limits of one policy.
pub const Limits = struct { name: []const u8, entries: usize, bytes: usize };

/// A cached response. Its key has three lines: `POOL|SCOPE|PATH`, the method, and the arguments. SCOPE identifies the
/// clients that share the entry, usually by the server id of their sticky node.
pub const Entry = struct {
    partition: *Partition,
    link: std.DoublyLinkedList.Node = .{},
    key: []const u8,
    value: *Blob,
    validity: Validity,

    pub fn size(self: *const Entry) usize {
        return self.key.len + self.value.size();
    }

    pub fn pool(self: *const Entry) []const u8 {
        return self.key[0..std.mem.findScalar(u8, self.key, '|').?];
    }

    fn call(self: *const Entry) []const u8 {
        return self.key[std.mem.findScalar(u8, self.key, '\n').? + 1 ..];
    }

    pub fn method(self: *const Entry) []const u8 {
        const text = self.call();
        return text[0..std.mem.findScalar(u8, text, '\n').?];
    }
};
/// Where a cache entry comes from, and for how long it may be served.
pub const Validity = struct {
    /// The node that has produced the cached response, and when the request to it started and ended.
    read: floors.Read,
    /// The block whose height appears in the cached response, such as a transaction receipt's block; null if there is
    /// none.
    shown: ?floors.Shown,
    generation: u64,
    /// The greatest height of the pool's head at which the entry is valid.
    head: u64,
    fresh_until: i64,
    /// The time, in ms, until which the expired entry may be served while another request refreshes it.
    stale_until: i64,
    envelope: Envelope,
    /// The entry is valid only until the chain's current epoch ends.
    ends_with_epoch: bool = false,

    fn isNewerThan(self: *const Validity, other: *const Validity) bool {
        // Entries that are cached per chain epoch are compared by expiry time, not by request time. The later request
        // may have gone to a lagging node, whose result is older and so expires sooner.
        if (self.ends_with_epoch and other.ends_with_epoch) return self.stale_until > other.stale_until;
        if (self.head != other.head) return self.head > other.head;
        return self.read.started > other.read.started;
    }
};

/// The cache entries of one policy, which share its limits.
const Partition = struct { lru: std.DoublyLinkedList = .{}, count: usize = 0, bytes: usize = 0 };

/// The head cache's entries, and its state for each pool.
///
/// Entries are partitioned by policy, since each policy has its own size limits. Every entry is both in the map
/// `entries` and in its partition's LRU list, and counts towards its partition's and its pool's totals. Pools and
/// partitions are never removed.
pub const Store = struct {
    allocator: std.mem.Allocator,
    pools: std.StringHashMapUnmanaged(Pool) = .empty,
    partitions: std.StringHashMapUnmanaged(*Partition) = .empty,
    entries: std.StringHashMapUnmanaged(*Entry) = .empty,
    coalescer: Coalescer = .{},
    deliveries: Deliveries = .{},
    /// Whether the last result of similar calls exceeded HAProxy's buffer, by a hash of their pool, method and length.
    large_shapes: std.AutoHashMapUnmanaged(u64, bool) = .empty,
    full_purges: u64 = 0,
    swept_at: i64 = 0,

    /// Store a pool's height and settings, as sent by the daemon. The cache's head becomes that height, unless clients
    /// have already received a newer block that is at most `max_lead` blocks ahead.
    pub fn updatePool(self: *Store, name: []const u8, state: PoolState, now: i64) !void {
        const entry = try self.pools.getOrPut(self.allocator, name);
        if (!entry.found_existing) {
            errdefer self.pools.removeByPtr(entry.key_ptr);
            entry.key_ptr.* = try self.allocator.dupe(u8, name);
            entry.value_ptr.* = .{ .state = state, .head = state.height };
        }
        const pool = entry.value_ptr;
        const same = pool.state.generation == state.generation;
        const keep_head = same and pool.head > state.height and pool.head - state.height <= state.max_lead;
        pool.state = state;
        if (!same) pool.epoch = .{};
        if (!keep_head) pool.setHead(state.height, 0);
        pool.announced = if (same) @min(pool.announced, pool.head) else 0;
        assert(pool.head >= state.height);
        assert(pool.head - state.height <= state.max_lead);
        // Expired entries are swept at most once per interval, because the daemon updates all pools in quick succession
        // and one sweep covers them all.
        if (now - self.swept_at >= sweep_interval_ms) self.sweep(now);
    }

    /// Set a pool's chain id, and the nodes whose responses must not be cached (`distrusted`: server ids, separated by
    /// commas). Their cached responses are removed. If the cache has learned the pool's head from one of them, the head
    /// is reset to the height from the daemon's probes.
    pub fn setTrust(self: *Store, name: []const u8, chain: u64, distrusted: []const u8, now: i64) !void {
        const pool = self.pools.getPtr(name) orelse return;
        pool.chain = chain;
        const hash = std.hash.Wyhash.hash(0, distrusted);
        if (hash == pool.distrusted_hash) return;
        pool.distrusted_hash = hash;
        pool.distrusted.clearRetainingCapacity();
        var ids = std.mem.tokenizeScalar(u8, distrusted, ',');
        while (ids.next()) |id| try pool.distrusted.put(self.allocator, try std.fmt.parseInt(u64, id, 10), {});
        if (pool.distrusted.contains(pool.head_node)) {
            pool.setHead(pool.state.height, 0);
            pool.announced = @min(pool.announced, pool.head);
        }
        self.sweep(now);
    }

    /// Store the current epoch of a pool's chain, as sent by the daemon. If the epoch has changed, remove the cache
    /// entries that were valid only in the previous one.
    pub fn setEpoch(self: *Store, name: []const u8, epoch: Epoch) void {
        const pool = self.pools.getPtr(name) orelse return;
        const previous = pool.epoch;
        pool.epoch = epoch;
        if (epoch.number == previous.number and previous.first_height > 0) {
            pool.epoch.first_height = @min(epoch.first_height, previous.first_height);
            return;
        }
        var each = self.iterator();
        while (each.next()) |entry| {
            if (entry.validity.ends_with_epoch and std.mem.eql(u8, entry.pool(), name)) self.remove(entry);
        }
    }

    /// The pool's cache generation: a number that changes when the daemon or a full purge invalidates all its entries.
    /// Only entries stored under the current number are served.
    pub fn generationOf(self: *const Store, pool: *const Pool) u64 {
        return pool.state.generation +% self.full_purges;
    }

    /// Record a block that appears in a node's response, so that the cache serves nothing older afterwards. `started`
    /// is the time at which the request was forwarded. Return false if the response must not be cached, because the
    /// block's height is implausible or the node is distrusted.
    pub fn learn(
        self: *Store,
        name: []const u8,
        node: Node,
        shown: floors.Shown,
        started: block_history.Stamp,
        now: i64,
    ) bool {
        if (!node_heights.report(name, node.id, node.server, shown, started, now)) return false;
        const pool = self.pools.getPtr(name) orelse return false;
        if (pool.distrusted.contains(node.number())) return false;
        const height = shown.block.height;
        if (height <= pool.head or !node_heights.isTrusted(name, node.number())) return true;
        if (shown.evidence != .claim) {
            pool.setHead(height, node.number());
        } else if (height != pool.claimed) {
            // A block that is only mentioned, as in a transaction receipt, may be a preconfirmation, so the pool's head
            // is not raised. In case the block is real, the responses cached so far are invalidated.
            pool.claimed = height;
            defer node_heights.unlock();
            if (node_heights.lock(name)) |nodes| nodes.fence = nodes.stamp(now);
        }
        return true;
    }

    /// Record a block that is sent to subscribers, so that the cache serves nothing older afterwards. A third party's
    /// blocks normally do not advance the cache's head, but this one does, whichever node has supplied it.
    pub fn announce(self: *Store, name: []const u8, announcement: Announcement, now: i64) void {
        const node = announcement.node;
        const height = announcement.height;
        const block: block_history.Block = .{ .height = height, .hash = block_history.parseHash(announcement.hashes) };
        if (!node_heights.isOutdated(name, node.number(), block, announcement.is_reorg)) {
            if (announcement.is_reorg) node_heights.reportReorg(name, node.number(), block, now);
            const shown: floors.Shown = .{ .block = block, .evidence = .present };
            if (!node_heights.report(name, node.id, node.server, shown, null, now)) return;
        }
        node_heights.announce(name, node.number(), block, announcement.is_reorg, announcement.addresses, now);
        const pool = self.pools.getPtr(name) orelse return;
        pool.announced = if (announcement.is_reorg) height else @max(pool.announced, height);
        if (height > pool.head) pool.setHead(height, node.number());
        // The cache must never serve an older head than subscribers have received.
        assert(pool.announced <= pool.head);
    }

    pub fn setLarge(self: *Store, shape: u64, is_large: bool) void {
        if (self.large_shapes.count() >= max_shapes) self.large_shapes.clearRetainingCapacity();
        self.large_shapes.put(self.allocator, shape, is_large) catch {};
    }

    /// Return the cache entry for `key`, and mark it as recently used. Return null if it is missing, was invalidated by
    /// a change of the pool's `generation`, or is for a block below `min_head`.
    pub fn get(self: *Store, key: []const u8, generation: u64, min_head: u64) ?*Entry {
        const entry = self.entries.get(key) orelse return null;
        if (entry.validity.generation != generation or entry.validity.head < min_head) return null;
        entry.partition.lru.remove(&entry.link);
        entry.partition.lru.append(&entry.link);
        return entry;
    }

    /// Store a response unless there is a newer one. Evicts the least recently used entries.
    pub fn put(self: *Store, limits: Limits, key: []const u8, value: *Blob, validity: Validity) !void {
        const size = key.len + value.size();
        if (size > limits.bytes or limits.entries == 0) return;
        if (self.entries.get(key)) |old| {
            const is_same_generation = old.validity.generation == validity.generation;
            if (is_same_generation and old.validity.isNewerThan(&validity)) return;
            self.remove(old);
        }
        const partition = try self.partitionOf(limits.name);
        while (partition.count >= limits.entries or partition.bytes + size > limits.bytes) {
            // The new entry alone is within the policy's cache limits, so while they are exceeded there is an older
            // entry to evict.
            verify(partition.count > 0);
            self.remove(@alignCast(@fieldParentPtr("link", partition.lru.first.?)));
        }
        const entry = try self.allocator.create(Entry);
        errdefer self.allocator.destroy(entry);
        entry.* = .{
            .partition = partition,
            .key = try self.allocator.dupe(u8, key),
            .value = value,
            .validity = validity,
        };
        errdefer self.allocator.free(entry.key);
        try self.entries.put(self.allocator, entry.key, entry);
        _ = value.retain();
        partition.lru.append(&entry.link);
        partition.count += 1;
        partition.bytes += size;
        const stats = &self.pools.getPtr(entry.pool()).?.stats;
        stats.entries += 1;
        stats.bytes += size;
        verify(partition.count <= limits.entries and partition.bytes <= limits.bytes);
        if (is_fuzzing) self.verifyAccounting();
    }

    fn partitionOf(self: *Store, name: []const u8) !*Partition {
        if (self.partitions.get(name)) |found| return found;
        const partition = try self.allocator.create(Partition);
        errdefer self.allocator.destroy(partition);
        partition.* = .{};
        const owned_name = try self.allocator.dupe(u8, name);
        errdefer self.allocator.free(owned_name);
        try self.partitions.put(self.allocator, owned_name, partition);
        return partition;
    }

    fn remove(self: *Store, entry: *Entry) void {
        const was_stored = self.entries.remove(entry.key);
        assert(was_stored);
        entry.partition.lru.remove(&entry.link);
        entry.partition.count -= 1;
        entry.partition.bytes -= entry.size();
        const stats = &self.pools.getPtr(entry.pool()).?.stats;
        stats.entries -= 1;
        stats.bytes -= entry.size();
        entry.value.release(self.allocator);
        self.allocator.free(entry.key);
        self.allocator.destroy(entry);
    }

    /// Remove expired and invalidated entries.
    fn sweep(self: *Store, now: i64) void {
        self.swept_at = now;
        var each = self.iterator();
        while (each.next()) |entry| {
            const pool = self.pools.getPtr(entry.pool()).?;
            const validity = entry.validity;
            const is_expired = validity.stale_until <= now;
            const is_outdated = validity.generation != self.generationOf(pool) or validity.head < pool.head;
            if (is_expired or is_outdated or pool.distrusted.contains(validity.read.node)) self.remove(entry);
        }
        // Removals leave tombstones, which slow every lookup down.
        if (self.entries.capacity() > 0) self.entries.rehash(std.hash_map.StringContext{});
        self.deliveries.sweep(self.allocator, now);
        if (is_fuzzing) self.verifyAccounting();
    }

    /// Iterate over all entries. The entry last returned may be removed.
    pub fn iterator(self: *Store) Iterator {
        return .{ .partitions = self.partitions.valueIterator() };
    }

    const Iterator = struct {
        partitions: std.StringHashMapUnmanaged(*Partition).ValueIterator,
        link: ?*std.DoublyLinkedList.Node = null,

        pub fn next(self: *Iterator) ?*Entry {
            while (self.link == null) {
                const partition = self.partitions.next() orelse return null;
                self.link = partition.*.lru.first;
            }
            const link = self.link.?;
            self.link = link.next;
            return @alignCast(@fieldParentPtr("link", link));
        }
    };

    /// Remove the entries of `method` whose call contains `text`, ignoring case; empty matches all. Returns their
    /// number.
    pub fn purge(self: *Store, method: []const u8, text: []const u8) usize {
        var count: usize = 0;
        var each = self.iterator();
        while (each.next()) |entry| {
            if (method.len > 0 and !std.mem.eql(u8, entry.method(), method)) continue;
            if (std.ascii.findIgnoreCase(entry.call(), text) == null) continue;
            self.remove(entry);
            count += 1;
        }
        // Each purge of the whole cache raises a counter, and an entry is valid only if that counter has not changed
        // since its request arrived. So responses that are in flight during the purge are never served from the cache.
        if (method.len == 0 and text.len == 0) self.full_purges += 1;
        if (is_fuzzing) self.verifyAccounting();
        return count;
    }

    fn verifyAccounting(self: *Store) void {
        var count: usize = 0;
        var bytes: usize = 0;
        var entries = self.iterator();
        while (entries.next()) |entry| {
            assert(self.entries.get(entry.key) == entry);
            assert(entry.value.references > entry.value.readers);
            count += 1;
            bytes += entry.size();
        }
        assert(self.entries.count() == count);

        var partition_bytes: usize = 0;
        var partitions = self.partitions.valueIterator();
        while (partitions.next()) |partition| {
            assert(partition.*.count == partition.*.lru.len());
            partition_bytes += partition.*.bytes;
        }
        assert(partition_bytes == bytes);

        var total: Stats = .{};
        var pools = self.pools.valueIterator();
        while (pools.next()) |pool| {
            assert(pool.announced <= pool.head);
            total.entries += pool.stats.entries;
            total.bytes += pool.stats.bytes;
        }
        assert(total.entries == count);
        assert(total.bytes == bytes);
    }
};
