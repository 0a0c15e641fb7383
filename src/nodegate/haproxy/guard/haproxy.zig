//! The guard's entry points inside HAProxy. They are exposed as functions for the guard's Lua program, and as native
//! converters, which HAProxy's rules call without Lua.

const std = @import("std");
const accounts = @import("accounts.zig");
const address_limits = @import("keys/address_limits.zig");
const block_routing = @import("routing/block_routing.zig");
const cache_binding = @import("cache/binding.zig");
const failover = @import("failover/binding.zig");
const converters = @import("internals/converters.zig");
const internals = @import("internals/internals.zig");
const latency = @import("latency/binding.zig");
const lookups = @import("failover/lookup_binding.zig");
const monotonic = @import("routing/monotonic.zig");
const api = @import("lua.zig");
const api_keys = @import("keys/binding.zig");
const guard = @import("guard.zig");
const validation = @import("validation/validator.zig");
const policies = @import("validation/policy.zig");
const pools = @import("pools.zig");
const decisions = @import("decision.zig");
const log_index = @import("routing/log_index.zig");
const sessions = @import("keys/sessions.zig");
const shared = @import("shared.zig");
const sockets = @import("sockets.zig");
const tagged_blocks = @import("chain/tagged_blocks.zig");
const tips = @import("routing/tips.zig");
const Lua = api.Lua;
const Sample = converters.Sample;
const fetch = converters.fetch;
const setString = converters.setString;

// ---- Lua

/// enable(HAPROXY_VERSION): set up what depends on HAProxy's private interfaces, and register the guard's converters.
/// Return the name of an interface that this build lacks, or nil.
fn luaEnable(lua: *Lua) callconv(.c) c_int {
    if (internals.enable(api.toString(lua, 1))) |lacking| return api.pushString(lua, lacking);
    register() catch return api.pushString(lua, "converters");
    return 0;
}

/// Check a request against its client's rate and concurrency limits. Return the name of the exceeded limit, such as
/// `budget-10s`, or null if the request may proceed.
inline fn admit(decision: []const u8, used: decisions.Usage) ?[]const u8 {
    const limits: decisions.Limits = .of(decision);
    const exceeded = limits.exceeded(used);
    if (decisions.isPlain(decision)) return exceeded;
    const key = accounts.publicKey(decision) orelse return exceeded;
    return address_limits.admit(key, decision, limits, exceeded);
}

/// Return one value of the guard's decision on a request, such as its cost or lane. The ids under which the client is
/// banned or kept on one node are computed here, from the decision's client address and API key.
inline fn partOf(decision: []const u8, comptime part: decisions.Part) []const u8 {
    return switch (part) {
        .client_id => accounts.clientId(decision),
        .key_client_id => accounts.keyClientId(decision),
        .key_session => sessions.ofKey(decision) orelse "",
        .uncrowded_key => sessions.uncrowdedKey(decision) orelse "",
        else => decisions.extract(decision, part),
    };
}

/// queue_delay(DECISION, UNITS_10S): the request's fair queuing delay in ms. See `decisions.queueDelay`.
fn luaQueueDelay(lua: *Lua) callconv(.c) c_int {
    const counted = decisions.extract(api.toString(lua, 1), .account).len > 0;
    return api.pushInteger(lua, decisions.queueDelay(if (counted) api.toInteger(lua, 2) else null));
}

/// cut(DECISION, PART): return the named field of the guard's decision on a request, such as `cost`. Returns nil if the
/// field is empty or unknown.
fn luaCut(lua: *Lua) callconv(.c) c_int {
    const part = std.meta.stringToEnum(decisions.Part, api.toString(lua, 2)) orelse return 0;
    const found = switch (part) {
        inline else => |known| partOf(api.toString(lua, 1), known),
    };
    if (found.len == 0) return 0;
    return api.pushString(lua, found);
}

/// panics(): the number of panics since the last call on any thread.
fn luaPanics(lua: *Lua) callconv(.c) c_int {
    return api.pushInteger(lua, @intCast(guard.panics.swap(0, .monotonic)));
}

/// The entry point for Lua: return the table of the guard's functions.
export fn luaopen_guard(lua: *Lua) c_int {
    api.createTable(lua);
    const own = .{
        .{ "cut", luaCut },
        .{ "queue_delay", luaQueueDelay },
        .{ "enable", luaEnable },
        .{ "panics", luaPanics },
    };
    inline for (own) |each| api.addFunction(lua, each[0], each[1]);
    const modules = .{
        api_keys,      failover, lookups,   pools,         block_routing, monotonic,
        cache_binding, shared,   log_index, tagged_blocks, sockets,       internals,
        latency,
    };
    inline for (modules) |module| {
        inline for (module.functions) |each| api.addFunction(lua, each[0], each[1]);
    }
    return 1;
}

// ---- Native converters

fn register() !void {
    try converters.addConverter("nodegate_guard", validate, 0);
    try converters.addConverter("nodegate_limit", exceededLimit, 0);
    try converters.addTypedConverter("nodegate_queue_delay", queueDelay, .{ .yields_number = true });
    try converters.addTypedConverter("nodegate_time", formatTime, .{ .takes_number = true });
    try converters.addConverter("nodegate_heights", heights, 0);
    inline for (comptime std.enums.values(decisions.Part)) |part| {
        const keyword = "nodegate_" ++ @tagName(part);
        try converters.addTypedConverter(keyword, Cut(part).convert, .{ .yields_number = decisions.isNumber(part) });
    }
    const modules = .{ api_keys, cache_binding, failover, lookups, block_routing, monotonic, tips, latency };
    inline for (modules) |module| try module.register();
}

