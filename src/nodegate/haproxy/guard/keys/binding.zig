//! Exposes the API key functions to HAProxy (as converters, and as Lua functions for `binding.lua`) and to Python.

const std = @import("std");
const api = @import("../lua.zig");
const credentials = @import("credentials.zig");
const guard = @import("../guard.zig");
const haproxy = @import("../internals/converters.zig");
const pools = @import("../pools.zig");
const table = @import("table.zig");
const usage = @import("usage.zig");
const usage_binding = @import("usage_binding.zig");
const Headers = @import("../validation/headers.zig").Headers;
const Leaks = @import("leaks.zig").Leaks;
const Policy = @import("../validation/policy.zig").Policy;
const Lua = api.Lua;

const max_logged_path_bytes = 256;
threadlocal var logged_path: [max_logged_path_bytes]u8 = undefined;

/// The HAProxy converters that find or hide API keys, registered as `nodegate_NAME`.
const Converter = enum(usize) {
    /// From TARGET|POOL to the key in the path or query, if any.
    url_key = 1,
    /// From TARGET|POOL to the path and query with all keys removed.
    url_without_key,
    /// From HEADERS|POOL to the key in the Authorization header, if any.
    authorization_key,
    /// From HEADERS|POOL to the names of the other headers that contain a key (`leaks.zig`).
    leaking_headers,
    /// From a path to its start, with anything that may be a key masked.
    logged_path,
};

/// The arguments and the result of one converter call, bundled so that `guard.protected` can catch a panic in it.
const Conversion = struct {
    converter: Converter,
    input: []const u8,
    output: []const u8 = "",

    fn run(context: *anyopaque) callconv(.c) void {
        const self: *Conversion = @ptrCast(@alignCast(context));
        self.output = switch (self.converter) {
            .logged_path => credentials.maskPath(self.input, &logged_path),
            else => self.withPolicy() orelse "",
        };
    }

    fn withPolicy(self: *const Conversion) ?[]const u8 {
        const bar = std.mem.lastIndexOfScalar(u8, self.input, '|') orelse return null;
        const text = self.input[0..bar];
        const policy = pools.policyOf(self.input[bar + 1 ..]) orelse return null;
        if (self.converter == .url_without_key) return credentials.splitTarget(policy, text).target;
        if (self.converter == .url_key) return credentials.splitTarget(policy, text).secret;
        var headers: Headers = .{};
        headers.parse(text);
        if (self.converter == .leaking_headers) return leakingHeaders(policy, &headers);
        const secret = credentials.fromAuthorization(policy, &headers) orelse return null;
        // HAProxy copies the extracted API key into a header, where control characters would be unsafe. No valid key
        // has any, so such a value is ignored.
        for (secret) |char| if (!std.ascii.isPrint(char)) return null;
        return secret;
    }
};

threadlocal var names: std.ArrayList(u8) = .empty;

/// Return the names of the headers that would leak an API key to a node, each followed by a space. HAProxy's rules have
/// already moved the request's own key to X-Api-Key.
fn leakingHeaders(policy: *const Policy, headers: *const Headers) []const u8 {
    var keys = headers.values("x-api-key");
    var leaks: Leaks = .init(policy, headers, keys.next());
    names.clearRetainingCapacity();
    while (leaks.next()) |name| names.print(std.heap.c_allocator, "{s} ", .{name}) catch @panic("no memory");
    return names.items;
}

fn convert(converter: Converter, input: []const u8) []const u8 {
    if (converter == .logged_path and input.len == 1) return input;
    var conversion: Conversion = .{ .converter = converter, .input = input };
    _ = guard.protected(Conversion.run, &conversion);
    return conversion.output;
}

pub fn register() !void {
    try usage_binding.register();
    inline for (comptime std.enums.values(Converter)) |each| {
        try haproxy.addConverter("nodegate_" ++ @tagName(each), native, @backingInt(each));
    }
}

fn native(_: ?*const anyopaque, sample: *haproxy.Sample, private: ?*anyopaque) callconv(.c) c_int {
    const output = convert(@fromBackingInt(@intCast(@intFromPtr(private))), sample.bytes());
    haproxy.setString(sample, output);
    // A buffer size of 0 marks the string as read-only for HAProxy.
    sample.value.text.size = 0;
    return @intFromBool(output.len > 0);
}

// ---- Lua

/// Lua's `leaking_headers(HEADERS|POOL)`: as the converter of that name.
fn luaLeakingHeaders(lua: *Lua) callconv(.c) c_int {
    const output = convert(.leaking_headers, api.toString(lua, 1));
    return if (output.len > 0) api.pushString(lua, output) else 0;
}

/// Lua's `refresh_keys(FILE)`: load the stored API keys if they have changed. Returns the number of requests whose
/// usage could not be recorded since the last call.
fn luaRefresh(lua: *Lua) callconv(.c) c_int {
    // The cast to a C string is safe, because Lua strings end in NUL.
    table.refresh(@ptrCast(api.toString(lua, 1).ptr));
    return api.pushInteger(lua, @intCast(usage.uncounted.swap(0, .monotonic)));
}

pub const functions = .{
    .{ "leaking_headers", luaLeakingHeaders },
    .{ "refresh_keys", luaRefresh },
} ++ usage_binding.functions;

// ---- C API

/// Load the API keys that `nodegate keys` manages from the file `path`, if it has changed.
export fn guard_refresh_keys(path: [*:0]const u8) void {
    table.refresh(path);
}

/// Check an API key, and return 0 if it is valid. Otherwise write the reason's name, such as `key-expired`, to `out`,
/// which holds 32 bytes, and return the name's length. Without a policy, only the keys stored by `nodegate keys` are
/// known.
export fn guard_key_refusal(
    loaded: ?*const guard.LoadedPolicy,
    secret: guard.String,
    pool: guard.String,
    origin: guard.String,
    out: [*]u8,
) usize {
    const policy = if (loaded) |found| &found.policy else null;
    const sent = if (origin.length > 0) origin.slice() else null;
    var rule: []const u8 = "key-unknown";
    if (table.find(policy, secret.slice())) |match| rule = match.refusal(pool.slice(), sent) orelse "";
    @memcpy(out[0..rule.len], rule);
    return rule.len;
}
