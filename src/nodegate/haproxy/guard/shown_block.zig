//! The block that a response names, according to its method's `height` in the policy. Only the beginning of a response
//! may be available, so this scans it instead of parsing it. Pure.

const std = @import("std");
const history = @import("block_history.zig");
const Method = @import("policy.zig").Method;
const Shown = @import("floors.zig").Shown;
const find = @import("headers.zig").find;
const verify = @import("assertions.zig").verify;
const endsWith = std.mem.endsWith;
const startsWith = std.mem.startsWith;

/// A height with its quotes and the colon before it.
const max_number_bytes = 24;
/// The start of the `blockHash` that some nodes give a preconfirmed result, instead of null.
const zero_hash = "\"0x00000000000000000000000000000000";

/// What a method's height proves. `at_latest`: the call does not name another block.
pub fn evidenceOf(method: *const Method, at_latest: bool) history.Evidence {
    if (method.block != null) return if (at_latest) .head else .claim;
    const is_lookup = method.blocks != null or method.receipts != null or method.lookup or method.final;
    return if (is_lookup or !method.idem) .claim else .head;
}

/// The block that a REST request names in the path segment `block`. Without that key, it reads the head.
pub fn blockOfTarget(method: *const Method, target: []const u8) []const u8 {
    var segments = std.mem.tokenizeAny(u8, target, "/?");
    const path = method.block orelse return "head";
    const index = path.parts[0].index orelse return "";
    for (0..index) |_| _ = segments.next();
    return segments.next() orelse "";
}

/// The block that `text` names. `fields` are alternatives, separated by commas; `PARENT.NAME` is the first `NAME` after
/// `PARENT`. Of a list, such as logs, the last item counts. The fields with the hash may follow after a semicolon;
/// without one, they are those of EVM.
pub fn read(text: []const u8, fields: []const u8, evidence: history.Evidence) ?Shown {
    if (find(fields, 0, ';')) |end| {
        var shown = read(text, fields[0..end], evidence) orelse return null;
        shown.block.hash = if (startsWith(u8, text, "[")) 0 else hashAt(text, fields[end + 1 ..]);
        return shown;
    }
    var alternatives = std.mem.splitScalar(u8, fields, ',');
    while (alternatives.next()) |path| {
        var value = valueAt(text, path) orelse continue;
        var height = number(value) orelse continue;
        if (evidence == .head) {
            return .{ .block = .{ .height = height, .hash = hashOfBlock(text) }, .evidence = evidence };
        }
        var is_single = true;
        while (valueAt(value, path)) |later| : (value = later) {
            const other = number(later) orelse continue;
            is_single = is_single and other == height;
            height = @max(height, other);
        }
        const hash = valueAt(text, "blockHash") orelse "";
        const is_preconfirmed = startsWith(u8, hash, "null") or startsWith(u8, hash, zero_hash);
        if (is_preconfirmed) return null;
        var block: history.Block = .{ .height = height };
        // In a batch, the hash may belong to another result than the height.
        const is_one_result = is_single and !startsWith(u8, text, "[");
        if (is_one_result) block.hash = if (hash.len > 0) parseHash(hash) else hashOfBlock(text);
        return .{ .block = block, .evidence = evidence };
    }
    return null;
}

/// The greatest height up to `limit` in the response to a batch of EVM calls. Which call a result belongs to is
/// unknown, so any number counts.
pub fn highestInBatch(text: []const u8, limit: u64) u64 {
    var highest: u64 = 0;
    var at: usize = 0;
    while (find(text, at, ':')) |colon| : (at = colon + 1) {
        const key = text[0..colon];
        const may_be_height = endsWith(u8, key, "\"result\"") or
            endsWith(u8, key, "\"number\"") or
            endsWith(u8, key, "\"blockNumber\"");
        if (!may_be_height) continue;
        const value = std.mem.trimStart(u8, text[colon + 1 .. @min(text.len, colon + max_number_bytes)], " ");
        const height = number(value) orelse continue;
        if (height <= limit) highest = @max(highest, height);
    }
    verify(highest <= limit);
    return highest;
}

fn hashOfBlock(text: []const u8) u64 {
    const hash = valueAt(text, "hash") orelse return 0;
    const is_of_transaction = valueAt(text[0 .. text.len - hash.len], "transactions") != null;
    return if (is_of_transaction) 0 else parseHash(hash);
}

/// Of a hash without `0x`, the last digits count: a proof of work begins with zeros. runtime/node_heights.py does the
/// same.
fn hashAt(text: []const u8, fields: []const u8) u64 {
    const end = "\"".len + 64;
    var alternatives = std.mem.tokenizeScalar(u8, fields, ',');
    while (alternatives.next()) |path| {
        const value = valueAt(text, path) orelse continue;
        if (startsWith(u8, value, "\"0x")) return parseHash(value);
        const is_whole_hash = find(value, @min(1, value.len), '"') == end;
        if (is_whole_hash) return history.parseHash(value[end - history.hash_digits .. end]);
    }
    return 0;
}

fn parseHash(value: []const u8) u64 {
    return if (startsWith(u8, value, "\"0x")) history.parseHash(value[3..]) else 0;
}

/// A number or a string with one, decimal or hexadecimal. Null if it may be truncated.
fn number(value: []const u8) ?u64 {
    const start: usize = @intFromBool(startsWith(u8, value, "\""));
    const end = for (value[start..], start..) |byte, index| {
        switch (byte) {
            '"', ',', '}', ']', ' ', '\r', '\n' => break index,
            else => {},
        }
    } else return null;
    const digits = value[start..end];
    if (startsWith(u8, digits, "0x")) return std.fmt.parseUnsigned(u64, digits[2..], 16) catch null;
    return std.fmt.parseUnsigned(u64, digits, 10) catch null;
}

/// The text from the value of the first field with this path on.
pub fn valueAt(text: []const u8, path: []const u8) ?[]const u8 {
    var rest = text;
    var names = std.mem.splitScalar(u8, path, '.');
    while (names.next()) |name| rest = fieldValue(rest, name) orelse return null;
    return rest;
}

/// Quotes within strings are escaped, so these cannot imitate a field.
fn fieldValue(text: []const u8, name: []const u8) ?[]const u8 {
    var at: usize = 0;
    while (find(text, at, ':')) |colon| : (at = colon + 1) {
        const key = std.mem.trimEnd(u8, text[0..colon], " ");
        if (key.len < name.len + 2) continue;
        const quoted = key[key.len - name.len - 2 ..];
        if (quoted[0] != '"' or quoted[quoted.len - 1] != '"') continue;
        if (!std.mem.eql(u8, quoted[1 .. quoted.len - 1], name)) continue;
        return std.mem.trimStart(u8, text[colon + 1 ..], " \t\r\n");
    }
    return null;
}
