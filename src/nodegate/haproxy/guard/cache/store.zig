//! The cache store: LRU entries per policy, and the per-pool state that decides whether an entry is still valid. It
//! also tracks which nodes have a new block and which clients recently sent a transaction.
//!
//! All threads share one store under the mutex in `lookup.zig`. Times are in ms.

const std = @import("std");
const Coalescer = @import("coalescing.zig").Coalescer;
const decisions = @import("../decision.zig");

const max_writers = 50_000;
/// Read-your-writes: after sending a transaction, a client bypasses head-dependent entries for this long, because its
/// receipt may be newer than they are.
const writer_bypass_ms = 60_000;
const max_sources = 64;
const max_new_hashes = 50_000;
/// Leading digits that are enough to identify a hash.
const hash_prefix_digits = 12;
/// How long a node is assumed to have a block after reporting it.
const source_ttl_ms = 10_000;
/// The `head` of final entries, which are valid at any head.
pub const any_head: u64 = std.math.maxInt(u64);

/// A pool as the daemon last reported it. A new `generation` invalidates all entries. `in_sync`: all nodes have reached
/// `height`. Heads returned to clients may be up to `max_lead` blocks above it. `block_ms` is the block time, 0 if
/// unknown. `sticky`: each client stays with one node. `paid`: calls cost money or quota.
pub const PoolState = extern struct { generation: u64, height: u64, max_lead: u64, block_ms: i64, in_sync: bool, sticky: bool, paid: bool };
/// `head` is the newest block reported to any client, `announced` the newest reported to subscribers.
pub const Pool = struct { state: PoolState, head: u64, announced: u64 = 0, sources: std.ArrayList(Source) = .empty };

/// A node's server id and server name in HAProxy.
pub const Node = struct { id: []const u8, server: []const u8 };
/// A node that reported block `height` at time `at`.
const Source = struct { id: u64, server: []const u8, height: u64, at: i64 };

/// The cache limits of one policy.
pub const Limits = struct { name: []const u8, entries: usize, bytes: usize };

