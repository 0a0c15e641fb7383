//! Miss lines: the state of a request that the cache could not serve. HAProxy holds it in a variable, and passes it
//! back with the node's response. Its rules read the first five fields (config/caching/cache.py).

const std = @import("std");
const append = @import("keys.zig").append;
const find = @import("../validation/headers.zig").find;
const json = @import("../validation/json.zig");
const Encoding = @import("responses.zig").Encoding;

/// What HAProxy does with a request after the cache lookup. `lookup.zig` describes each action.
pub const Action = enum {
    hit,
    stale,
    first,
    later,
    alone,
    own,

    /// The action's name for HAProxy's rules, padded to five characters.
    pub fn text(self: Action) []const u8 {
        return switch (self) {
            .hit => "hit--",
            .own => "own--",
            inline else => |action| @tagName(action),
        };
    }
};

/// The way by which a node's response reaches the cache.
pub const Route = enum {
    /// An ordinary HAProxy rule passes the response to the cache, which sees only as much as fits into HAProxy's
    /// buffer.
    lane,
    /// A Lua filter collects the whole response as it streams by.
    fill,

    pub fn text(self: Route) []const u8 {
        return if (self == .fill) "fill" else "";
    }
};

/// The state of a request that missed the cache. HAProxy keeps it as a string: these fields in order, a newline, and
/// the request's body, or for REST its headers.
pub const Miss = struct {
    action: Action,
    /// The serial number of the request that goes to a node for all identical calls; 0 without coalescing.
    ticket: u64 = 0,
    /// `gzip` if the client accepts gzip-compressed responses, and otherwise `identity`.
    encoding: Encoding,
    /// How HAProxy passes the node's response to the cache. An ordinary rule does so (`lane`), unless the response is
    /// expected to exceed HAProxy's buffer: then a Lua filter collects it as it streams to the client (`fill`).
    route: Route = .lane,
    /// The time at which the request was forwarded to a node, as a `block_history.Stamp`. For a request that waits for
    /// an identical call, it is the time at which the first awaited call was forwarded.
    started: u64 = 0,
    /// The hash by which identical single calls are coalesced.
    key_hash: u64 = 0,
    /// The pool's cache generation when the request arrived: a number that changes to invalidate all earlier entries.
    generation: u64,
    /// The height of the pool's head at the request's arrival. Entries for lower heads are outdated.
    head: u64,
    /// The pool's cut-off time at the request's arrival, such as that of the last reorg. Responses fetched earlier are
    /// not served from the cache, unless their results never change.
    fence: u64,
    /// The key under which the guard remembers the newest data that the client has seen, so that the cache serves it
    /// nothing older. 0 turns that check off, in pools without sticky sessions.
    client: u64,
    /// When the request arrived, in ms.
    at: u64,
    /// The part of the cache key that decides with whom the client shares entries: usually the id of the server that
    /// its sticky session is on. Empty in pools without sticky sessions, where all clients share.
    scope: []const u8,
    pool: []const u8,
    method: []const u8,
    path: []const u8,

    /// Parse a serialised cache miss into its fields and the request's body (for REST, its headers); null if it is
    /// malformed.
    pub fn parse(line: []const u8) ?struct { Miss, []const u8 } {
        const end = std.mem.findScalar(u8, line, '\n') orelse return null;
        const miss = parseFields(Miss, line[0..end]) orelse return null;
        return .{ miss, line[end + 1 ..] };
    }

    pub fn write(self: *const Miss, out: *std.Io.Writer, request: []const u8) !void {
        try writeFields(out, self);
        try append(out, &.{ "\n", request });
    }
};

/// Write the fields of a struct, separated by `|`. They are numbers, strings, or enums with a method `text`.
pub fn writeFields(out: *std.Io.Writer, fields: anytype) !void {
    inline for (comptime std.meta.fieldNames(@TypeOf(fields.*)), 0..) |name, index| {
        const value = @field(fields, name);
        if (index > 0) try out.writeByte('|');
        switch (@TypeOf(value)) {
            u64 => (try out.writableArray(hex_digits)).* = formatHex(value),
            []const u8 => try append(out, &.{value}),
            else => try append(out, &.{value.text()}),
        }
    }
}

pub const hex_digits = 16;
const Bytes = @Vector(8, u8);
const Digits = @Vector(hex_digits, u8);

/// Format a number as 16 hexadecimal digits. This uses SIMD, because each request has a dozen numbers to convert.
pub fn formatHex(number: u64) [hex_digits]u8 {
    const bytes: Bytes = @bitCast(std.mem.nativeToBig(u64, number));
    const nibbles: Digits = std.simd.interlace(.{ bytes >> @splat(4), bytes & @as(Bytes, @splat(15)) });
    const is_decimal = nibbles < @as(Digits, @splat(10));
    return nibbles + @select(u8, is_decimal, @as(Digits, @splat('0')), @as(Digits, @splat('a' - 10)));
}

/// The inverse of `formatHex`; does not validate the digits.
pub fn parseHex(text: []const u8) ?u64 {
    if (text.len != hex_digits) return null;
    const digits: Digits = text[0..hex_digits].*;
    const nibbles = (digits & @as(Digits, @splat(15))) +% (digits >> @splat(6)) *% @as(Digits, @splat(9));
    const high, const low = std.simd.deinterlace(2, nibbles);
    return std.mem.bigToNative(u64, @bitCast(high << @splat(4) | low));
}

/// Parse a string of values separated by `|` into the fields of a struct; null if it is malformed. The last field gets
/// the rest of the string, including any `|`.
pub fn parseFields(comptime T: type, text: []const u8) ?T {
    const names = comptime std.meta.fieldNames(T);
    var start: usize = 0;
    var out: T = undefined;
    inline for (names, 1..) |name, count| {
        if (start > text.len) return null;
        const Field = @FieldType(T, name);
        const end = if (count == names.len) text.len else endOfField(Field, text, start) orelse return null;
        @field(out, name) = parseField(Field, text[start..end]) orelse return null;
        start = end + 1;
    }
    return out;
}

inline fn endOfField(comptime Field: type, text: []const u8, start: usize) ?usize {
    return if (Field == u64) @min(start + hex_digits, text.len) else find(text, start, '|');
}

inline fn parseField(comptime Field: type, text: []const u8) ?Field {
    if (Field == u64) return parseHex(text);
    if (Field == []const u8) return text;
    inline for (comptime std.enums.values(Field)) |value| {
        const expected = comptime value.text();
        if (json.eql(text, expected[0..expected.len])) return value;
    }
    return null;
}

/// The pool's name in a serialised `Miss`, found without parsing the other fields.
pub fn poolOf(line: []const u8) ?[]const u8 {
    var start: usize = 0;
    inline for (comptime std.meta.fieldNames(Miss)) |name| {
        if (start > line.len) return null;
        const end = endOfField(@FieldType(Miss, name), line, start) orelse return null;
        if (comptime std.mem.eql(u8, name, "pool")) return line[start..end];
        start = end + 1;
    }
}
