//! Exposes API keys' quota checks and usage counting to HAProxy, as converters, and to Python (`receipts.py`).

const std = @import("std");
const api = @import("../lua.zig");
const guard = @import("../guard.zig");
const haproxy = @import("../internals/converters.zig");
const usage = @import("usage.zig");
const variables = @import("../contract.zig").variables;
const Lua = api.Lua;

/// Call `function` and return its result. If it panics, release the lock on the API keys' usage files, and return
/// `fallback`.
inline fn protected(comptime function: anytype, arguments: anytype, fallback: anytype) @TypeOf(fallback) {
    const Call = struct {
        arguments: @TypeOf(arguments),
        result: @TypeOf(fallback),

        fn run(context: *anyopaque) callconv(.c) void {
            const self: *@This() = @ptrCast(@alignCast(context));
            self.result = @call(.auto, function, self.arguments);
        }
    };
    var call: Call = .{ .arguments = arguments, .result = fallback };
    if (!guard.protected(Call.run, &call)) usage.unlock();
    return call.result;
}

const nothing: []const u8 = "";

/// Release a request's quota reservation, and add its calls to the API key's usage, unless the response is the
/// gateway's own error or says that the node was unavailable or overloaded.
///
/// - `verdict`: the request's outcome in the access log, which is `served` unless HAProxy generated the response.
fn settleResponse(receipt: []const u8, pool: []const u8, verdict: []const u8, status: i64) void {
    const is_own_error = !std.mem.eql(u8, verdict, "served");
    usage.settle(receipt, pool, usage.isServed(status, is_own_error));
}

/// The prefix `STATUS|VERDICT|` that HAProxy passes to the guard for a call that the relay has abandoned by closing its
/// connection: HTTP status 400, and no outcome for the access log. Such a call does not count towards its API key's
/// usage.
const abandoned = "400||";

/// Return the value of the response header with which HAProxy leaves it to the relay to add a call to its API key's
/// usage. The input is `STATUS|VERDICT|RECEIPT`, and the result is RECEIPT, which names the call's quota reservation.
///
/// If the relay has closed its connection, it will never get that header. So the reservation is released here, and the
/// result is empty.
fn handOver(input: []const u8) []const u8 {
    if (!std.mem.startsWith(u8, input, abandoned)) return input[std.mem.indexOf(u8, input, usage.charged) orelse 0 ..];
    usage.settle(input[abandoned.len..], "", false);
    return "";
}

// ---- Native converters

pub fn register() !void {
    try haproxy.addConverter("nodegate_charge", Converter(usage.charge).convert, 0);
    try haproxy.addConverter("nodegate_hand_over", Converter(handOver).convert, 0);
    try haproxy.addConverter("nodegate_settle", settleConverter, 0);
}

fn Converter(comptime function: fn ([]const u8) []const u8) type {
    return struct {
        fn convert(_: ?*const anyopaque, sample: *haproxy.Sample, _: ?*anyopaque) callconv(.c) c_int {
            const output = protected(function, .{sample.bytes()}, nothing);
            haproxy.setString(sample, output);
            // A buffer size of 0 marks the string as read-only for HAProxy.
            sample.value.text.size = 0;
            return @intFromBool(output.len > 0);
        }
    };
}

threadlocal var receipt_copy: [usage.max_receipt_bytes]u8 = undefined;

/// The HAProxy converter `nodegate_settle`: release the current request's quota reservation, and add the request to its
/// API key's usage if it was served. The input is the string that `usage.charge` returned for the request.
///
/// The input is copied first, because it may lie in one of HAProxy's two scratch buffers. Reading the request's pool
/// and outcome from HAProxy's variables overwrites both.
fn settleConverter(_: ?*const anyopaque, sample: *haproxy.Sample, _: ?*anyopaque) callconv(.c) c_int {
    const receipt = receipt_copy[0..@min(sample.bytes().len, receipt_copy.len)];
    @memcpy(receipt, sample.bytes()[0..receipt.len]);
    const pool = haproxy.variable(sample, variables.pool) orelse "";
    const verdict = haproxy.variable(sample, variables.verdict) orelse "";
    const has_status = haproxy.fetch(.status, sample);
    const status = if (has_status) sample.value.number else @backingInt(std.http.Status.bad_gateway);
    protected(settleResponse, .{ receipt, pool, verdict, status }, {});
    return 0;
}

// ---- Lua

/// Lua's `settle(RECEIPT, POOL, VERDICT, STATUS)`: release a request's quota reservation, and add the request to its
/// API key's usage if it was served.
fn luaSettle(lua: *Lua) callconv(.c) c_int {
    const arguments = .{ api.toString(lua, 1), api.toString(lua, 2), api.toString(lua, 3), api.toInteger(lua, 4) };
    protected(settleResponse, arguments, {});
    return 0;
}

/// Lua's `count_keys_in(DIRECTORY)`: set the directory for the files of usage counters and quota reservations.
fn luaCountIn(lua: *Lua) callconv(.c) c_int {
    usage.countIn(api.toString(lua, 1));
    return 0;
}

pub const functions = .{
    .{ "settle", luaSettle },
    .{ "count_keys_in", luaCountIn },
};

// ---- C API

const Text = [*:0]const u8;
const span = std.mem.span;

export fn guard_count_in(directory: Text) void {
    usage.countIn(span(directory));
}

/// Check and reserve an API key's quota for a request. Write the result to `out`, which holds 4096 bytes, and return
/// its length. The result is the string to pass to `guard_settle` after the response, or the name of the exceeded
/// quota.
export fn guard_charge(decision: Text, out: [*]u8) usize {
    const result = protected(usage.charge, .{span(decision)}, nothing);
    @memcpy(out[0..result.len], result);
    return result.len;
}

export fn guard_is_served(status: i64, is_own_error: bool) bool {
    return usage.isServed(status, is_own_error);
}

export fn guard_settle(receipt: Text, pool: Text, is_served: bool) void {
    protected(usage.settle, .{ span(receipt), span(pool), is_served }, {});
}

export fn guard_adopt(receipt: Text) bool {
    return protected(usage.adopt, .{span(receipt)}, false);
}

export fn guard_void(receipt: Text) void {
    protected(usage.markVoid, .{span(receipt)}, {});
}

export fn guard_count_notification(key: Text, pool: Text, method: Text) bool {
    return protected(usage.countNotification, .{ span(key), span(pool), span(method) }, true);
}
