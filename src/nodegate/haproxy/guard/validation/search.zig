//! Finds the blocks that a CometBFT event query can match, such as 5 and up for `tx.height>=5 AND transfer.sender='a'`.
//! Conditions are joined only by AND, so a single one on the height limits the whole search. Pure.

const std = @import("std");
const compare = @import("compare.zig");

/// The heights that a query can match: none below `lowest`, and none above `highest`.
pub const Bound = struct {
    lowest: i64 = 0,
    highest: i64 = std.math.maxInt(i64),
};

/// The operators of an event query, each before those that are its prefix. `\u003e` and `\u003c` are how Go's JSON
/// encoder writes `>` and `<`.
const operators = [_]struct { []const u8, enum { from, equal, up_to, below } }{
    .{ "\\u003e=", .from },
    .{ "\\u003e", .from },
    .{ ">=", .from },
    .{ ">", .from },
    .{ "=", .equal },
    .{ "\\u003c=", .up_to },
    .{ "\\u003c", .below },
    .{ "<=", .up_to },
    .{ "<", .below },
};

/// Derive the heights that a query can match from its conditions on the field `name`. `query` is the source text of a
/// JSON string, without its quotes.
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
        bound = .{ .lowest = @max(bound.lowest, found.lowest), .highest = @min(bound.highest, found.highest) };
    }
    return bound;
}

/// Parse the operator and number that follow a field's name, such as `>=5`; null if they give no bound.
fn boundOf(condition: []const u8) ?Bound {
    for (operators) |entry| {
        const operator, const meaning = entry;
        const operand = std.mem.cutPrefix(u8, std.mem.trimStart(u8, condition, " "), operator) orelse continue;
        const digits = std.mem.sliceTo(std.mem.trimStart(u8, operand, " "), ' ');
        const height = compare.decimal(digits) orelse return null;
        return switch (meaning) {
            .from => .{ .lowest = height },
            .equal => .{ .lowest = height, .highest = height },
            .up_to => .{ .highest = height },
            .below => .{ .highest = height - 1 },
        };
    }
    return null;
}
