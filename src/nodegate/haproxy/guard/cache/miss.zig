//! Miss lines: the state of a request that the cache could not serve. HAProxy holds it in a variable, and passes it back
//! with the node's response. Its rules read the first four fields (config/firewall/cache.py).

const std = @import("std");
const append = @import("keys.zig").append;

/// The fields of a line, in order. After a newline follows the request: its body, or for REST its headers.
pub const Miss = struct {
    action: []const u8,
    ticket: u64 = 0,
    /// `gzip` or `identity`: the encoding that the client accepts and the cache can read.
    encoding: []const u8,
    /// `fill` if the response is expected to exceed HAProxy's buffer, else empty.
    route: []const u8 = "",
    /// Identifies a single call for coalescing.
    key_hash: u64 = 0,
    /// The response must be valid for this generation and head.
    generation: u64,
    head: u64,
    /// When the request arrived, in ms.
    at: u64,
    /// In sticky pools, selects the node whose responses the client may get.
    scope: []const u8,
    pool: []const u8,
    method: []const u8,
    path: []const u8,

    /// The fields and the request of a miss line.
    pub fn parse(line: []const u8) ?struct { Miss, []const u8 } {
        const end = std.mem.findScalar(u8, line, '\n') orelse return null;
        return .{ parseFields(Miss, line[0..end]) orelse return null, line[end + 1 ..] };
    }

    pub fn write(self: *const Miss, out: *std.Io.Writer, request: []const u8) !void {
        const names = comptime std.meta.fieldNames(Miss);
        inline for (names, 1..) |name, count| {
            const value = @field(self, name);
            try append(out, &.{ if (@TypeOf(value) == u64) &formatHex(value) else value, if (count < names.len) "|" else "\n" });
        }
        try append(out, &.{request});
    }

    pub fn is(self: *const Miss, action: []const u8) bool {
        return std.mem.eql(u8, self.action, action);
    }
};

fn formatHex(number: u64) [16]u8 {
    var out: [16]u8 = undefined;
    for (&out, 0..) |*digit, at| digit.* = "0123456789abcdef"[@as(u4, @truncate(number >> @intCast(60 - 4 * at)))];
    return out;
}

/// The inverse of `formatHex`; does not validate the digits.
fn parseHex(text: []const u8) ?u64 {
    if (text.len != 16) return null;
    var number: u64 = 0;
    for (text[0..16]) |digit| number = number << 4 | ((digit & 15) +% (digit >> 6) *% 9);
    return number;
}

/// Fill a struct from its fields, separated by `|`. The last one takes the rest.
pub fn parseFields(comptime T: type, text: []const u8) ?T {
    const names = comptime std.meta.fieldNames(T);
    var each = std.mem.splitScalar(u8, text, '|');
    var out: T = undefined;
    inline for (names, 1..) |name, count| {
        const part = if (count == names.len) each.rest() else each.next() orelse return null;
        @field(out, name) = if (@TypeOf(@field(out, name)) == u64) parseHex(part) orelse return null else part;
    }
    return out;
}

/// The pool in a miss line.
pub fn poolOf(line: []const u8) ?[]const u8 {
    var each = std.mem.splitScalar(u8, line, '|');
    inline for (comptime std.meta.fieldNames(Miss)) |name| {
        const part = each.next() orelse return null;
        if (comptime std.mem.eql(u8, name, "pool")) return part;
    }
}
