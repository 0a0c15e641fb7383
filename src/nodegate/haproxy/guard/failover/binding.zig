//! The failover's HAProxy binding: classifies each JSON-RPC or REST response, and counts outcomes until the daemon collects them.

const std = @import("std");
const api = @import("../lua.zig");
const classify = @import("classify.zig");
const contract = @import("../contract.zig");
const decisions = @import("../decision.zig");
const find = @import("../headers.zig").find;
const guard = @import("../guard.zig");
const haproxy = @import("../haproxy.zig");
const pools = @import("../pools.zig");
const Lua = api.Lua;
const Sample = haproxy.Sample;
const toString = api.toString;

// ---- Classification

const Response = struct {
    decision: []const u8 = "",
    backend: []const u8 = "",
    method: []const u8,
    status: i64,
    /// Null for a REST response, whose status decides.
    body: ?[]const u8,
    reading: classify.Reading = .{ .outcome = .ok },

    /// A response that causes a panic is passed on as it is.
    fn read(self: *Response) classify.Reading {
        if (self.body == null) return .{ .outcome = classify.ofStatus(self.status) };
        _ = guard.protected(run, self);
        return self.reading;
    }

    fn run(context: *anyopaque) callconv(.c) void {
        const self: *Response = @ptrCast(@alignCast(context));
        self.reading = classify.read(self.status, self.body.?);
        if (self.reading.is_null) self.reading.outcome = classify.ofNull(self.method, self.mayBeUnknown());
    }

    fn mayBeUnknown(self: *const Response) bool {
        const newest = decisions.newestOf(self.decision);
        return newest > 0 and newest > pools.headOf(poolOf(self.backend));
    }
};

/// The pool of a lane's backend, `pool_POOL` or `pool_POOL:LANE`.
pub fn poolOf(backend: []const u8) []const u8 {
    return std.mem.sliceTo(backend["pool_".len..], ':');
}

/// `REFUSED` in providers/quotas.py: the gateway has held a request back for a provider's limits.
const held_back = 425;

/// The name under which a request is counted; empty for the gateway's own calls and responses, which are not inspected.
fn methodOf(decision: []const u8, status: i64) []const u8 {
    if (status == held_back) return "";
    const policy_and_method = decisions.extract(decision, .key);
    const slash = find(policy_and_method, 0, '/') orelse return "";
    if (slash == 0) return "";
    return if (decisions.numberPart(decision, .batch_size) == 1) policy_and_method[slash + 1 ..] else "batch";
}

/// C API: the name of a response's outcome. A null result is judged as for a block that exists.
export fn guard_classify(method: guard.String, status: i64, body: guard.String) [*:0]const u8 {
    var response: Response = .{ .method = method.slice(), .status = status, .body = body.slice() };
    return @tagName(response.read().outcome);
}

/// C API: the same for a REST response.
export fn guard_classify_status(status: i64) [*:0]const u8 {
    return @tagName(classify.ofStatus(status));
}

// ---- Counters

const max_counters = 50_000;
threadlocal var key_buffer: [1024]u8 = undefined;
const allocator = std.heap.c_allocator;

var mutex: std.c.pthread_mutex_t = .{};
/// By `BACKEND SERVER OUTCOME SUBJECT`.
var counters: std.StringHashMapUnmanaged(u64) = .empty;

/// Beyond `max_counters`, which takes a daemon that has been down for long, new keys are dropped.
fn count(parts: [4][]const u8) void {
    var out: decisions.Output = .{ .buffer = &key_buffer };
    inline for (parts, 0..) |part, index| {
        if (index > 0) out.put(" ");
        out.put(part);
    }
    const key = key_buffer[0..out.used];
    _ = std.c.pthread_mutex_lock(&mutex);
    defer _ = std.c.pthread_mutex_unlock(&mutex);
    if (counters.getPtr(key)) |number| {
        number.* +|= 1;
    } else if (counters.count() < max_counters) {
        const owned = allocator.dupe(u8, key) catch return;
        counters.put(allocator, owned, 1) catch allocator.free(owned);
    }
}

// ---- The native converter

