//! Matching of request strings and JSON values against policy rules.

const std = @import("std");
const json = @import("json.zig");
const policies = @import("policy.zig");
const Value = json.Value;
const eql = std.mem.eql;
const verify = @import("../assertions.zig").verify;

const max_name_bytes = 64;
/// Maximum length of a hex quantity: `0x` and the digits of a 64-bit number.
const max_quantity_bytes = 18;
/// Length of a hash in hex: `0x` and the digits of 32 bytes.
const hash_bytes = 66;

pub fn containsIgnoreCase(names: []const []const u8, target: []const u8) bool {
    for (names) |name| if (json.eqlIgnoreCase(name, target)) return true;
    return false;
}

pub fn matchesPath(rule: policies.Target, path: []const u8) bool {
    var parts = std.mem.splitScalar(u8, path, '/');
    for (rule.segments) |segment| {
        const part = parts.next() orelse return false;
        if (segment.is) |is| {
            if (!eql(u8, is, part)) return false;
            continue;
        }
        if (part.len == 0) return false;
        if (segment.atoms != null and !matchesAtoms(segment.atoms.?, part)) return false;
    }
    return rule.rest or parts.next() == null;
}

/// True if all of `text` matches a pattern of atoms (character classes with repeat counts). Atoms match greedily,
/// without backtracking.
pub fn matchesAtoms(atoms: policies.Atoms, text: []const u8) bool {
    var at: usize = 0;
    for (atoms) |*atom| {
        const end = if (atom.max > 0) @min(text.len, at + atom.max) else text.len;
        const start = at;
        while (at < end and atom.chars[text[at]]) at += 1;
        if (at - start < atom.min) return false;
    }
    return at == text.len;
}

pub fn matchesAnyGlob(globs: []const policies.Glob, text: []const u8, anchored: bool) bool {
    for (globs) |glob| if (matchesGlob(glob, text, anchored)) return true;
    return false;
}

/// True if `text` contains the glob's literal parts in order, ignoring case. If `anchored` is set, the glob must match
/// the whole text.
pub fn matchesGlob(parts: policies.Glob, text: []const u8, anchored: bool) bool {
    if (anchored and parts.len == 1) return json.eqlIgnoreCase(text, parts[0]);
    var at: usize = 0;
    for (parts, 0..) |part, index| {
        const rest = text[at..];
        if (anchored and index == 0) {
            if (rest.len < part.len or !json.eqlIgnoreCase(rest[0..part.len], part)) return false;
            at = part.len;
        } else if (anchored and index == parts.len - 1) {
            return rest.len >= part.len and json.eqlIgnoreCase(rest[rest.len - part.len ..], part);
        } else {
            at += (std.ascii.findIgnoreCase(rest, part) orelse return false) + part.len;
        }
    }
    return true;
}

/// A value's source text, including a string's quotes.
pub fn rawText(value: *const Value) []const u8 {
    return if (value.kind == .string) (value.text.ptr - 1)[0 .. value.text.len + 2] else value.text;
}

pub fn isPlainName(text: []const u8) bool {
    if (text.len == 0 or text.len > max_name_bytes) return false;
    for (text, 0..) |char, at| switch (char) {
        'a'...'z', 'A'...'Z', '0'...'9', '_' => {},
        '.', ':', '-' => if (at == 0) return false,
        else => return false,
    };
    return true;
}

pub fn isTag(value: *const Value) bool {
    for ([_][]const u8{ "latest", "pending", "safe", "finalized", "earliest" }) |tag| if (value.is(tag)) return true;
    return false;
}

/// True if `text` starts with 0x, or with 0X, which geth also accepts.
inline fn hasHexPrefix(text: []const u8) bool {
    verify(text.len >= "0x".len);
    return text[0] == '0' and std.ascii.toLower(text[1]) == 'x';
}

/// Parse a hex quantity such as 0x1a, up to 2**53. Inlined, because most values fail its first checks.
pub inline fn quantity(value: *const Value) ?i64 {
    const text = value.text;
    if (value.kind != .string or text.len <= "0x".len or text.len > max_quantity_bytes) return null;
    if (!hasHexPrefix(text)) return null;
    var number: u64 = 0;
    for (text[2..]) |digit| number = number << 4 | (json.hex(digit) orelse return null);
    return if (number > json.max_integer) null else @intCast(number);
}

/// Parse a block number as beacon and IOTA nodes write it: only decimal digits.
pub fn decimal(text: []const u8) ?i64 {
    for (text) |char| if (!std.ascii.isDigit(char)) return null;
    return std.fmt.parseUnsigned(u63, text, 10) catch null;
}

