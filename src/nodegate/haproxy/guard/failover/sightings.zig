//! Which nodes may have what a lookup has not found: one that has returned or created the same thing, or one that is ahead.
//! A pending transaction is on no node's chain, so each lookup is retried only once for each new height. Times are in ms.

const std = @import("std");
const lookups = @import("lookups.zig");
const node_heights = @import("../node_heights.zig");
const Node = node_heights.Node;

/// After this long, gossip has spread an item, or the probes show which nodes are behind.
const ttl_ms = 60_000;
/// Nodes are probed at different times. Up to this much of the time between two probes explains a lead.
const max_probe_gap_ms = 5_000;

/// What is known about an item. Nodes are server ids, and 0 is none.
const Sighting = struct {
    key: u64 = 0,
    at: i64 = 0,
    /// The node that last returned the item.
    found_on: u32 = 0,
    /// The node that a client has sent it to, and when.
    written_to: u32 = 0,
    written_at: i64 = 0,
    /// A node of this height did not have it.
    absent_at: u64 = 0,
};

/// All threads share the table under the lock of `node_heights`. An item replaces the older of two others.
var table: [1 << 15][2]Sighting = @splat(@splat(.{}));

fn get(key: u64, now: i64) ?*Sighting {
    for (&table[key % table.len]) |*each| if (each.key == key and now - each.at < ttl_ms) return each;
    return null;
}

fn getOrAdd(key: u64, now: i64) *Sighting {
    if (get(key, now)) |known| return known;
    const pair = &table[key % table.len];
    const older = &pair[@intFromBool(pair[1].at < pair[0].at)];
    older.* = .{ .key = key, .at = now };
    return older;
}

/// A node's response to a request. `is_paid`: calls in this pool cost money or quota.
pub const Response = struct {
    pool: *node_heights.Pool,
    server: u32,
    request: *const lookups.Request,
    results: []const lookups.Result,
    is_paid: bool,
    now: i64,

    /// Remember what the node has and what it lacks. Repeating this changes nothing.
    pub fn record(self: Response) void {
        for (self.request.all(), self.results) |item, result| switch (result) {
            .found => self.recordFound(getOrAdd(item.key, self.now)),
            // The response to a list does not say which of its items are missing.
            .not_found, .no_block => if (self.request.shape != .list) self.recordAbsent(getOrAdd(item.key, self.now)),
            .unknown => {},
        };
    }

    fn recordFound(self: Response, sighting: *Sighting) void {
        sighting.at = self.now;
        sighting.found_on = self.server;
        sighting.absent_at = 0;
        if (self.request.shape != .write) return;
        sighting.written_to = self.server;
        sighting.written_at = self.now;
    }

    fn recordAbsent(self: Response, sighting: *Sighting) void {
        // The node may have got the item while this response was on its way.
        if (sighting.found_on == self.server and sighting.at < self.request.at) sighting.found_on = 0;
        const own = self.ownNode() orelse return;
        if (!self.hasAdvanced(own)) sighting.absent_at = @max(sighting.absent_at, own.height(self.now));
    }

    /// Write the server ids of the nodes to retry on, best first, and return them.
    pub fn alternatives(self: Response, out: *[node_heights.max_nodes]u64) []const u64 {
        var ids: std.ArrayList(u64) = .initBuffer(out);
        if (self.hasFreshWrite()) return ids.items;
        var absent_at: ?u64 = null;
        for (self.request.all(), self.results) |item, result| {
            if (result != .not_found and result != .no_block) continue;
            const sighting = if (get(item.key, self.now)) |known| known.* else Sighting{};
            absent_at = @min(absent_at orelse sighting.absent_at, sighting.absent_at);
            // A node that is not behind has no excuse for a fault, which the failover then counts and retries.
            if (result == .not_found and self.isUsable(sighting.found_on)) appendNew(&ids, sighting.found_on);
        }
        const floor = absent_at orelse return ids.items;
        const own = self.ownNode() orelse return ids.items;
        var ahead: [node_heights.max_nodes]*const Node = undefined;
        var count: usize = 0;
        for (self.pool.nodes()) |*node| if (node != own and node.mayHave(self.now) > floor and self.isAhead(node, own)) {
            ahead[count] = node;
            count += 1;
        };
        std.sort.insertion(*const Node, ahead[0..count], self.now, isHigher);
        for (ahead[0..count]) |node| appendNew(&ids, node.id);
        return ids.items;
    }

    /// Read-your-writes: a batch or list is retried as a whole, and another node may lack what was just sent to this one.
    fn hasFreshWrite(self: Response) bool {
        if (self.request.count == 1) return false;
        for (self.request.all()) |item| {
            const sighting = get(item.key, self.now) orelse continue;
            if (sighting.written_to == self.server and self.now - sighting.written_at < ttl_ms) return true;
        }
        return false;
    }

    /// Whether to retry on a node that has had an item. The other parts of a batch or list must not become older.
    fn isUsable(self: Response, server: u64) bool {
        if (server == 0 or server == self.server) return false;
        if (self.request.shape == .single) return true;
        return !self.isAhead(self.ownNode() orelse return true, self.nodeWithId(server) orelse return true);
    }

    /// Whether `node` is known to have a block that `other` may have lacked when it got the request.
    fn isAhead(self: Response, node: *const Node, other: *const Node) bool {
        const height = node.height(self.now);
        const others_height = other.height(self.now) -| @intFromBool(self.hasAdvanced(other));
        const shown = @min(@max(node.reported, node.claimed), node.mayHave(self.now));
        if (shown > others_height) return true; // a client has seen that block
        return !self.is_paid and height > others_height +| self.blocksBetween(other.changed_at, node.changed_at);
    }

    /// The blocks that a node gains between two probes.
    fn blocksBetween(self: Response, earlier: i64, later: i64) u64 {
        const gap: u64 = @intCast(std.math.clamp(later -| earlier, 0, max_probe_gap_ms));
        const block_ms = self.pool.block_ms;
        return if (block_ms == 0 or gap < block_ms) 0 else gap / block_ms + 1;
    }

    /// Whether the node's known height has changed while it had the request.
    fn hasAdvanced(self: Response, node: *const Node) bool {
        return node.changed_at >= self.request.at;
    }

    fn ownNode(self: Response) ?*const Node {
        return self.nodeWithId(self.server);
    }

    fn nodeWithId(self: Response, id: u64) ?*const Node {
        return self.pool.byId(id);
    }
};

fn isHigher(now: i64, node: *const Node, other: *const Node) bool {
    return node.mayHave(now) > other.mayHave(now);
}

fn appendNew(ids: *std.ArrayList(u64), id: u64) void {
    if (std.mem.findScalar(u64, ids.items, id) == null) ids.appendBounded(id) catch {};
}