/// HAProxy's SMP_F_MAY_CHANGE. A condition on a missing sample with this flag is evaluated again when more data arrives.
pub const may_change = 1 << 1;
/// More than this is not awaited: the buffer may be full before HAProxy says so.
pub const enough_bytes = 12_288;

var fetches: struct { body: *const haproxy.Fetch, backend: *const haproxy.Fetch, server: *const haproxy.Fetch } = undefined;

const getVariable = api.symbol(*const fn ([*]const u8, usize, *Sample, ?*const haproxy.Buffer) callconv(.c) c_int, "vars_get_by_name");

/// The value of a string variable of the request that `sample` belongs to. It replaces the sample.
pub fn variable(sample: *Sample, name: []const u8) ?[]const u8 {
    return if (getVariable.?(name.ptr, name.len, sample, null) == 0) null else sample.bytes();
}

pub fn register() !void {
    if (getVariable == null) return error.Unknown;
    fetches = .{
        .body = try haproxy.findFetch("res.body"),
        .backend = try haproxy.findFetch("be_name"),
        .server = try haproxy.findFetch("srv_name"),
    };
    try haproxy.addConverter("nodegate_inspect", inspect, 0);
}

/// Converter: a status to a sample, unless the current response may be its node's fault. Waits for enough of the body.
/// The decision stays valid: HAProxy alternates between two scratch buffers, and only the body takes one.
pub fn inspect(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    const status = sample.value.number;
    const decision = variable(sample, contract.variables.decision) orelse return 1;
    const method = methodOf(decision, status);
    if (method.len == 0) return 1;
    if (!fetches.backend.of(sample)) return 0;
    const backend = sample.bytes();
    if (!fetches.server.of(sample)) return 0;
    const server = sample.bytes();
    const is_rpc = decisions.hasCallId(decision);
    if (is_rpc and !fetches.body.of(sample)) return 0;
    var response: Response = .{ .decision = decision, .backend = backend, .method = method, .status = status, .body = if (is_rpc) sample.bytes() else null };
    const reading = response.read();
    if (reading.needs_more and sample.flags & may_change != 0 and response.body.?.len < enough_bytes) return 0;
    count(.{ backend, server, @tagName(reading.outcome), method });
    haproxy.setString(sample, @tagName(reading.outcome));
    return @intFromBool(!reading.outcome.isFault());
}

// ---- Lua

/// classify(DECISION, BACKEND, STATUS, BODY): the outcome, the name to count it under, and whether the body was too short.
fn luaClassify(lua: *Lua) callconv(.c) c_int {
    const decision, const status = .{ toString(lua, 1), api.toInteger(lua, 3) };
    var response: Response = .{ .decision = decision, .backend = toString(lua, 2), .method = methodOf(decision, status), .status = status, .body = if (decisions.hasCallId(decision)) toString(lua, 4) else null };
    if (response.method.len == 0) return 0;
    const reading = response.read();
    return api.pushString(lua, @tagName(reading.outcome)) + api.pushString(lua, response.method) + api.pushBoolean(lua, reading.needs_more);
}

/// count(BACKEND, SERVER, OUTCOME, SUBJECT)
fn luaCount(lua: *Lua) callconv(.c) c_int {
    count(.{ toString(lua, 1), toString(lua, 2), toString(lua, 3), toString(lua, 4) });
    return 0;
}

/// take_counts(): a line `COUNT KEY` for each counter, which starts again from zero.
fn luaTakeCounts(lua: *Lua) callconv(.c) c_int {
    _ = std.c.pthread_mutex_lock(&mutex);
    var taken = counters.move();
    _ = std.c.pthread_mutex_unlock(&mutex);
    defer taken.deinit(allocator);
    var lines: std.Io.Writer.Allocating = .init(allocator);
    defer lines.deinit();
    var each = taken.iterator();
    while (each.next()) |entry| {
        lines.writer.print("{d} {s}\n", .{ entry.value_ptr.*, entry.key_ptr.* }) catch {};
        allocator.free(entry.key_ptr.*);
    }
    return api.pushString(lua, lines.written());
}

pub const functions = .{ .{ "classify", luaClassify }, .{ "count", luaCount }, .{ "take_counts", luaTakeCounts } };
