//! Node heights: which node of a pool has which block, according to the daemon's probes and to recent responses. All
//! threads share this state. Times are in ms. Heights are untrusted, so all arithmetic saturates.

const std = @import("std");

/// Nodes tracked per pool. The daemon lists fewer, which leaves space for those known only from responses.
pub const max_nodes = 96;
const max_name_bytes = 255;
/// How long a height from a response counts. The node may have restarted since, or the response may have been wrong.
const report_ttl_ms = 10_000;
/// A plausible height leads the pool's by at most `min_lead_blocks`, plus twice the blocks that are due in
/// `lead_grace_ms` and the time since the pool's height last changed. So the limit keeps rising without the daemon.
const min_lead_blocks = 16;
const lead_grace_ms = 30_000;
const default_block_ms = 100;

/// A node by its server id and server name in HAProxy. Only a `preferred` one gets requests that any node could serve.
pub const Node = struct {
    id: u64,
    name_buffer: [max_name_bytes]u8 = undefined,
    name_length: usize = 0,
    preferred: bool = true,
    listed: bool = false,
    probed: u64 = 0,
    reported: u64 = 0,
    reported_at: i64 = 0,
    changed_at: i64 = 0,

    pub fn name(self: *const Node) []const u8 {
        return self.name_buffer[0..self.name_length];
    }

    /// The height from a recent response; 0 without one.
    pub fn recent(self: *const Node, now: i64) u64 {
        return if (now -| self.reported_at > report_ttl_ms) 0 else self.reported;
    }

    pub fn height(self: *const Node, now: i64) u64 {
        return @max(self.probed, self.recent(now));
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
    slots: [max_nodes]Node = undefined,
    count: usize = 0,

    pub fn nodes(self: *Pool) []Node {
        return self.slots[0..self.count];
    }

    pub fn isPlausible(self: *const Pool, height: u64, now: i64) bool {
        const elapsed: u64 = @intCast(@max(0, now -| self.height_at));
        const due = (elapsed +| lead_grace_ms) / if (self.block_ms > 0) self.block_ms else default_block_ms;
        return height <= (self.height orelse return true) +| min_lead_blocks +| 2 *| due;
    }

    pub fn find(self: *Pool, server: []const u8) ?*Node {
        for (self.nodes()) |*node| if (std.mem.eql(u8, node.name(), server)) return node;
        return null;
    }

    fn findOrAdd(self: *Pool, id: u64, server: []const u8) ?*Node {
        if (self.find(server)) |node| return node;
        if (self.count == max_nodes or server.len == 0 or server.len > max_name_bytes) return null;
        const node = &self.slots[self.count];
        self.count += 1;
        node.* = .{ .id = id, .name_length = server.len };
        @memcpy(node.name_buffer[0..server.len], server);
        return node;
    }

    /// Forget the nodes that the daemon does not list. If its list is not `complete`, only once their reports expire.
    fn prune(self: *Pool, complete: bool, now: i64) void {
        var kept: usize = 0;
        for (self.nodes()) |node| if (node.listed or (!complete and node.recent(now) > 0)) {
            self.slots[kept] = node;
            if (!node.listed) self.slots[kept].probed = 0;
            kept += 1;
        };
        self.count = kept;
    }
};

var mutex: std.c.pthread_mutex_t = .{};
var pools: std.StringHashMapUnmanaged(*Pool) = .empty;
const allocator = std.heap.c_allocator;

/// Lock the state and return a pool's; null if out of memory. Call `unlock` in both cases. The cache's lock may be held
/// before this one, but must not be taken after it.
pub fn lock(name: []const u8) ?*Pool {
    _ = std.c.pthread_mutex_lock(&mutex);
    return pools.get(name) orelse add(name) catch null;
}

pub fn unlock() void {
    _ = std.c.pthread_mutex_unlock(&mutex);
}

fn add(name: []const u8) !*Pool {
    const pool = try allocator.create(Pool);
    errdefer allocator.destroy(pool);
    pool.* = .{};
    const key = try allocator.dupe(u8, name);
    errdefer allocator.free(key);
    try pools.put(allocator, key, pool);
    return pool;
}

/// Record that a response of this server names block `height`. False if that is implausible, and so ignored.
pub fn report(name: []const u8, id: []const u8, server: []const u8, height: u64, now: i64) bool {
    defer unlock();
    const pool = lock(name) orelse return false;
    if (!pool.isPlausible(height, now)) return false;
    const node = pool.findOrAdd(std.fmt.parseInt(u64, id, 10) catch return true, server) orelse return true;
    // A lower height does not renew a higher one, so a wrong one expires.
    if (height < node.recent(now)) return true;
    if (height > node.height(now)) node.changed_at = now;
    node.reported = height;
    node.reported_at = now;
    return true;
}

/// The newest known block of the node with this server id, and since when it is known.
pub fn of(name: []const u8, id: u64, now: i64) ?struct { height: u64, since: i64 } {
    defer unlock();
    const pool = lock(name) orelse return null;
    for (pool.nodes()) |*node| if (node.id == id) return .{ .height = node.height(now), .since = node.changed_at };
    return null;
}

/// Apply the daemon's report, in the format of `nodegate.haproxy.runtime.node_heights`.
pub fn update(name: []const u8, text: []const u8, now: i64) error{Invalid}!void {
    defer unlock();
    const pool = lock(name) orelse return;
    var records = std.mem.splitScalar(u8, text, '|');
    var header = std.mem.splitScalar(u8, records.first(), ',');
    const height, const block_ms, const level, const common, const complete = try numbers(5, &header);
    if (pool.height != height) pool.height_at = now;
    pool.height, pool.block_ms, pool.level, pool.common = .{ height, block_ms, level, common };
    for (pool.nodes()) |*node| node.listed = false;
    defer pool.prune(complete != 0, now);
    while (records.next()) |record| {
        var fields = std.mem.splitScalar(u8, record, ',');
        const id, const probed, const preferred = try numbers(3, &fields);
        const node = pool.findOrAdd(id, fields.rest()) orelse continue;
        const before = node.height(now);
        if (probed < node.probed) node.reported = 0; // the node has gone back
        node.probed = if (pool.isPlausible(probed, now)) probed else 0;
        node.preferred, node.listed = .{ preferred != 0, true };
        if (node.height(now) != before) node.changed_at = now;
    }
}

fn numbers(comptime count: usize, fields: *std.mem.SplitIterator(u8, .scalar)) error{Invalid}![count]u64 {
    var found: [count]u64 = undefined;
    for (&found) |*number| number.* = std.fmt.parseInt(u64, fields.next() orelse "", 10) catch return error.Invalid;
    return found;
}
