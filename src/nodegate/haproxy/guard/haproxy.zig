//! The HAProxy binding: functions for the guard's Lua program, and native converters that bypass Lua.
//!
//! HAProxy has no public API for converters, so the layout of its structs is verified at every start. If the layout is
//! not as expected, no native converters are registered, and HAProxy calls the guard through Lua instead.

const std = @import("std");
const accounts = @import("accounts.zig");
const ack_timeout = @import("failover/ack_timeout.zig");
const address_limits = @import("keys/address_limits.zig");
const block_routing = @import("routing/block_routing.zig");
const cache_binding = @import("cache/binding.zig");
const failover = @import("failover/binding.zig");
const half_close = @import("half_close.zig");
const host_header = @import("host_header.zig");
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
const allocator = std.heap.page_allocator;

// ---- Lua

/// register(): register the native converters; false if that is not possible.
fn luaRegister(lua: *Lua) callconv(.c) c_int {
    if (!native) register();
    return api.pushBoolean(lua, native);
}

extern "c" fn setenv(name: [*:0]const u8, value: [*:0]const u8, overwrite: c_int) c_int;

/// setenv(NAME, VALUE): set an environment variable for the configuration that HAProxy is parsing.
fn luaSetenv(lua: *Lua) callconv(.c) c_int {
    // The casts to C strings are safe, because Lua ends every string with NUL.
    const name: [*:0]const u8 = @ptrCast(api.toString(lua, 1).ptr);
    const value: [*:0]const u8 = @ptrCast(api.toString(lua, 2).ptr);
    return api.pushBoolean(lua, setenv(name, value, 1) == 0);
}

extern fn guard_log_target(descriptor: c_int) ?[*:0]const u8;

/// log_target(DESCRIPTOR): the HAProxy log target that writes to this pipe without dropping lines, or nil if this build
/// of HAProxy does not allow it. See `access_log.c`.
fn luaLogTarget(lua: *Lua) callconv(.c) c_int {
    const target = guard_log_target(@intCast(api.toInteger(lua, 1))) orelse return 0;
    return api.pushString(lua, std.mem.span(target));
}

