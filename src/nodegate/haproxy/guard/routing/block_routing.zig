//! Routing by height: picks a node that has the block which a request needs (`Blocks.newest`). The HAProxy rules are in
//! config/backend/affinity.py; requests that must wait for a block are handled in relay/routing/blocks.py.

const std = @import("std");
const accounts = @import("../accounts.zig");
const api = @import("../lua.zig");
const blocks = @import("../validation/blocks.zig");
const cache = @import("../cache/lookup.zig");
const clock = @import("../clock.zig");
const decisions = @import("../decision.zig");
const floors = @import("../chain/floors.zig");
const guard = @import("../guard.zig");
const haproxy = @import("../internals/converters.zig");
const node_heights = @import("../chain/node_heights.zig");
const sessions = @import("../keys/sessions.zig");
const shortlist = @import("shortlist.zig");
const writes = @import("../chain/writes.zig");
const Lua = api.Lua;
const eql = std.mem.eql;

/// A special server name that hands the choice of node to the relay. It is used when some nodes may lack a block that
/// the request cannot do without, such as the end of a range of logs.
const undecided = "?";

/// The most bytes of one node's line in the list that reports to Lua which nodes have a block.
const max_line_bytes = 280;
threadlocal var output: [shortlist.max_nodes * max_line_bytes]u8 = undefined;

/// What routing by height needs to know about a request.
const Request = struct {
    pool: []const u8,
    /// The height of the newest block that the request needs; 0 if it names no recent block. Reserved values mean that
    /// the request reads pending state, or a block of unknown height. A large offset is added if the block is the end
    /// of a range, because a node without that block would silently cut the range short. See `Blocks.newest`.
    newest: u64,
    client: []const u8,
    /// The key that load balancing hashes: a sticky client's session, or else a random number.
    affinity: []const u8,
    /// The id of the server that last served the client; 0 if unknown.
    last_server: u64,
    decision: []const u8 = "",
    is_batch: bool = false,
};

/// The server name of a node that has the block which the request needs, or `undecided` if the relay must choose. Empty
/// if normal load balancing applies, as when all nodes have the block or none is known to.
fn serverWith(request: Request, now: i64) []const u8 {
    if (request.newest == blocks.pending) return "";
    const is_required = request.newest >= blocks.required;
    // The load-balancing key is a session for a sticky client, and a random decimal number for any other.
    const is_sticky = std.mem.findNone(u8, request.affinity, "0123456789") != null;
    const is_named = request.newest != 0 and request.newest != decisions.any_block;
    // A client that has just sent a transaction stays with its node, which knows the transaction before it is in a
    // block.
    const is_writer = !is_named and writes.isWriter(request.pool, request.client, now);
    if (is_writer and request.newest == 0) return "";
    // A batch that may ask about new blocks or transactions goes to an up-to-date node from the start. A retry could
    // not repair a null result deep in its response, because the guard reads only the beginning.
    const has_batched_lookups = request.is_batch and request.newest != 0;
    const needs_newest = has_batched_lookups and !is_named and !is_writer;
    var height: u64 = 0;
    if (is_named) {
        height = request.newest % blocks.required;
    } else if (!needs_newest) {
        height = seenHeight(request.pool, is_sticky);
    }
    defer node_heights.unlock();
    const pool = node_heights.lock(request.pool) orelse return "";
    const has_rewound = pool.hasUnprobedRewind();
    if (is_required) {
        const may_be_missing = pool.height != null and (height > pool.common or has_rewound);
        return if (may_be_missing) undecided else "";
    }
    // In a pool with third parties that is too large for the daemon to send all nodes' heights, a request that names no
    // block is left to load balancing. Most third parties have no known height there, so routing by height would divert
    // all their clients to the few trusted nodes.
    if (pool.trust.has_third_parties and !pool.is_complete and !is_named) return "";
    // A client that has just sent a transaction to a third party is not diverted. Other nodes may not know the
    // transaction yet, and a call for which they return null is never retried on a third party.
    if (is_writer and pool.trust.has_third_parties and !pool.trust.includes(ownServer(pool, request, now))) return "";
    if (needs_newest) {
        height = @max(atMostReached(pool, pool.height orelse 0, now), pool.greatestClaimedHeight(now));
    } else if (has_rewound and !is_named) {
        // The chain has just gone back, so the block that clients have seen may no longer exist. The required height is
        // therefore capped at the highest trusted node's.
        height = atMostReached(pool, height, now);
    } else if (is_named and has_batched_lookups and !pool.hasReached(height, now)) {
        // No node has the highest block that the batch asks for. Its other calls still need recent blocks, so it goes
        // to the highest node.
        height = @min(height, @max(pool.greatestHeight(now), pool.greatestClaimedHeight(now)));
    }
    // A batch normally goes to a node that is known to have the block it needs. If there is none, a node that has only
    // mentioned that block, as in a preconfirmed transaction receipt, is the next best choice.
    const trusts_claim = has_batched_lookups and !pool.hasReached(height, now);
    if (height == 0 or (height <= pool.level and !has_rewound)) return "";
    const need: Need = .{
        .pool = pool,
        .height = height,
        .trusts_claim = trusts_claim,
        .trusts_probe = is_named or needs_newest,
        .now = now,
    };
    const own_id = ownServer(pool, request, now);
    if (if (is_sticky) pool.byId(own_id) else null) |own| {
        // The client stays with its usual node if that has the needed block. A third party is not selected by name but
        // left to load balancing, so that it cannot keep a client after its weight has changed.
        if (need.isMetBy(own, true)) return if (pool.trust.includes(own.id)) copy(own.name()) else "";
    }
    const hash = std.hash.Wyhash.hash(if (is_sticky) 0 else @bitCast(now), request.affinity);
    return copy((pool.table.choose(hash, need) orelse return "").name());
}

