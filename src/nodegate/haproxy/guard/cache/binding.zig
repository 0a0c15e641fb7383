//! The cache's HAProxy binding: native converters, and the Lua functions that `binding.lua` calls.

const std = @import("std");
const cache = @import("lookup.zig");
const api = @import("../lua.zig");
const haproxy = @import("../internals/converters.zig");
const dispatch = @import("dispatch.zig");
const heap = @import("../internals/heap.zig");
const sessions = @import("../keys/sessions.zig");
const pools = @import("../pools.zig");
const clock = @import("../clock.zig");
const decisions = @import("../decision.zig");
const policies = @import("../validation/policy.zig");
const Lua = api.Lua;
const Sample = haproxy.Sample;
const append = @import("keys.zig").append;
const poolOf = @import("miss.zig").poolOf;
const toString = api.toString;

threadlocal var out: [cache.max_output_bytes]u8 = undefined;
/// The length of the code, such as `hit--`, that starts the output of a cache lookup and tells HAProxy what to do.
const action_bytes = 5;

fn execute(writer: *std.Io.Writer, kind: @FieldType(dispatch.Operation, "kind")) []const u8 {
    var operation: dispatch.Operation = .{ .now = clock.monotonic(), .out = writer, .kind = kind };
    return operation.execute();
}

/// Run a cache operation whose output fits into this thread's buffer, and return the output.
fn executeShort(kind: @FieldType(dispatch.Operation, "kind")) []const u8 {
    var writer: std.Io.Writer = .fixed(&out);
    return execute(&writer, kind);
}

/// Run a cache operation and return its output, which is limited to what fits into an HAProxy buffer.
fn executeLookup(policy: *const policies.Policy, kind: @FieldType(dispatch.Operation, "kind")) []const u8 {
    var writer: std.Io.Writer = .fixed(out[0..cache.outputLimit(policy)]);
    return execute(&writer, kind);
}

// ---- Native converters

threadlocal var input_copy: [cache.max_output_bytes]u8 = undefined;

pub fn register() !void {
    try haproxy.addConverter("nodegate_cache_lookup", lookup, 0);
    try haproxy.addConverter("nodegate_cache_split", split, 0);
    try haproxy.addConverter("nodegate_cache_store", storeResponse, 0);
    try haproxy.addConverter("nodegate_logged", logged, 0);
}

/// Copy the sample's string, which the next fetch may overwrite.
fn copySample(sample: *const Sample) ?[]const u8 {
    const found = sample.bytes();
    if (found.len > input_copy.len) return null;
    @memcpy(input_copy[0..found.len], found);
    return input_copy[0..found.len];
}

/// Converter: look the current request up in the head cache. The input is the pool's name and the guard's validation
/// result, as POOL|DECISION. The output tells HAProxy to serve a cached response, to wait or to forward the request
/// (see `lookup.zig`). There is none if the cache does not apply.
fn lookup(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    return convert(sample, .lookup);
}

/// Converter: report which calls of the current batch are cached, so that only the others need go to a node. The output
/// has a digit per call: `101` means that only the second is uncached. There is no output if the batch should be
/// forwarded whole. The input is the pool's name, `|`, and the guard's validation result.
fn split(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    return convert(sample, .split);
}

const Mode = enum { lookup, split };

fn convert(sample: *Sample, kind: Mode) c_int {
    const input = copySample(sample) orelse return 0;
    const last_server = if (haproxy.fetch(.sc1_get_gpt0, sample)) sample.value.number else 0;
    const body = if (haproxy.fetch(.@"req.body", sample)) sample.bytes() else "";
    const headers = if (haproxy.fetch(.@"req.hdrs", sample)) sample.bytes() else "";
    const target = if (haproxy.fetch(.pathq, sample)) sample.bytes() else "";
    var each = std.mem.splitScalar(u8, input, '|');
    const pool = each.first();
    const decision = each.rest();
    // Trusted clients, recognised by having no rate limit account, bypass the head cache: see
    // docs/decisions/caching.md.
    if (decisions.extract(decision, .account).len == 0) return 0;
    var digits: [20]u8 = undefined;
    const policy = pools.policyOf(pool) orelse return 0;
    const requester: cache.Requester = .{
        .last_server = std.fmt.bufPrint(&digits, "{d}", .{last_server}) catch return 0,
        .client = sessions.of(decision),
        .pool = pool,
        .method = if (policy.form == .rest) decisions.extract(decision, .method) else "",
        .path = target,
        .headers = headers,
    };
    const found = executeLookup(policy, switch (kind) {
        .lookup => .{ .lookup = .{ .policy = policy, .requester = requester, .body = body } },
        .split => .{
            .split = .{ .policy = policy, .requester = requester, .body = body, .mixed = decisions.isMixed(decision) },
        },
    });
    haproxy.setString(sample, found);
    return @intFromBool(found.len > 0);
}

