//! The table of a pool's nodes, with lookup by id or name, and random choice. Needs the lock of `shared.zig`.
//!
//! A pool starts with an array for 96 nodes, which is searched linearly. When it outgrows that, it moves for good to
//! one of a few preallocated tables with hash indexes (`Large`). So small pools pay neither memory nor time for large
//! ones.

const std = @import("std");
const block_history = @import("block_history.zig");
const shared = @import("../shared.zig");
const Block = block_history.Block;
const Node = @import("node_heights.zig").Node;

/// Nodes tracked per pool. The daemon lists at most half, which leaves space for those that have just left service.
const max_nodes = 2048;
const small_capacity = 96;
/// The most nodes of a pool that the guard lists in full for its Lua code. Of a larger pool, Lua gets a selection.
pub const few_nodes = 48;
/// How many random nodes of a large pool are tried in search of a suitable one, before all nodes are scanned.
const max_draws = 32;

/// A hash table with linear probing. An entry is a node's position plus one, or 0.
const Index = struct {
    entries: [2 * max_nodes]u16,

    fn add(self: *Index, hash: u64, position: usize) void {
        for (0..self.entries.len) |offset| {
            const entry = &self.entries[(hash +% offset) % self.entries.len];
            if (entry.* != 0) continue;
            entry.* = @intCast(position + 1);
            return;
        }
    }

    fn find(self: *const Index, nodes: []Node, hash: u64, key: anytype, comptime matches: anytype) ?*Node {
        for (0..self.entries.len) |offset| {
            const entry = self.entries[(hash +% offset) % self.entries.len];
            if (entry == 0) break;
            // The bounds check is needed because an HAProxy worker that is killed during an update may leave index
            // entries that point beyond the last node.
            if (entry <= nodes.len and matches(&nodes[entry - 1], key)) return &nodes[entry - 1];
        }
        return null;
    }
};

/// The nodes of one large pool, with hash indexes and with caches that save scanning all nodes. Zeroed memory is an
/// empty table.
pub const Large = struct {
    count: usize,
    by_id: Index,
    by_name: Index,
    /// A cache of recent blocks for which no trusted node has a different hash, indexed by height modulo 64. It saves
    /// comparing each node's new block with all other nodes.
    unrivalled: [64]Block,
    /// A block that all nodes in normal load balancing had, and when. Requests of clients that have seen nothing newer
    /// can be routed without checking every node.
    common_floor: struct { block: Block, at: block_history.Stamp },
    slots: [max_nodes]Node,

    fn nodes(self: *Large) []Node {
        return self.slots[0..self.count];
    }

    noinline fn byId(self: *Large, id: u64) ?*Node {
        return self.by_id.find(self.nodes(), std.hash.int(id), id, hasId);
    }

    noinline fn byName(self: *Large, name: []const u8) ?*Node {
        return self.by_name.find(self.nodes(), std.hash.Wyhash.hash(0, name), name, hasName);
    }

    fn index(self: *Large, position: usize) void {
        const node = &self.slots[position];
        self.by_id.add(std.hash.int(node.id), position);
        self.by_name.add(std.hash.Wyhash.hash(0, node.name()), position);
    }

    fn reindex(self: *Large) void {
        @memset(&self.by_id.entries, 0);
        @memset(&self.by_name.entries, 0);
        // Nodes in service are indexed first, because one may have taken over the id of a node that has left.
        for (self.nodes(), 0..) |*node, position| if (node.listed) self.index(position);
        for (self.nodes(), 0..) |*node, position| if (!node.listed) self.index(position);
    }
};

fn hasId(node: *const Node, id: u64) bool {
    return node.id == id;
}

fn hasName(node: *const Node, name: []const u8) bool {
    return std.mem.eql(u8, node.name(), name);
}

/// Scratch space for the candidates of a random choice among nodes, protected by the lock of `shared.zig`. The array is
/// global, because a stack or thread-local array would be initialised in full.
var candidates: [max_nodes]*Node = undefined;

pub const NodeTable = struct {
    slots: [small_capacity]Node = undefined,
    /// The number of `slots` in use; 0 once the nodes have moved to a `Large` table.
    count: usize = 0,
    /// The index of the shared table for large pools that holds this pool's nodes; null while they fit into `slots`.
    large_index: ?u16 = null,

    pub fn large(self: *const NodeTable) ?*Large {
        return shared.largeTable(self.large_index orelse return null);
    }

    pub fn all(self: *NodeTable) []Node {
        return if (self.large()) |table| table.nodes() else self.slots[0..self.count];
    }

    pub fn byId(self: *NodeTable, id: u64) ?*Node {
        for (self.slots[0..self.count]) |*node| if (hasId(node, id)) return node;
        return (self.large() orelse return null).byId(id);
    }

    pub fn byName(self: *NodeTable, name: []const u8) ?*Node {
        for (self.slots[0..self.count]) |*node| if (hasName(node, name)) return node;
        return (self.large() orelse return null).byName(name);
    }

    /// Store a copy of `node`, and return it; null if the table is full. This invalidates pointers to other nodes.
    pub fn add(self: *NodeTable, node: *const Node) ?*Node {
        if (self.count == small_capacity) self.moveToLarge();
        if (self.large()) |table| {
            if (table.count == max_nodes) return null;
            table.slots[table.count] = node.*;
            table.index(table.count);
            table.count += 1;
            return &table.slots[table.count - 1];
        }
        if (self.count == small_capacity) return null;
        self.slots[self.count] = node.*;
        self.count += 1;
        return &self.slots[self.count - 1];
    }

    fn moveToLarge(self: *NodeTable) void {
        const index = shared.takeLargeTable() orelse return;
        const table = shared.largeTable(index);
        @memcpy(table.slots[0..small_capacity], &self.slots);
        table.count = small_capacity;
        table.reindex();
        self.large_index = index;
        self.count = 0;
    }

    /// Keep the first `count` nodes, and rebuild the indexes. Call this after any change of the nodes' positions or
    /// ids.
    pub fn truncate(self: *NodeTable, count: usize) void {
        if (self.large()) |table| {
            table.count = count;
            table.common_floor.at = 0;
            table.reindex();
        } else {
            self.count = count;
        }
    }

    /// Choose a node for which `filter.accepts` returns true; null if there is none. With a random `seed`, all are
    /// equally likely.
    pub fn choose(self: *NodeTable, seed: u64, filter: anytype) ?*Node {
        const nodes = self.all();
        if (nodes.len > few_nodes) {
            var random: std.Random.SplitMix64 = .init(seed);
            for (0..max_draws) |_| {
                const node = &nodes[random.next() % nodes.len];
                if (filter.accepts(node)) return node;
            }
        }
        var count: usize = 0;
        for (nodes) |*node| if (filter.accepts(node)) {
            candidates[count] = node;
            count += 1;
        };
        return if (count == 0) null else candidates[seed % count];
    }
};