fn atMostReached(pool: *node_heights.Pool, height: u64, now: i64) u64 {
    return if (pool.hasReached(height, now)) height else pool.greatestHeight(now);
}

/// The block that a request needs, and what counts as evidence that a node has it.
const Need = struct {
    pool: *const node_heights.Pool,
    height: u64,
    /// A node qualifies if it has only mentioned the needed block, as in a transaction receipt that may be
    /// preconfirmed.
    trusts_claim: bool,
    /// The daemon's probes count as evidence that a node has the needed block, besides the node's responses. This is
    /// set only for requests that name a block or need the newest one. For other requests, a probe is too weak a reason
    /// to change nodes: the client's usual node may only seem lower because it was probed earlier.
    trusts_probe: bool,
    now: i64,

    fn isMetBy(self: Need, node: *const node_heights.Node, counts_probe: bool) bool {
        const reported = if (self.trusts_claim) node.claimedHeight(self.now) else node.recent(self.now);
        return reported >= self.height or (counts_probe and node.probedHeight() >= self.height);
    }

    /// True if the request may be diverted to the node.
    pub fn accepts(self: Need, node: *const node_heights.Node) bool {
        return self.isMetBy(node, self.trusts_probe and node.preferred) and self.pool.trust.includes(node.id);
    }
};

/// The server id of the client's usual node; 0 if unknown. It is normally the client's last server, from HAProxy's
/// stick table. In two cases the guard uses the node that it last saw load balancing choose instead:
///
/// - The client has an API key, so the stick table's entry may stem from another address or pool.
/// - The pool has third parties, so the entry may name a trusted node to which one request was diverted.
fn ownServer(pool: *node_heights.Pool, request: Request, now: i64) u64 {
    const is_known = request.last_server != 0 and !pool.trust.has_third_parties;
    if (is_known and !accounts.hasKey(request.decision)) return request.last_server;
    return homeOf(pool, request.pool, request.client, now);
}

/// The id of the server that load balancing last chose for a client; 0 if unknown. Unlike HAProxy's stick table, this
/// also covers clients that are exempt from limits.
fn homeOf(pool: *node_heights.Pool, name: []const u8, session: []const u8, now: i64) u64 {
    return node_heights.client(pool, floors.keyOf(name, session), now).home;
}

/// The height that a node should have for a request that names no block. For a sticky client, it is the last block sent
/// to subscribers, which may have come from another node than the client's. Any other client may have seen any node's
/// head, so it needs the pool's head.
fn seenHeight(name: []const u8, is_sticky: bool) u64 {
    const store = cache.lock();
    defer cache.unlock();
    const pool = store.pools.getPtr(name) orelse return 0;
    return if (is_sticky) pool.announced else pool.head;
}

fn copy(text: []const u8) []const u8 {
    @memcpy(output[0..text.len], text);
    return output[0..text.len];
}