/// The converter that takes a pool's name, validates the current request, and returns the decision.
fn validate(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    var name: [256]u8 = undefined;
    const input = sample.bytes();
    const pool = name[0..@min(name.len, input.len)];
    @memcpy(pool, input[0..pool.len]);
    var request: validation.Request = .{ .verb = "", .target = "", .headers = "", .body = "", .size = 0 };
    if (fetch(.@"req.body_size", sample)) request.size = @intCast(@max(0, sample.value.number));
    if (fetch(.method, sample)) request.verb = converters.verbOf(sample);
    if (fetch(.src, sample)) request.peer = converters.addressOf(sample);
    // The body is fetched before the target and the headers, because fetching it may move them in memory.
    if (fetch(.@"req.body", sample)) request.body = sample.bytes();
    if (fetch(.pathq, sample)) request.target = sample.bytes();
    if (fetch(.@"req.hdrs", sample)) request.headers = sample.bytes();
    setString(sample, pools.validate(pool, request));
    return 1;
}

/// The converter that takes a pool's name, and returns its head, finalized and pruning heights as `|`-separated
/// numbers.
fn heights(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    setString(sample, pools.formatHeights(sample.bytes()));
    return 1;
}

/// This thread's last formatted timestamp, cached so that the date is computed only once per second.
threadlocal var last: struct { second: u64 = 0, text: [24]u8 = "1970-01-01T00:00:00.000Z".* } = .{};

/// Converter: format a Unix time in ms as a UTC timestamp, such as 2026-12-23T19:30:45.123Z.
fn formatTime(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    const ms: u64 = @intCast(@max(0, sample.value.number));
    if (ms / 1000 != last.second) formatSecond(ms / 1000);
    last.text[20..23].* = policies.fixed(3, @intCast(ms % 1000));
    setString(sample, &last.text);
    return 1;
}

fn formatSecond(seconds: u64) void {
    // Days are counted from 1 March of the year 0 instead of from 1970. A year that starts in March ends with its leap
    // day, which simplifies computing the month.
    const days = seconds / 86_400 + 719_468;
    // An era is the Gregorian calendar's cycle of 400 years.
    const era = days / 146_097;
    const in_era = days % 146_097;
    const years = (in_era - in_era / 1460 + in_era / 36_524 - in_era / 146_096) / 365;
    const in_year = in_era - (365 * years + years / 4 - years / 100);
    const from_march = (5 * in_year + 2) / 153;
    const month = if (from_march < 10) from_march + 3 else from_march - 9;
    const year = era * 400 + years + @intFromBool(month < 3);
    const day = in_year - (153 * from_march + 2) / 5 + 1;
    const parts = [_]u64{ year, month, day, seconds / 3600 % 24, seconds / 60 % 60, seconds % 60 };
    const ends = [_]usize{ 4, 7, 10, 13, 16, 19 };
    var start: usize = 0;
    last = .{ .second = seconds, .text = "0000-00-00T00:00:00.000Z".* };
    for (parts, ends) |part, end| {
        var rest = part;
        var at = end;
        while (at > start and rest > 0) : (rest /= 10) {
            at -= 1;
            last.text[at] = '0' + @as(u8, @intCast(rest % 10));
        }
        start = end + 1;
    }
}

/// The converter that takes a decision, and returns the rate or concurrency limit that its request exceeds, if any.
fn exceededLimit(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    // The counter fetches below overwrite `sample`. This slice stays valid anyway, because they return integers and
    // leave its buffer alone.
    const decision = sample.bytes();
    var used: decisions.Usage = .{};
    if (fetch(.sc1_conn_cur, sample)) used.concurrent = sample.value.number;
    if (fetch(.sc1_gpc0_rate, sample)) used.units_10s = sample.value.number;
    if (fetch(.sc2_gpc0_rate, sample)) used.units_1m = sample.value.number;
    setString(sample, admit(decision, used) orelse return 0);
    return 1;
}

/// The converter that takes a decision and returns its request's fair queuing delay in ms.
fn queueDelay(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    const counted = decisions.extract(sample.bytes(), .account).len > 0 and fetch(.sc1_gpc0_rate, sample);
    converters.setNumber(sample, decisions.queueDelay(if (counted) sample.value.number else null));
    return 1;
}

/// Generate the HAProxy converter that extracts one field, such as the cost, from the guard's decision on a request.
/// Each field gets its own function, so that the compiler drops the code for all other fields.
fn Cut(comptime part: decisions.Part) type {
    return struct {
        fn convert(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
            if (comptime decisions.isNumber(part)) {
                converters.setNumber(sample, decisions.numberPart(sample.bytes(), part) orelse return 0);
                return 1;
            }
            const found = partOf(sample.bytes(), part);
            sample.value.text.area = @constCast(found.ptr);
            sample.value.text.data = found.len;
            sample.value.text.size = 0;
            return @intFromBool(found.len > 0);
        }
    };
}
