//! Matches a node's error against the policy's error table. `policy/error_table.py` has the schema. Pure.

const std = @import("std");
const find = @import("../validation/headers.zig").find;
const phrases = @import("phrases.zig");
const verify = @import("../assertions.zig").verify;

/// The category of a node's error, as `nodegate.model.node_errors.ErrorClass` describes.
pub const Class = enum {
    client,
    timeout,
    @"not-found",
    missing,
    pruned,
    unsupported,
    internal,
    unavailable,
    @"range-limit",
    @"result-limit",
    @"rate-limit",
    plan,
    known,
    @"maybe-known",
};

/// One entry of the policy's error table. It assigns a class, such as `pruned`, to the node errors that match its
/// codes, HTTP status and patterns for the message and data. Patterns are in lower case. A condition that is left empty
/// matches any error.
pub const Entry = struct {
    /// The entry's position in the policy.
    index: u32,
    class: Class,
    codes: []const i64,
    status: ?i64,
    messages: []const []const u8,
    data: []const u8,
    catch_all: bool,

    /// True if the entry requires an error code or an HTTP status. A client cannot forge a match with such an entry,
    /// whereas it can often make a node echo a chosen message.
    pub fn hasCodeOrStatus(self: *const Entry) bool {
        return self.codes.len > 0 or self.status != null;
    }
};

/// A policy's error table, with the entries in the order in which they are tried.
pub const Table = []const Entry;

/// An error's message or data, in lower case. `is_whole` is false if only its beginning is available.
pub const Text = struct { bytes: []const u8 = "", is_whole: bool = true };

pub const NodeError = struct { status: i64, code: ?i64 = null, message: Text = .{}, data: Text = .{} };

/// The numbers that an error pattern's placeholders have captured from a node's error, such as a limit or a block
/// range.
pub const Numbers = struct {
    limit: ?i64 = null,
    blocks: ?i64 = null,
    first: ?i64 = null,
    last: ?i64 = null,

    /// The number of blocks that the error suggests requesting instead; null if it suggests no range.
    pub fn suggestedBlocks(self: Numbers) ?i64 {
        if (self.blocks) |blocks| return blocks;
        const first = self.first orelse return null;
        const last = self.last orelse return null;
        // Block numbers are parsed from the error's message without a sign, so their difference cannot overflow.
        verify(first >= 0 and last >= 0);
        return last - first +| 1;
    }
};

pub const Match = struct { entry: *const Entry, numbers: Numbers };

/// The first entry of the table that matches the error, with the numbers that its placeholders have captured.
pub fn match(table: Table, failure: NodeError) ?Match {
    for (table) |*entry| {
        if (entry.status != null and entry.status != failure.status) continue;
        if (entry.codes.len > 0 and !hasCode(entry, failure.code)) continue;
        var numbers: Numbers = .{};
        if (entry.data.len > 0 and !matches(entry.data, failure.data, &numbers)) continue;
        if (entry.messages.len == 0) return .{ .entry = entry, .numbers = numbers };
        for (entry.messages) |pattern| {
            var found = numbers;
            if (matches(pattern, failure.message, &found)) return .{ .entry = entry, .numbers = found };
        }
    }
    return null;
}

fn hasCode(entry: *const Entry, code: ?i64) bool {
    for (entry.codes) |each| if (each == code) return true;
    return false;
}

/// True if the glob `pattern` matches all of `text`. The numbers that match placeholders such as `{limit}` are stored
/// in `numbers`. Each part between two stars takes its leftmost match, so there is no backtracking across a star.
/// Punctuation around the text is ignored.
fn matches(pattern: []const u8, text: Text, numbers: *Numbers) bool {
    var parts = std.mem.splitScalar(u8, pattern, '*');
    const first = parts.first();
    const start = if (first.len > 0) phrases.endOfGap(text.bytes, 0, .message) else 0;
    var at = matchPart(first, text.bytes, start, numbers) orelse
        matchPart(first, text.bytes, 0, numbers) orelse return false;
    while (parts.next()) |part| {
        const is_last = parts.peek() == null;
        if (part.len == 0 and is_last) return true;
        at = findPart(part, text.bytes, at, is_last, numbers) orelse return false;
    }
    return text.is_whole and phrases.endOfGap(text.bytes, at, .message) == text.bytes.len;
}