/// The name of a server that has the block which a request needs, `?` if the relay must choose, or empty for normal
/// load balancing. `input` is the pool's name, the load-balancing key and the guard's decision on the request, joined
/// by `|`.
fn serverFor(input: []const u8, last_server: i64) []const u8 {
    var each = std.mem.splitScalar(u8, input, '|');
    const pool = each.first();
    const affinity = each.next() orelse return "";
    const decision = each.rest();
    return serverWith(.{
        .pool = pool,
        .newest = decisions.newestOf(decision),
        .client = sessions.of(decision),
        .affinity = affinity,
        .last_server = @intCast(@max(0, last_server)),
        .decision = decision,
        .is_batch = (decisions.numberPart(decision, .batch_size) orelse 1) > 1,
    }, clock.monotonic());
}

/// Read-your-writes: true if the request must go to its client's usual node, however busy that is. `input` is
/// POOL|DECISION.
fn needsOwnNode(input: []const u8) bool {
    var each = std.mem.splitScalar(u8, input, '|');
    const pool = each.first();
    const decision = each.rest();
    const class = decisions.extract(decision, .class);
    const newest = decisions.newestOf(decision);
    const is_cheap = eql(u8, class, "read");
    if (eql(u8, class, "write") or (newest == blocks.pending and is_cheap)) return true;
    if (newest != blocks.pending and !(newest == decisions.any_block and is_cheap)) return false;
    return writes.isWriter(pool, sessions.of(decision), clock.monotonic());
}

// ---- Native converters

pub fn register() !void {
    try haproxy.addConverter("nodegate_block_server", blockServer, 0);
    try haproxy.addConverter("nodegate_own_node", ownNode, 0);
}

/// Converter: yield the name of a server that has the block which the request needs, or `?` if the relay must choose.
/// The input is POOL|AFFINITY|DECISION. There is no sample if normal load balancing applies.
fn blockServer(_: ?*const anyopaque, sample: *haproxy.Sample, _: ?*anyopaque) callconv(.c) c_int {
    // The input stays valid without a copy, because fetching the client's last server from the stick table, below,
    // overwrites none of HAProxy's scratch buffers.
    const input = sample.bytes();
    const found = serverFor(input, if (haproxy.fetch(.sc1_get_gpt0, sample)) sample.value.number else 0);
    haproxy.setString(sample, found);
    return @intFromBool(found.len > 0);
}

/// Converter: yield 1 if read-your-writes needs the client's usual node, and otherwise 0. The input is POOL|DECISION.
fn ownNode(_: ?*const anyopaque, sample: *haproxy.Sample, _: ?*anyopaque) callconv(.c) c_int {
    haproxy.setString(sample, copy(if (needsOwnNode(sample.bytes())) "1" else "0"));
    return 1;
}

// ---- Lua

/// required_block(DECISION): the height that a node must have to serve the request, such as the end of a range of logs;
/// nil if there is none.
fn luaRequiredBlock(lua: *Lua) callconv(.c) c_int {
    const newest = decisions.newestOf(api.toString(lua, 1));
    return if (newest < blocks.required) 0 else api.pushInteger(lua, @intCast(newest % blocks.required));
}

/// home_of(POOL, DECISION): return the id of the server that load balancing last chose for the client; 0 if unknown.
fn luaHomeOf(lua: *Lua) callconv(.c) c_int {
    const name = api.toString(lua, 1);
    const session = sessions.of(api.toString(lua, 2));
    const home = if (node_heights.lock(name)) |pool| homeOf(pool, name, session, clock.monotonic()) else 0;
    node_heights.unlock();
    return api.pushInteger(lua, @intCast(home));
}

/// The criteria for listing nodes for a request that needs a given block: whether a node is in service, and whether it
/// has reached the block.
const ByBlock = struct {
    pool: *const node_heights.Pool,
    block: u64,
    now: i64,

    pub fn isUsable(self: ByBlock, node: *const node_heights.Node) bool {
        return node.listed or !self.pool.is_complete;
    }

    pub fn suffices(self: ByBlock, node: *const node_heights.Node) bool {
        return node.height(self.now) >= self.block;
    }
};

