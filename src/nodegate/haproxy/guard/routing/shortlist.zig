//! Which of a pool's nodes Lua gets to see. It spends thousands of instructions on each, several times per waiting
//! request. So of a large pool it gets those that it names, and a few of each sort from the request's lane.
//! config/retries/record.lua is the other side. Needs the lock of `shared.zig`.

const std = @import("std");
const api = @import("../lua.zig");
const node_heights = @import("../chain/node_heights.zig");
const few_nodes = @import("../chain/node_table.zig").few_nodes;
const Node = node_heights.Node;
const Pool = node_heights.Pool;

/// The most nodes on a list.
pub const max_nodes = 64;
/// Of the preferred nodes and of the others: how many with what the request needs, and how many without. Several,
/// because Lua rules out those that are down or have failed the request.
const per_group = 8;
const max_named = max_nodes - 4 * per_group;

comptime {
    std.debug.assert(few_nodes <= max_nodes);
}

/// What Lua must supply for a large pool.
pub const Query = struct {
    /// The server ids of the lane, as an array of `u32`.
    lane: []const u8,
    /// The nodes that must be on the list, separated by spaces: names, or `#` and an id.
    named: []const u8,
    /// Decides where in the lane the search starts.
    turn: u64,

    /// From the arguments LANE, NAMED and TURN, starting at `index`; null if there are none.
    pub fn read(lua: *api.Lua, index: c_int) ?Query {
        if (!api.toBoolean(lua, index)) return null;
        return .{
            .lane = api.toString(lua, index),
            .named = api.toString(lua, index + 1),
            .turn = @bitCast(api.toInteger(lua, index + 2)),
        };
    }
};

/// True if `select` needs a `Query` for this pool.
pub fn needsQuery(pool: *Pool) bool {
    return pool.nodes().len > few_nodes;
}

/// The lock protects it.
var buffer: [max_nodes]*Node = undefined;

/// The list, valid until the next call. The nodes with the `required` ids are on it. Of the rest, it takes only trusted
/// ones for which `filter.isUsable(node)`, and sorts them by `filter.suffices(node)`.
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