/// Search `text` for `part`, a piece of a glob pattern without stars, starting at index `from`, and return the index
/// after the first match. If `at_end` is set, the match must end the text.
fn findPart(part: []const u8, text: []const u8, from: usize, at_end: bool, numbers: *Numbers) ?usize {
    if (part.len == 0) return from;
    var start = from;
    while (start <= text.len) : (start += 1) {
        if (phrases.isWordAt(part, 0)) start = find(text, start, part[0]) orelse return null;
        const found = matchPart(part, text, start, numbers);
        if (found) |end| if (!at_end or phrases.endOfGap(text, end, .message) == text.len) return end;
        // Try a long run of punctuation only once, because a client can make a node quote one.
        if (find(part, 0, '"') == null) start = @max(start, phrases.endOfGap(text, start, .message) -| 1);
    }
    return null;
}

/// Match `part`, a piece of a glob pattern without stars, exactly at index `start`, and return the index after the
/// match; null if it does not match.
fn matchPart(part: []const u8, text: []const u8, start: usize, numbers: *Numbers) ?usize {
    verify(start <= text.len);
    var rest = part;
    var at = start;
    while (rest.len > 0) {
        if (placeholderAt(rest)) |placeholder| {
            const number = numberAt(text, at) orelse return null;
            switch (placeholder) {
                .number => {},
                .limit => numbers.limit = number.value,
                .blocks => numbers.blocks = number.value,
                .first => numbers.first = number.value,
                .last => numbers.last = number.value,
            }
            at = number.end;
            rest = rest[@tagName(placeholder).len + "{}".len ..];
        } else {
            var length = find(rest, 1, '{') orelse rest.len;
            while (length < rest.len and placeholderAt(rest[length..]) == null) length += 1;
            at = phrases.match(rest[0..length], text, at, .message) orelse return null;
            rest = rest[length..];
        }
    }
    return at;
}

const Placeholder = enum { number, limit, blocks, first, last };

fn placeholderAt(pattern: []const u8) ?Placeholder {
    if (pattern[0] != '{') return null;
    const end = find(pattern, 0, '}') orelse return null;
    return std.meta.stringToEnum(Placeholder, pattern[1..end]);
}

const Number = struct { value: i64, end: usize };

/// Parse an integer such as `1000`, `10,000`, `2k` or `0x3e8` that begins at index `start`. The value saturates.
fn numberAt(text: []const u8, start: usize) ?Number {
    if (start == text.len or !std.ascii.isDigit(text[start])) return null;
    if (start > 0 and std.ascii.isDigit(text[start - 1])) return null;
    const is_hex = std.mem.startsWith(u8, text[start..], "0x");
    const base: u8 = if (is_hex) 16 else 10;
    var value: i64 = 0;
    var at = if (is_hex) start + "0x".len else start;
    while (at < text.len) : (at += 1) {
        if (!is_hex and isThousandsSeparator(text[at..])) continue;
        const digit = std.fmt.charToDigit(text[at], base) catch break;
        value = value *| base +| digit;
    }
    verify(value >= 0);
    verify(at > start);
    if (!is_hex and at < text.len and text[at] == 'k') return .{ .value = value *| 1000, .end = at + 1 };
    return .{ .value = value, .end = at };
}

/// True for a comma before exactly three digits.
fn isThousandsSeparator(text: []const u8) bool {
    if (text[0] != ',') return false;
    var digits: usize = 0;
    while (1 + digits < text.len and std.ascii.isDigit(text[1 + digits])) digits += 1;
    return digits == 3;
}
