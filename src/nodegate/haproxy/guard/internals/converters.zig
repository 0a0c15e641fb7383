//! Support for native converters, through which HAProxy's rules call the guard without Lua. HAProxy has no public API
//! for adding converters, so this file uses its private symbols and structs.

const std = @import("std");
const Address = @import("../validation/client.zig").Address;
const pools = @import("../pools.zig");
const symbols = @import("symbols.zig");

const Buffer = extern struct { size: usize, area: ?[*]u8, data: usize, head: usize };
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
const Process = *const fn (?*const anyopaque, *Sample, ?*anyopaque) callconv(.c) c_int;
const Converter = extern struct {
    keyword: [*:0]const u8,
    process: Process,
    arguments: u64 = 0,
    check: ?*anyopaque = null,
    in_type: c_uint,
    out_type: c_uint,
    private: ?*anyopaque = null,
};
const Fetch = extern struct {
    keyword: [*:0]const u8,
    process: *const fn (?*const anyopaque, *Sample, [*:0]const u8, ?*anyopaque) callconv(.c) c_int,
    arguments: u64,
    check: ?*anyopaque,
    out_type: c_ulong,
    uses: c_uint,
    valid: c_uint,
    private: ?*anyopaque,
};
const no_arguments: [64]u64 = @splat(0);

/// HAProxy's sample flag `SMP_F_MAY_CHANGE`. If a condition's sample is missing but has this flag, HAProxy evaluates
/// the condition again when more data arrives.
pub const may_change = 1 << 1;

const Symbols = struct {
    sample_register_convs: *const fn (*anyopaque) callconv(.c) void,
    find_sample_conv: *const fn ([*]const u8, c_int) callconv(.c) ?*const Converter,
    find_sample_fetch: *const fn ([*]const u8, c_int) callconv(.c) ?*const Fetch,
    find_http_meth: *const fn ([*]const u8, c_int) callconv(.c) u8,
    vars_get_by_name: *const fn ([*]const u8, usize, *Sample, ?*const Buffer) callconv(.c) c_int,
};
var haproxy: Symbols = undefined;

/// The HAProxy sample fetches that the guard's native converters call. Before nodegate relies on an HAProxy build, it
/// tests that each fetch returns the expected value.
pub const FetchName = enum {
    method,
    pathq,
    src,
    @"req.hdrs",
    @"req.body",
    @"req.body_size",
    status,
    @"res.hdrs",
    @"res.body",
    be_name,
    srv_id,
    srv_name,
    /// The client's requests in flight.
    sc1_conn_cur,
    /// The compute units that the client has spent in the last ten seconds. `sc2_gpc0_rate` is the same for the last
    /// minute.
    sc1_gpc0_rate,
    sc2_gpc0_rate,
    /// The id of the server that the client has last used.
    sc1_get_gpt0,
};
var fetches: std.EnumArray(FetchName, *const Fetch) = undefined;

/// The codes of HAProxy's sample types.
var types: struct { number: c_int, string: c_int, ipv4: c_int, ipv6: c_int } = undefined;
const verbs = [_][]const u8{ "GET", "POST", "OPTIONS", "HEAD", "PUT", "DELETE", "TRACE", "CONNECT" };
var verb_numbers: [verbs.len]u8 = undefined;

/// Enable native converters by looking up the HAProxy symbols, sample fetches and type codes that they need. Return
/// false if one of these is missing.
pub fn enable() bool {
    haproxy = symbols.find(Symbols) orelse return false;
    for (std.enums.values(FetchName)) |each| {
        const name = @tagName(each);
        fetches.set(each, haproxy.find_sample_fetch(name.ptr, @intCast(name.len)) orelse return false);
    }
    // The codes of HAProxy's sample types are read from its built-in converter `length`, which takes a string and
    // yields a number.
    const length = haproxy.find_sample_conv("length", "length".len) orelse return false;
    const number: c_int = @bitCast(length.out_type);
    types = .{ .number = number, .string = @bitCast(length.in_type), .ipv4 = number +% 2, .ipv6 = number +% 3 };
    for (verbs, &verb_numbers) |verb, *found| found.* = haproxy.find_http_meth(verb.ptr, @intCast(verb.len));
    addConverter("nodegate_describe", describe, 0) catch return false;
    return true;
}

