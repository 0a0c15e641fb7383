//! Selects the nodes that the guard lists for HAProxy's Lua code, as candidates for a request that waits or is retried.
//! Lua is too slow to go through all nodes of a large pool, so it gets only those that it asks for, and a few more from
//! the request's lane.
//!
//! config/retries/record.lua reads the list. Everything here needs the lock of `shared.zig`.

const std = @import("std");
const api = @import("../lua.zig");
const node_heights = @import("../chain/node_heights.zig");
const few_nodes = @import("../chain/node_table.zig").few_nodes;
const Node = node_heights.Node;
const Pool = node_heights.Pool;

/// The most nodes that the guard lists for Lua as candidates for one request.
pub const max_nodes = 64;
/// How many candidates for a request the guard lists from each of four groups of a large pool's nodes: in normal load
/// balancing or not, and with the needed block or not. Several are needed, because Lua then rules out nodes that are
/// down or have failed the request.
const per_group = 8;
const max_named = max_nodes - 4 * per_group;

comptime {
    std.debug.assert(few_nodes <= max_nodes);
}

/// The arguments from Lua by which a few nodes of a large pool are selected.
pub const Query = struct {
    /// The server ids of the lane, as an array of `u32`.
    lane: []const u8,
    /// The nodes that must be among the selected candidates, separated by spaces. Each is a server name, or `#` and a
    /// server id.
    named: []const u8,
    /// A seed that decides at which of the lane's servers the search for candidates starts.
    turn: u64,

    /// Read a query from the Lua arguments LANE, NAMED and TURN, starting at `index`; null if they are absent.
    pub fn read(lua: *api.Lua, index: c_int) ?Query {
        if (!api.toBoolean(lua, index)) return null;
        return .{
            .lane = api.toString(lua, index),
            .named = api.toString(lua, index + 1),
            .turn = @bitCast(api.toInteger(lua, index + 2)),
        };
    }
};

/// True if the pool has too many nodes to list them all for Lua, which must then pass criteria for a selection.
pub fn needsQuery(pool: *Pool) bool {
    return pool.nodes().len > few_nodes;
}

/// The storage for the result of `select`, protected by the lock of `shared.zig`.
var buffer: [max_nodes]*Node = undefined;

/// Return all nodes of a small pool, or a selection from a large one. The result is valid until the next call.
///
/// - `query`: the lane to select from, and nodes that Lua wants included.
/// - `required`: the server ids of further nodes to include.
/// - `filter`: has the methods `isUsable`, which all other selected nodes must pass, and `suffices`, which says whether
///   a node has the block that the request needs. Some nodes with the block and some without are selected.
pub fn select(pool: *Pool, query: ?Query, required: []const u64, filter: anytype) []const *Node {
    var list: std.ArrayList(*Node) = .initBuffer(&buffer);
    if (!needsQuery(pool)) {
        for (pool.nodes()) |*node| list.appendAssumeCapacity(node);
        return list.items;
    }
    const asked = query orelse return list.items;
    for (required) |id| addNamed(&list, pool.byId(id));
    var words = std.mem.tokenizeScalar(u8, asked.named, ' ');
    while (words.next()) |word| addNamed(&list, nodeNamed(pool, word));
    const named = list.items;
    const ids = std.mem.bytesAsSlice(u32, asked.lane[0 .. asked.lane.len - asked.lane.len % @sizeOf(u32)]);
    const start = std.hash.int(asked.turn);
    var counts: [2][2]usize = @splat(@splat(0));
    for (0..ids.len) |offset| {
        const node = pool.byId(ids[(start % ids.len + offset) % ids.len]) orelse continue;
        const groups = &counts[@intFromBool(node.preferred)];
        if (groups[0] == per_group and groups[1] == per_group) continue;
        if (!filter.isUsable(node) or !pool.trust.includes(node.id)) continue;
        const count = &groups[@intFromBool(filter.suffices(node))];
        if (count.* == per_group or contains(named, node)) continue;
        count.* += 1;
        list.appendAssumeCapacity(node);
    }
    return list.items;
}

fn nodeNamed(pool: *Pool, word: []const u8) ?*Node {
    const digits = std.mem.cutPrefix(u8, word, "#") orelse return pool.find(word);
    return pool.byId(std.fmt.parseInt(u64, digits, 10) catch return null);
}

fn addNamed(list: *std.ArrayList(*Node), found: ?*Node) void {
    const node = found orelse return;
    if (list.items.len < max_named and !contains(list.items, node)) list.appendAssumeCapacity(node);
}

fn contains(nodes: []const *Node, node: *Node) bool {
    return std.mem.findScalar(*Node, nodes, node) != null;
}