/// Converter: rewrite a request's access log fields for a cache hit, setting the cost to 0 and adding a field `cache`.
/// The input is `hit--` or `stale`, directly followed by the guard's validation result, which contains the fields.
fn logged(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    haproxy.setString(sample, withoutCost(copySample(sample) orelse return 0));
    return 1;
}

fn withoutCost(input: []const u8) []const u8 {
    if (input.len < action_bytes) return "";
    const action = std.mem.trimEnd(u8, input[0..action_bytes], "-");
    const decision = input[action_bytes..];
    const before, const after = decisions.aroundLoggedCost(decision) orelse return decision;
    var writer: std.Io.Writer = .fixed(&out);
    append(&writer, &.{ before, "0,\"cache\":\"", action, "\"", after }) catch return decision;
    return writer.buffered();
}

/// Converter: cache the current response. The input is the responding node's server id, `|`, and the string that the
/// request's cache lookup has returned.
fn storeResponse(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    const input = copySample(sample) orelse return 0;
    const body = if (haproxy.fetch(.@"res.body", sample)) sample.bytes() else "";
    const headers = if (haproxy.fetch(.@"res.hdrs", sample)) sample.bytes() else "";
    const server = if (haproxy.fetch(.srv_name, sample)) sample.bytes() else "";
    storeFrom(.lane, input, server, headers, body);
    return 0;
}

fn storeFrom(route: cache.Route, input: []const u8, server: []const u8, headers: []const u8, body: []const u8) void {
    const separator = std.mem.findScalar(u8, input, '|') orelse return;
    const line = input[separator + 1 ..];
    const policy = pools.policyOf(poolOf(line)) orelse return;
    _ = executeShort(.{ .store_response = .{
        .policy = policy,
        .node = .{ .id = input[0..separator], .server = server },
        .route = route,
        .miss_line = line,
        .headers = headers,
        .body = body,
    } });
}

// ---- Lua

/// store(INPUT, SERVER, HEADERS, BODY): cache a node's response, whose whole body a Lua filter has collected. INPUT is
/// the node's server id, `|`, and the string that the request's cache lookup has returned.
fn luaStore(lua: *Lua) callconv(.c) c_int {
    storeFrom(.fill, toString(lua, 1), toString(lua, 2), toString(lua, 3), toString(lua, 4));
    return 0;
}

/// read(ID): return the next chunk of a large or compressed cache hit; an empty string after its end.
fn luaRead(lua: *Lua) callconv(.c) c_int {
    return api.pushString(lua, executeShort(.{ .read = api.toUnsigned(lua, 1) }));
}

/// wait(MISS_LINE, LEADER_GONE): repeat the cache lookup for a request that waits for an identical call in flight, and
/// return the new output. MISS_LINE is the previous lookup's output. With LEADER_GONE, the request gives up on the
/// awaited call, and may go to a node in its place.
fn luaWait(lua: *Lua) callconv(.c) c_int {
    const miss_line = toString(lua, 1);
    const policy = pools.policyOf(poolOf(miss_line)) orelse return 0;
    const action = executeLookup(policy, .{ .poll = .{
        .policy = policy,
        .miss_line = miss_line,
        .leader_gone = api.toBoolean(lua, 2),
    } });
    return api.pushString(lua, action);
}

/// ended(MISS_LINE, DISCONNECTED): report that a request has ended without a cacheable response, which releases the
/// identical requests that wait for it. MISS_LINE is the output of its cache lookup, and DISCONNECTED is true if its
/// client has left.
fn luaEnded(lua: *Lua) callconv(.c) c_int {
    _ = executeShort(.{ .end = .{ .miss_line = toString(lua, 1), .disconnected = api.toBoolean(lua, 2) } });
    return 0;
}