/// Register `process` as an HAProxy converter from a string to a string. HAProxy passes `private` to `process` as the
/// last argument.
pub fn addConverter(keyword: [:0]const u8, process: Process, private: usize) !void {
    return addTypedConverter(keyword, process, .{ .private = private });
}

const Signature = struct { takes_number: bool = false, yields_number: bool = false, private: usize = 0 };

/// Register a converter.
///
/// HAProxy expects an array of converters that ends with a zeroed entry, and the entries' size may vary with its
/// version. So each converter is put alone into a zeroed page, which terminates the array for any size.
pub fn addTypedConverter(keyword: [:0]const u8, process: Process, signature: Signature) !void {
    const List = extern struct { next: [2]?*anyopaque = .{ null, null }, first: Converter };
    const buffer = try std.heap.page_allocator.alignedAlloc(u8, .of(List), 4096);
    @memset(buffer, 0);
    const list: *List = @ptrCast(buffer.ptr);
    list.* = .{ .first = .{
        .keyword = keyword.ptr,
        .process = process,
        .in_type = @bitCast(if (signature.takes_number) types.number else types.string),
        .out_type = @bitCast(if (signature.yields_number) types.number else types.string),
        .private = @ptrFromInt(signature.private),
    } };
    haproxy.sample_register_convs(list);
}

/// Run an HAProxy sample fetch on the request that `sample` belongs to, and return whether the fetch has a result. The
/// result overwrites `sample`.
pub inline fn fetch(name: FetchName, sample: *Sample) bool {
    const found = fetches.get(name);
    return found.process(&no_arguments, sample, found.keyword, found.private) != 0;
}

/// Read a string variable of the request that `sample` belongs to; null if unset. This overwrites `sample`.
///
/// The value is in one of HAProxy's two alternating scratch buffers, so it survives one further fetch of text.
pub fn variable(sample: *Sample, name: []const u8) ?[]const u8 {
    return if (haproxy.vars_get_by_name(name.ptr, name.len, sample, null) == 0) null else sample.bytes();
}

/// Return the HTTP method, such as `GET`, in a sample that HAProxy's fetch `method` has produced.
pub fn verbOf(sample: *const Sample) []const u8 {
    for (verbs, verb_numbers) |verb, known| if (sample.value.method.known == known) return verb;
    const other = sample.value.method.other;
    return if (other.area) |area| area[0..other.data] else "";
}

/// Return the IP address in a sample that HAProxy's fetch `src` has produced; null if the sample is no IP address.
pub fn addressOf(sample: *const Sample) ?Address {
    if (sample.type == types.ipv4) return .fromV4(sample.value.v4);
    return if (sample.type == types.ipv6) .fromV6(sample.value.v6) else null;
}

pub fn setNumber(sample: *Sample, number: i64) void {
    sample.type = types.number;
    sample.value = .{ .number = number };
}

pub fn setString(sample: *Sample, string: []const u8) void {
    sample.flags = 0;
    sample.type = types.string;
    sample.value = .{ .text = .{
        .size = pools.max_decision_bytes,
        .area = @constCast(string.ptr),
        .data = string.len,
        .head = 0,
    } };
}

threadlocal var description: [1024]u8 = undefined;

/// The converter `nodegate_describe`, with which nodegate tests native converters on an HAProxy build. It takes the
/// name of a fetch or variable, and yields the value as the guard reads it. A `+` is appended to a fetched string that
/// may change when more data arrives.
fn describe(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    var out: std.Io.Writer = .fixed(&description);
    writeValue(&out, sample) catch return 0;
    setString(sample, out.buffered());
    return 1;
}

fn writeValue(out: *std.Io.Writer, sample: *Sample) !void {
    const name = std.meta.stringToEnum(FetchName, sample.bytes()) orelse {
        const value = variable(sample, sample.bytes()) orelse return;
        _ = fetch(.@"res.body", sample);
        return out.writeAll(value);
    };
    if (!fetch(name, sample)) return;
    if (name == .method) return out.writeAll(verbOf(sample));
    if (sample.type == types.number) return out.print("{d}", .{sample.value.number});
    if (sample.type == types.ipv4) return out.print("{x}", .{&sample.value.v4});
    if (sample.type == types.ipv6) return out.print("{x}", .{&sample.value.v6});
    try out.writeAll(sample.bytes());
    if (sample.flags & may_change != 0) try out.writeByte('+');
}
