//! Event queries as CometBFT has them, such as `tx.height>=5 AND transfer.sender='a'`. All conditions must hold, so
//! any one of them bounds the search. Pure.

const std = @import("std");
const compare = @import("compare.zig");

/// The operators that give a lower bound, longest first. Go's JSON encoder escapes `>`.
const operators = [_][]const u8{ "\\u003e=", "\\u003e", ">=", ">", "=" };

/// A query matches nothing below `lowest`. `is_exact`: nor above it.
pub const Bound = struct { lowest: i64 = 0, is_exact: bool = false };

/// What the conditions on `name` say. `query` is a JSON string's source.
pub fn heightBound(query: []const u8, name: []const u8) Bound {
    if (std.mem.find(u8, query, "\\u0027") != null) return .{}; // an escaped quote could hide where a string ends
    var bound: Bound = .{};
    var is_quoted = false;
    for (query, 0..) |char, at| {
        if (char == '\'') is_quoted = !is_quoted;
        if (is_quoted or (at > 0 and query[at - 1] != ' ')) continue;
        const rest = std.mem.cutPrefix(u8, query[at..], name) orelse continue;
        const found = boundOf(rest) orelse continue;
        bound = .{ .lowest = @max(bound.lowest, found.lowest), .is_exact = bound.is_exact or found.is_exact };
    }
    return bound;
}

/// `condition` follows the name.
fn boundOf(condition: []const u8) ?Bound {
    for (operators) |operator| {
        const operand = std.mem.cutPrefix(u8, std.mem.trimStart(u8, condition, " "), operator) orelse continue;
        const digits = std.mem.sliceTo(std.mem.trimStart(u8, operand, " "), ' ');
        return .{ .lowest = compare.decimal(digits) orelse return null, .is_exact = std.mem.eql(u8, operator, "=") };
    }
    return null;
}