/// A cached response. Its key is `POOL|SCOPE|PATH`, the method and the arguments, separated by newlines.
pub const Entry = struct {
    partition: *Partition,
    link: std.DoublyLinkedList.Node = .{},
    data: []u8,
    key: []const u8,
    value: []const u8,
    validity: Validity,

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
pub const Validity = struct { generation: u64, head: u64, fresh_until: i64, stale_until: i64 };

const Partition = struct { lru: std.DoublyLinkedList = .{}, count: usize = 0, bytes: usize = 0 };

/// The input of `serverWith`. `newest` is the block needed; 0 or `any_block` means the newest block that the client may
/// have seen. `affinity` identifies a sticky client, which last used `last_server`.
pub const Routing = struct { newest: u64, client: []const u8, affinity: []const u8, last_server: u64 };

pub const Store = struct {
    allocator: std.mem.Allocator,
    pools: std.StringHashMapUnmanaged(Pool) = .empty,
    partitions: std.StringHashMapUnmanaged(*Partition) = .empty,
    entries: std.StringHashMapUnmanaged(*Entry) = .empty,
    coalescer: Coalescer = .{},
    writers: std.AutoHashMapUnmanaged(u64, i64) = .empty,
    /// Hashes of recent blocks and transactions: the current set and the previous one.
    new_hashes: [2]std.AutoHashMapUnmanaged(u64, void) = @splat(.empty),
    full_purges: u64 = 0,

    /// Apply the daemon's report. A head already returned to a client is kept unless it is too far ahead.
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
        pool.head = if (keep_head) pool.head else state.height;
        pool.announced = if (same) @min(pool.announced, pool.head) else 0;
        if (!same) self.clearSources(pool);
        self.sweep(now);
    }

    /// The generation that new entries belong to.
    pub fn generationOf(self: *const Store, pool: *const Pool) u64 {
        return pool.state.generation +% self.full_purges;
    }

    /// Record that a client received this block from `node`. No older head is served afterwards.
    pub fn advanceHead(self: *Store, name: []const u8, height: u64, node: Node, now: i64) !void {
        const pool = self.pools.getPtr(name) orelse return;
        pool.head = @max(pool.head, height);
        const id = std.fmt.parseInt(u64, node.id, 10) catch return;
        const source = for (pool.sources.items) |*each| {
            if (each.id == id) break each;
        } else new: {
            if (pool.sources.items.len == max_sources) self.clearSources(pool);
            const server = try self.allocator.dupe(u8, node.server);
            errdefer self.allocator.free(server);
            try pool.sources.append(self.allocator, .{ .id = id, .server = server, .height = 0, .at = now });
            break :new &pool.sources.items[pool.sources.items.len - 1];
        };
        source.height = @max(source.height, height);
        source.at = now;
    }

    /// Like `advanceHead`, for a block sent to subscribers.
    pub fn announce(self: *Store, name: []const u8, height: u64, node: Node, now: i64) !void {
        const pool = self.pools.getPtr(name) orelse return;
        pool.announced = @max(pool.announced, height);
        try self.advanceHead(name, height, node, now);
    }

    /// Record new blocks and transactions. `hashes` is their concatenated hash prefixes.
    pub fn addNewHashes(self: *Store, pool: []const u8, hashes: []const u8) !void {
        var rest = hashes;
        while (rest.len >= hash_prefix_digits) : (rest = rest[hash_prefix_digits..]) {
            if (self.new_hashes[0].count() >= max_new_hashes) {
                std.mem.swap(std.AutoHashMapUnmanaged(u64, void), &self.new_hashes[0], &self.new_hashes[1]);
                self.new_hashes[0].clearRetainingCapacity();
            }
            try self.new_hashes[0].put(self.allocator, hashOf(pool, rest[0..hash_prefix_digits]), {});
        }
    }

    /// True if the pool has just received the block or transaction with this hash (`0x…`).
    pub fn isNew(self: *const Store, pool: []const u8, hash: []const u8) bool {
        if (hash.len < 2 + hash_prefix_digits) return false;
        var buffer: [hash_prefix_digits]u8 = undefined;
        const key = hashOf(pool, std.ascii.lowerString(&buffer, hash[2..][0..hash_prefix_digits]));
        return self.new_hashes[0].contains(key) or self.new_hashes[1].contains(key);
    }

    fn clearSources(self: *Store, pool: *Pool) void {
        for (pool.sources.items) |each| self.allocator.free(each.server);
        pool.sources.clearRetainingCapacity();
    }

    /// The server of a node that has the required block; null if all nodes have it or none is known to.
    pub fn serverWith(self: *const Store, name: []const u8, routing: Routing, now: i64) ?[]const u8 {
        const pool = self.pools.getPtr(name) orelse return null;
        const is_sticky = std.mem.findNone(u8, routing.affinity, "0123456789") != null; // otherwise it is a random number
        // A writer stays with its own node, which knows its transactions before they are in a block.
        if (routing.newest == 0 and self.isWriter(name, routing.client, now)) return null;
        const named = routing.newest != 0 and routing.newest != decisions.any_block;
        const height = if (named) routing.newest else if (is_sticky) pool.announced else pool.head;
        if (height == 0 or (pool.state.in_sync and height <= pool.state.height)) return null;
        var found: [max_sources][]const u8 = undefined;
        var count: usize = 0;
        for (pool.sources.items) |each| {
            if (each.height < height or now - each.at > source_ttl_ms) continue;
            if (is_sticky and each.id == routing.last_server) return each.server;
            found[count] = each.server;
            count += 1;
        }
        const hash = std.hash.Wyhash.hash(if (is_sticky) 0 else @bitCast(now), routing.affinity);
        return if (count == 0) null else found[hash % count];
    }

    /// The entry for `key`, if it is of this generation and not older than the head `since`.
    pub fn get(self: *Store, key: []const u8, generation: u64, since: u64) ?*Entry {
        const entry = self.entries.get(key) orelse return null;
        if (entry.validity.generation != generation or entry.validity.head < since) return null;
        entry.partition.lru.remove(&entry.link);
        entry.partition.lru.append(&entry.link);
        return entry;
    }

    /// Store a response unless there is one for a newer head. Evicts the least recently used entries.
    pub fn put(self: *Store, limits: Limits, key: []const u8, value: []const u8, validity: Validity) !void {
        const size = key.len + value.len;
        if (size > limits.bytes or limits.entries == 0) return;
        if (self.entries.get(key)) |old| {
            if (old.validity.generation == validity.generation and old.validity.head > validity.head) return;
            self.remove(old);
        }
        const partition = try self.partitionOf(limits.name);
        while (partition.count >= limits.entries or partition.bytes + size > limits.bytes) {
            self.remove(@alignCast(@fieldParentPtr("link", partition.lru.first.?)));
        }
        const entry = try self.allocator.create(Entry);
        errdefer self.allocator.destroy(entry);
        const data = try self.allocator.alloc(u8, size);
        errdefer self.allocator.free(data);
        @memcpy(data[0..key.len], key);
        @memcpy(data[key.len..], value);
        entry.* = .{ .partition = partition, .data = data, .key = data[0..key.len], .value = data[key.len..], .validity = validity };
        try self.entries.put(self.allocator, entry.key, entry);
        partition.lru.append(&entry.link);
        partition.count += 1;
        partition.bytes += size;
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
        _ = self.entries.remove(entry.key);
        entry.partition.lru.remove(&entry.link);
        entry.partition.count -= 1;
        entry.partition.bytes -= entry.data.len;
        self.allocator.free(entry.data);
        self.allocator.destroy(entry);
    }

    /// Remove expired and invalidated entries.
    fn sweep(self: *Store, now: i64) void {
        var each = self.iterator();
        while (each.next()) |entry| {
            const pool = self.pools.get(entry.pool()) orelse continue;
            const validity = entry.validity;
            if (validity.stale_until <= now or validity.generation != self.generationOf(&pool) or validity.head < pool.head) self.remove(entry);
        }
    }

    /// Iterate over all entries. The entry last returned may be removed.
    pub fn iterator(self: *Store) Iterator {
        return .{ .partitions = self.partitions.valueIterator() };
    }

    const Iterator = struct {
        partitions: std.StringHashMapUnmanaged(*Partition).ValueIterator,
        link: ?*std.DoublyLinkedList.Node = null,

        pub fn next(self: *Iterator) ?*Entry {
            while (self.link == null) self.link = (self.partitions.next() orelse return null).*.lru.first;
            const link = self.link.?;
            self.link = link.next;
            return @alignCast(@fieldParentPtr("link", link));
        }
    };

    /// Remove the entries of `method` whose call contains `text`, ignoring case; empty matches all. Returns their number.
    pub fn purge(self: *Store, method: []const u8, text: []const u8) usize {
        var count: usize = 0;
        var each = self.iterator();
        while (each.next()) |entry| {
            if (method.len > 0 and !std.mem.eql(u8, entry.method(), method)) continue;
            if (std.ascii.findIgnoreCase(entry.call(), text) == null) continue;
            self.remove(entry);
            count += 1;
        }
        // Also invalidate responses in flight.
        if (method.len == 0 and text.len == 0) self.full_purges += 1;
        return count;
    }

    // ---- Read-your-writes

    pub fn addWriter(self: *Store, pool: []const u8, client: []const u8, now: i64) !void {
        if (self.writers.count() >= max_writers) self.writers.clearRetainingCapacity();
        try self.writers.put(self.allocator, hashOf(pool, client), now + writer_bypass_ms);
    }

    pub fn isWriter(self: *const Store, pool: []const u8, client: []const u8, now: i64) bool {
        return (self.writers.get(hashOf(pool, client)) orelse return false) > now;
    }

    fn hashOf(pool: []const u8, name: []const u8) u64 {
        return std.hash.Wyhash.hash(std.hash.Wyhash.hash(0, pool), name);
    }
};