/// update_pool(POOL, GENERATION, HEIGHT, MAX_LEAD, BLOCK_MS, IN_SYNC, STICKY, PAID): give the cache a pool's current
/// height and settings, as sent by the daemon. `PoolState` in `store.zig` explains the arguments.
fn luaUpdatePool(lua: *Lua) callconv(.c) c_int {
    _ = executeShort(.{ .update_pool = .{ .pool = toString(lua, 1), .state = .{
        .generation = @bitCast(api.toInteger(lua, 2)),
        .height = api.toUnsigned(lua, 3),
        .max_lead = api.toUnsigned(lua, 4),
        .block_ms = api.toInteger(lua, 5),
        .in_sync = api.toInteger(lua, 6) != 0,
        .sticky = api.toInteger(lua, 7) != 0,
        .paid = api.toInteger(lua, 8) != 0,
    } } });
    return 0;
}

/// set_trust(POOL, CHAIN, DISTRUSTED): set a pool's chain id, and the comma-separated server ids of the nodes whose
/// responses must not be cached.
fn luaSetTrust(lua: *Lua) callconv(.c) c_int {
    _ = executeShort(.{
        .set_trust = .{ .pool = toString(lua, 1), .chain = api.toUnsigned(lua, 2), .distrusted = toString(lua, 3) },
    });
    return 0;
}

/// set_epoch(POOL, NUMBER, FIRST_HEIGHT, UNTIL, ALLOWS_CHANGING): give the cache the current epoch of a pool's chain,
/// for results that are cached within one epoch. UNTIL is a Unix time in ms. `Epoch` in `epochs.zig` explains the
/// arguments.
fn luaSetEpoch(lua: *Lua) callconv(.c) c_int {
    _ = executeShort(.{ .set_epoch = .{ .pool = toString(lua, 1), .epoch = .{
        .number = api.toUnsigned(lua, 2),
        .first_height = api.toUnsigned(lua, 3),
        .until = api.toInteger(lua, 4) -| clock.sinceEpoch() +| clock.monotonic(),
        .allows_changing = api.toInteger(lua, 5) != 0,
    } } });
    return 0;
}

/// announce(POOL, HEIGHT, ID, SERVER, HASHES, IS_REORG, ADDRESSES): record a block that subscribers are about to
/// receive. `Announcement` in `store.zig` explains the arguments.
fn luaAnnounce(lua: *Lua) callconv(.c) c_int {
    const addresses = toString(lua, 7);
    _ = executeShort(.{ .announce = .{ .pool = toString(lua, 1), .block = .{
        .height = api.toUnsigned(lua, 2),
        .node = .{ .id = toString(lua, 3), .server = toString(lua, 4) },
        .hashes = toString(lua, 5),
        .is_reorg = api.toBoolean(lua, 6),
        .addresses = if (addresses.len > 0) addresses else null,
    } } });
    return 0;
}

/// list(): return a line `POOL METHOD BYTES` for each cache entry.
fn luaList(lua: *Lua) callconv(.c) c_int {
    return pushLines(lua, .list);
}

/// stats(): return the cache's counters, as a line `POOL HITS MISSES COALESCED ENTRIES BYTES` for each pool.
fn luaStats(lua: *Lua) callconv(.c) c_int {
    return pushLines(lua, .stats);
}

fn pushLines(lua: *Lua, kind: @FieldType(dispatch.Operation, "kind")) c_int {
    var lines: std.Io.Writer.Allocating = .init(std.heap.c_allocator);
    defer lines.deinit();
    return api.pushString(lua, execute(&lines.writer, kind));
}

/// purge(METHOD, TEXT): remove the cache entries of METHOD whose call contains TEXT, and return their number. An empty
/// argument matches all entries.
fn luaPurge(lua: *Lua) callconv(.c) c_int {
    const count = executeShort(.{ .purge = .{ .method = toString(lua, 1), .text = toString(lua, 2) } });
    heap.trim();
    return api.pushString(lua, count);
}

pub const functions = .{
    .{ "store", luaStore },
    .{ "wait", luaWait },
    .{ "ended", luaEnded },
    .{ "read", luaRead },
    .{ "update_pool", luaUpdatePool },
    .{ "set_trust", luaSetTrust },
    .{ "set_epoch", luaSetEpoch },
    .{ "announce", luaAnnounce },
    .{ "list", luaList },
    .{ "stats", luaStats },
    .{ "purge", luaPurge },
};