/// limit(DECISION, CONCURRENT, UNITS_10S, UNITS_1M): return the name of the rate or concurrency limit that a request
/// would exceed, if any. The numbers are its client's requests in flight, and the compute units spent in the last 10
/// seconds and minute.
fn luaLimit(lua: *Lua) callconv(.c) c_int {
    const used: decisions.Usage = .{
        .concurrent = api.toInteger(lua, 2),
        .units_10s = api.toInteger(lua, 3),
        .units_1m = api.toInteger(lua, 4),
    };
    return api.pushString(lua, admit(api.toString(lua, 1), used) orelse return 0);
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

/// The entry point for Lua: install the guard's patches to HAProxy, and return the table of the guard's functions.
export fn luaopen_guard(lua: *Lua) c_int {
    ack_timeout.allowAtRunTime();
    half_close.install();
    host_header.allow();
    api.createTable(lua);
    const own = .{
        .{ "cut", luaCut },
        .{ "limit", luaLimit },
        .{ "queue_delay", luaQueueDelay },
        .{ "register", luaRegister },
        .{ "setenv", luaSetenv },
        .{ "log_target", luaLogTarget },
        .{ "panics", luaPanics },
    };
    inline for (own) |each| api.addFunction(lua, each[0], each[1]);
    const modules = .{
        api_keys,      failover, lookups,   pools, block_routing, monotonic,
        cache_binding, shared,   log_index, tips,  tagged_blocks, sockets,
    };
    inline for (modules) |module| {
        inline for (module.functions) |each| api.addFunction(lua, each[0], each[1]);
    }
    latency.addFunctions(lua);
    return 1;
}

// ---- Native converters

pub const Buffer = extern struct { size: usize, area: ?[*]u8, data: usize, head: usize };
/// The start of HAProxy's `struct sample`: the typed value that fetches and converters pass on.
pub const Sample = extern struct {
    flags: c_uint,
    type: c_int align(8),
    value: extern union {
        number: i64,
        v4: [4]u8,
        v6: [16]u8,
        text: Buffer,
        method: extern struct { known: u8, other: Buffer },
    },

    pub fn bytes(self: *const Sample) []const u8 {
        const found = self.value.text;
        return if (found.area) |area| area[0..found.data] else "";
    }
};
const Converter = extern struct {
    keyword: ?[*:0]const u8,
    process: ?*const fn (?*const anyopaque, *Sample, ?*anyopaque) callconv(.c) c_int,
    arguments: u64 = 0,
    check: ?*anyopaque = null,
    in_type: c_uint,
    out_type: c_uint,
    private: ?*anyopaque = null,
};
pub const Fetch = extern struct {
    keyword: ?[*:0]const u8,
    process: ?*const fn (?*const anyopaque, *Sample, [*:0]const u8, ?*anyopaque) callconv(.c) c_int,
    arguments: u64,
    check: ?*anyopaque,
    out_type: c_ulong,
    uses: c_uint,
    valid: c_uint,
    private: ?*anyopaque,

    /// Run this fetch on the request that `sample` belongs to; the result replaces the sample.
    pub fn of(self: *const Fetch, sample: *Sample) bool {
        return self.process.?(&no_arguments, sample, self.keyword.?, self.private) != 0;
    }
};
const no_arguments: [64]u64 = @splat(0);

const sample_register_convs = api.symbol(*const fn (*anyopaque) callconv(.c) void, "sample_register_convs");
const FindConverter = *const fn ([*]const u8, c_int) callconv(.c) ?*const Converter;
const FindFetch = *const fn ([*]const u8, c_int) callconv(.c) ?*const Fetch;
const find_sample_conv = api.symbol(FindConverter, "find_sample_conv");
const find_sample_fetch = api.symbol(FindFetch, "find_sample_fetch");
const find_http_meth = api.symbol(*const fn ([*]const u8, c_int) callconv(.c) u8, "find_http_meth");

var native = false;
var string_type: c_int = 0;
var number_type: c_int = 0;
/// The numeric codes of HAProxy's sample types, relative to the code of its integer type, which is found at startup.
const type_offset = struct {
    const any_address = 1;
    const ipv4 = 2;
    const ipv6 = 3;
    const string = 4;
};
var fetches: struct {
    body: *const Fetch,
    size: *const Fetch,
    headers: *const Fetch,
    target: *const Fetch,
    method: *const Fetch,
    client: *const Fetch,
} = undefined;
/// HAProxy's sample fetches that read a client's requests in flight and spent compute units from the stick tables.
var counters: struct { concurrent: *const Fetch, units_10s: *const Fetch, units_1m: *const Fetch } = undefined;
/// HAProxy's sample fetch that reads, from the client's stick table entry, the id of the server that it last used.
pub var last_server: *const Fetch = undefined;
const verbs = [_][]const u8{ "GET", "POST", "OPTIONS", "HEAD", "PUT", "DELETE", "TRACE", "CONNECT" };
var verb_numbers: [verbs.len]u8 = undefined;

/// Return `error.Unknown` if an assumption about HAProxy's structs is false. This is no assertion, because another
/// HAProxy may have another layout, and the guard then falls back to Lua.
fn expect(is_as_expected: bool) error{Unknown}!void {
    if (!is_as_expected) return error.Unknown;
}

fn hasKeyword(entry: anytype, name: []const u8) bool {
    const keyword = entry.keyword orelse return false;
    return std.mem.eql(u8, std.mem.span(keyword), name);
}

pub fn findFetch(name: []const u8) error{Unknown}!*const Fetch {
    const found = try findTableFetch(name);
    try expect(found.arguments == 0 and found.check == null);
    return found;
}

/// Look up one of HAProxy's sample fetches by name. Unlike `findFetch`, this also accepts fetches that take arguments,
/// such as those that read stick table counters.
fn findTableFetch(name: []const u8) error{Unknown}!*const Fetch {
    const find = find_sample_fetch orelse return error.Unknown;
    const found = find(name.ptr, @intCast(name.len)) orelse return error.Unknown;
    try expect(hasKeyword(found, name) and found.process != null);
    return found;
}

fn findConverter(name: []const u8) error{Unknown}!*const Converter {
    const find = find_sample_conv orelse return error.Unknown;
    const found = find(name.ptr, @intCast(name.len)) orelse return error.Unknown;
    try expect(hasKeyword(found, name) and found.process != null);
    try expect(found.arguments == 0 and found.check == null);
    return found;
}

/// Verify that HAProxy's structs have the layouts declared here, by inspecting adjacent keyword entries and running two
/// built-in converters. Also look up the fetches and sample types that the native converters need.
fn verifyLayout() error{Unknown}!void {
    fetches = .{
        .body = try findFetch("req.body"),
        .size = try findFetch("req.body_size"),
        .headers = try findFetch("req.hdrs"),
        .target = try findFetch("pathq"),
        .method = try findFetch("method"),
        .client = try findFetch("src"),
    };
    counters = .{
        .concurrent = try findTableFetch("sc1_conn_cur"),
        .units_10s = try findTableFetch("sc1_gpc0_rate"),
        .units_1m = try findTableFetch("sc2_gpc0_rate"),
    };
    last_server = try findTableFetch("sc1_get_gpt0");
    // HAProxy's table of fetches lists `req.body`, `req.body_len` and `req.body_size` in a row. So the distance from
    // the first to the third is twice the size of an entry.
    const distance = @intFromPtr(fetches.size) -% @intFromPtr(fetches.body);
    try expect(distance >= 2 * @sizeOf(Fetch) and distance <= 4 * @sizeOf(Fetch) and distance % 16 == 0);
    const next: *const Fetch = @ptrFromInt(@intFromPtr(fetches.body) + distance / 2);
    try expect(hasKeyword(next, "req.body_len"));
    try expect(next.out_type == fetches.size.out_type);
    try expect(next.uses == fetches.body.uses and next.valid == fetches.body.valid);

    const length = try findConverter("length");
    const upper = try findConverter("upper");
    try expect(length.in_type == upper.in_type and upper.in_type == upper.out_type);
    try expect(length.out_type != length.in_type and length.out_type == fetches.size.out_type);
    string_type = @intCast(upper.out_type);
    number_type = @intCast(length.out_type);
    try expect(string_type == number_type + type_offset.string);
    const address = fetches.client.out_type -% @as(c_uint, @intCast(number_type));
    // HAProxy 2.8 declares the type of `src` as IPv4, and later versions as any address.
    try expect(address == type_offset.any_address or address == type_offset.ipv4);

    var buffer: [64]u64 = @splat(0);
    const sample: *Sample = @ptrCast(&buffer);
    var word = "nodegate".*;
    const text: Buffer = .{ .size = word.len + 1, .area = &word, .data = word.len, .head = 0 };
    sample.* = .{ .flags = 0, .type = string_type, .value = .{ .text = text } };
    try expect(upper.process.?(&no_arguments, sample, upper.private) == 1);
    try expect(std.mem.eql(u8, sample.bytes(), "NODEGATE"));
    try expect(length.process.?(&no_arguments, sample, length.private) == 1);
    try expect(sample.value.number == word.len and sample.type == number_type);

    const numberOf = find_http_meth orelse return error.Unknown;
    for (verbs, &verb_numbers) |verb, *found| found.* = numberOf(verb.ptr, @intCast(verb.len));
    try expect(sample_register_convs != null);
}

fn register() void {
    verifyLayout() catch return;
    addConverter("nodegate_guard", validate, 0) catch return;
    addConverter("nodegate_limit", exceededLimit, 0) catch return;
    addTypedConverter("nodegate_queue_delay", queueDelay, 0, number_type) catch return;
    addConverter("lua.nodegate_time", formatTime, 0) catch return;
    addConverter("lua.nodegate_heights", heights, 0) catch return;
    inline for (comptime std.enums.values(decisions.Part)) |part| {
        const out_type = if (decisions.isNumber(part)) number_type else string_type;
        addTypedConverter("lua.nodegate_" ++ @tagName(part), Cut(part).convert, 0, out_type) catch return;
    }
    api_keys.register() catch return;
    cache_binding.register() catch return;
    failover.register() catch return;
    lookups.register() catch return;
    block_routing.register() catch return;
    monotonic.register() catch return;
    tips.register() catch return;
    latency.register() catch return;
    native = true;
}

/// Register a converter that returns a string.
pub fn addConverter(keyword: [:0]const u8, process: @FieldType(Converter, "process"), private: usize) !void {
    return addTypedConverter(keyword, process, private, string_type);
}

/// Register a converter that returns `out_type` with HAProxy.
///
/// HAProxy expects an array of converters that ends with a zeroed entry, and the entries' size may vary with its
/// version. So each converter is put alone into a zeroed page, which terminates the array for any size.
fn addTypedConverter(
    keyword: [:0]const u8,
    process: @FieldType(Converter, "process"),
    private: usize,
    out_type: c_int,
) !void {
    const List = extern struct { next: [2]?*anyopaque = .{ null, null }, first: Converter };
    const buffer = try allocator.alignedAlloc(u8, .of(List), 4096);
    @memset(buffer, 0);
    const list: *List = @ptrCast(buffer.ptr);
    const takes_number = process == &formatTime or process == &failover.inspect or process == &lookups.readResponse;
    list.* = .{ .first = .{
        .keyword = keyword.ptr,
        .process = process,
        .in_type = @intCast(if (takes_number) number_type else string_type),
        .out_type = @intCast(out_type),
        .private = @ptrFromInt(private),
    } };
    sample_register_convs.?(list);
    if (try findConverter(keyword) != &list.first) return error.Unknown;
}

/// The converter that takes a pool's name, validates the current request, and returns the decision.
fn validate(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    var name: [256]u8 = undefined;
    const input = sample.bytes();
    const pool = name[0..@min(name.len, input.len)];
    @memcpy(pool, input[0..pool.len]);
    var request: validation.Request = .{ .verb = "", .target = "", .headers = "", .body = "", .size = 0 };
    if (fetches.size.of(sample)) request.size = @intCast(@max(0, sample.value.number));
    if (fetches.method.of(sample)) request.verb = verbOf(sample);
    if (fetches.client.of(sample)) {
        if (sample.type == number_type + type_offset.ipv4) request.peer = .fromV4(sample.value.v4);
        if (sample.type == number_type + type_offset.ipv6) request.peer = .fromV6(sample.value.v6);
    }
    // The body is fetched before the target and the headers, because fetching it may move them in memory.
    if (fetches.body.of(sample)) request.body = sample.bytes();
    if (fetches.target.of(sample)) request.target = sample.bytes();
    if (fetches.headers.of(sample)) request.headers = sample.bytes();
    setString(sample, pools.validate(pool, request));
    return 1;
}

fn verbOf(sample: *const Sample) []const u8 {
    for (verbs, verb_numbers) |verb, known| if (sample.value.method.known == known) return verb;
    const other = sample.value.method.other;
    return if (other.area) |area| area[0..other.data] else "";
}

/// The converter that takes a pool's name, and returns its head, finalized and pruning heights as `|`-separated
/// numbers.
fn heights(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    setString(sample, pools.formatHeights(sample.bytes()));
    return 1;
}

pub fn setString(sample: *Sample, string: []const u8) void {
    sample.flags = 0;
    sample.type = string_type;
    sample.value = .{ .text = .{
        .size = pools.max_decision_bytes,
        .area = @constCast(string.ptr),
        .data = string.len,
        .head = 0,
    } };
}

/// This thread's last formatted timestamp, cached so that the date is computed only once per second.
threadlocal var last: struct { second: u64 = 0, text: [24]u8 = "1970-01-01T00:00:00.000Z".* } = .{};

/// Converter: ms since the epoch to a UTC timestamp such as 2026-12-23T19:30:45.123Z.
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
    if (counters.concurrent.of(sample)) used.concurrent = sample.value.number;
    if (counters.units_10s.of(sample)) used.units_10s = sample.value.number;
    if (counters.units_1m.of(sample)) used.units_1m = sample.value.number;
    setString(sample, admit(decision, used) orelse return 0);
    return 1;
}

/// The converter that takes a decision and returns its request's fair queuing delay in ms.
fn queueDelay(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    const counted = decisions.extract(sample.bytes(), .account).len > 0 and counters.units_10s.of(sample);
    sample.value = .{ .number = decisions.queueDelay(if (counted) sample.value.number else null) };
    sample.type = number_type;
    return 1;
}

/// Generate the HAProxy converter that extracts one field, such as the cost, from the guard's decision on a request.
/// Each field gets its own function, so that the compiler drops the code for all other fields.
fn Cut(comptime part: decisions.Part) type {
    return struct {
        fn convert(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
            if (comptime decisions.isNumber(part)) {
                const number = decisions.numberPart(sample.bytes(), part) orelse return 0;
                sample.value = .{ .number = number };
                sample.type = number_type;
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