/// Parse a JSON integer or a string of decimal digits; null for any other value, or if the number is negative or too
/// large.
fn decimalOf(value: *const Value) ?i64 {
    return if (value.kind == .string or value.kind == .integer) decimal(value.text) else null;
}

fn isText(value: *const Value) bool {
    return value.kind == .string or value.kind == .escaped;
}

/// The units of a Go duration, each with its length in nanoseconds. `ms` must precede its prefix `m`.
const time_units = [_]struct { []const u8, u64 }{
    .{ "ns", 1 },                .{ "us", std.time.ns_per_us }, .{ "ms", std.time.ns_per_ms },
    .{ "s", std.time.ns_per_s }, .{ "m", std.time.ns_per_min }, .{ "h", std.time.ns_per_hour },
};
const max_duration_bytes = 20;

/// Parse a Go duration such as 1m30s or 1.5s into seconds, rounded up and capped at 2**53.
pub fn duration(value: *const Value) ?i64 {
    if (value.kind != .string or value.text.len == 0 or value.text.len > max_duration_bytes) return null;
    var rest = value.text;
    var total: u128 = 0;
    while (rest.len > 0) {
        const number = rest[0 .. std.mem.indexOfNone(u8, rest, "0123456789.") orelse return null];
        const points = std.mem.count(u8, number, ".");
        if (points > 1 or points == number.len) return null;
        var digits: u128 = 0;
        var scale: u128 = 1;
        for (number, 0..) |char, at| {
            if (char == '.') {
                scale = std.math.pow(u128, 10, number.len - at - 1);
            } else {
                digits = digits * 10 + (char - '0');
            }
        }
        rest = rest[number.len..];
        const name, const nanoseconds = for (time_units) |unit| {
            if (std.mem.startsWith(u8, rest, unit[0])) break unit;
        } else return null;
        rest = rest[name.len..];
        total += digits * nanoseconds / scale;
    }
    return @intCast(@min(json.max_integer, (total + std.time.ns_per_s - 1) / std.time.ns_per_s));
}

/// True for a block or transaction hash.
pub fn isHash(value: *const Value) bool {
    return value.kind == .string and value.text.len == hash_bytes and hasHexPrefix(value.text);
}

pub fn numberOf(value: *const Value) ?i64 {
    return if (value.kind == .integer) value.number else quantity(value);
}

/// Parse a count as geth does: an integer, or a string of hex or decimal digits, of 64 bits. The result is at
/// most 2**53.
pub fn countOf(value: *const Value) ?i64 {
    if (value.kind != .string) return if (value.kind == .integer) value.number else null;
    const is_hex = std.ascii.startsWithIgnoreCase(value.text, "0x");
    const digits = if (is_hex) value.text[2..] else value.text;
    for (digits) |char| if (!std.ascii.isHex(char)) return null;
    const number = std.fmt.parseUnsigned(u64, digits, if (is_hex) 16 else 10) catch return null;
    return @intCast(@min(number, json.max_integer));
}

pub fn matchesItem(rule: *const policies.Item, value: *const Value) bool {
    const has_type = switch (rule.type) {
        .any => true,
        .string => value.kind == .string,
        .text => isText(value),
        .decimal => decimalOf(value) != null,
        .integer => value.kind == .integer,
        .boolean => value.kind == .true or value.kind == .false,
        .array => value.kind == .array,
        .object => value.kind == .object,
        .quantity => quantity(value) != null,
        .block => isTag(value) or quantity(value) != null,
        .duration => duration(value) != null,
    };
    if (!has_type) return false;
    if (rule.shortest == null and rule.longest == null and rule.atoms == null) return true;
    if (value.kind != .string and rule.type != .text) return false;
    // The value must be a JSON string here, because its length is computed as that of its source without the two
    // quotes.
    verify(isText(value));
    const length = rawText(value).len - 2;
    if (rule.shortest) |min| if (length < min) return false;
    if (rule.longest) |max| if (length > max) return false;
    return rule.atoms == null or (value.kind == .string and matchesAtoms(rule.atoms.?, value.text));
}

pub fn isInRange(rule: *const policies.Arg, value: *const Value) bool {
    if (rule.min == null and rule.max == null and rule.clamped_at == null) return true;
    const found = if (rule.clamped_at != null) countOf(value) else switch (rule.item.type) {
        .duration => duration(value),
        .decimal => decimalOf(value),
        else => numberOf(value),
    };
    const number = found orelse return rule.item.type == .block and isTag(value);
    return number >= (rule.min orelse number) and number <= (rule.max orelse number);
}