/// nodes_by_block(POOL, BLOCK, QUERY...): list which nodes have reached the height BLOCK. Return a string with a line
/// `ID PREFERRED HAS_BLOCK SERVER` per node, and whether the chain can have reached that height. PREFERRED is 1 for a
/// node in normal load balancing.
///
/// A pool of more than 48 nodes is not listed in full. The QUERY arguments (`shortlist.Query`) select some of its
/// nodes, and without them the result is nil.
fn luaNodesByBlock(lua: *Lua) callconv(.c) c_int {
    const name = api.toString(lua, 1);
    const block = api.toUnsigned(lua, 2);
    const query = shortlist.Query.read(lua, 3);
    const now = clock.monotonic();
    var lines: std.Io.Writer = .fixed(&output);
    var is_plausible = false;
    {
        // The lock is released before Lua allocates, which may raise an error.
        defer node_heights.unlock();
        if (node_heights.lock(name)) |pool| {
            if (query == null and shortlist.needsQuery(pool)) return 0;
            is_plausible = pool.isPlausible(block, now);
            const filter: ByBlock = .{ .pool = pool, .block = block, .now = now };
            for (shortlist.select(pool, query, &.{}, filter)) |node| {
                if (!filter.isUsable(node)) continue;
                const is_preferred = @intFromBool(node.preferred);
                const has_block = @intFromBool(filter.suffices(node));
                lines.print("{d} {d} {d} {s}\n", .{ node.id, is_preferred, has_block, node.name() }) catch break;
            }
        }
    }
    return api.pushString(lua, lines.buffered()) + api.pushBoolean(lua, is_plausible);
}

/// True if the named server is known to have the block, or any server if `server` is empty.
fn hasBlock(name: []const u8, block: u64, server: []const u8, now: i64) bool {
    defer node_heights.unlock();
    const pool = node_heights.lock(name) orelse return false;
    const filter: ByBlock = .{ .pool = pool, .block = block, .now = now };
    const nodes = if (server.len == 0) pool.nodes() else (pool.find(server) orelse return false)[0..1];
    for (nodes) |*node| if (filter.isUsable(node) and filter.suffices(node)) return true;
    return false;
}

/// has_block(POOL, BLOCK, SERVER): true if the server is known to have the block, or any server if SERVER is empty.
fn luaHasBlock(lua: *Lua) callconv(.c) c_int {
    const is_known = hasBlock(api.toString(lua, 1), api.toUnsigned(lua, 2), api.toString(lua, 3), clock.monotonic());
    return api.pushBoolean(lua, is_known);
}

/// set_node_heights(POOL, REPORT): store REPORT, the daemon's list of the pool's nodes and their heights. Return false
/// if it is malformed.
fn luaSetNodeHeights(lua: *Lua) callconv(.c) c_int {
    const report = api.toString(lua, 2);
    node_heights.update(api.toString(lua, 1), report, clock.monotonic()) catch return api.pushBoolean(lua, false);
    return api.pushBoolean(lua, true);
}

/// set_trusted(POOL, REPORT): apply the daemon's list of trusted nodes; false if the list is invalid.
fn luaSetTrusted(lua: *Lua) callconv(.c) c_int {
    node_heights.setTrust(api.toString(lua, 1), api.toString(lua, 2)) catch return api.pushBoolean(lua, false);
    return api.pushBoolean(lua, true);
}

/// is_trusted(POOL, SERVER_ID): true if the server is a trusted node. With the id 0, true if all nodes are.
fn luaIsTrusted(lua: *Lua) callconv(.c) c_int {
    return api.pushBoolean(lua, node_heights.isTrusted(api.toString(lua, 1), api.toUnsigned(lua, 2)));
}

pub const functions = .{
    .{ "set_trusted", luaSetTrusted },
    .{ "is_trusted", luaIsTrusted },
    .{ "required_block", luaRequiredBlock },
    .{ "nodes_by_block", luaNodesByBlock },
    .{ "home_of", luaHomeOf },
    .{ "set_node_heights", luaSetNodeHeights },
    .{ "has_block", luaHasBlock },
};

// ---- C API, for tests

export fn routing_update(pool: guard.String, text: guard.String, now: i64) bool {
    node_heights.update(pool.slice(), text.slice(), now) catch return false;
    return true;
}

export fn routing_report(pool: guard.String, id: guard.String, server: guard.String, height: u64, now: i64) bool {
    const shown: floors.Shown = .{ .block = .{ .height = height }, .evidence = .present };
    return node_heights.report(pool.slice(), id.slice(), server.slice(), shown, null, now);
}

/// Write the name of the server that routing by height chooses to `out`, which must hold 255 bytes. Return its length.
export fn routing_server_with(
    pool: guard.String,
    newest: u64,
    client: guard.String,
    last_server: u64,
    now: i64,
    out: [*]u8,
) usize {
    const request: Request = .{
        .pool = pool.slice(),
        .newest = newest,
        .client = client.slice(),
        .affinity = client.slice(),
        .last_server = last_server,
    };
    const found = serverWith(request, now);
    @memcpy(out[0..found.len], found);
    return found.len;
}
