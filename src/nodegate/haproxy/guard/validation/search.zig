//! Finds the lowest block that a CometBFT event query can match, such as 5 for `tx.height>=5 AND transfer.sender='a'`.
//! Conditions are joined only by AND, so a single one on the height limits the whole search. Pure.

const std = @import("std");
const compare = @import("compare.zig");

/// The operators of an event query that set a lower bound on the height, longest first so that `>=` is not read as `>`.
/// `\u003e` is how Go's JSON encoder writes `>`.
const operators = [_][]const u8{ "\\u003e=", "\\u003e", ">=", ">", "=" };

/// The heights that a query can match: none below `lowest`, and if `is_exact` is set, none above it either.
pub const Bound = struct { lowest: i64 = 0, is_exact: bool = false };

/// Derive the lowest height that a query can match from its conditions on the field `name`. `query` is the source text
/// of a JSON string.
pub fn heightBound(query: []const u8, name: []const u8) Bound {
    // A query with a JSON-escaped single quote is assumed to match any height. The scan below would miss that quote,
    // and could take part of a quoted string for a condition.
    if (std.mem.find(u8, query, "\\u0027") != null) return .{};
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

/// Parse the operator and number that follow a field's name, such as `>=5`; null if they give no lower bound.
fn boundOf(condition: []const u8) ?Bound {
    for (operators) |operator| {
        const operand = std.mem.cutPrefix(u8, std.mem.trimStart(u8, condition, " "), operator) orelse continue;
        const digits = std.mem.sliceTo(std.mem.trimStart(u8, operand, " "), ' ');
        return .{ .lowest = compare.decimal(digits) orelse return null, .is_exact = std.mem.eql(u8, operator, "=") };
    }
    return null;
}
