//! Extracts a block's height and hash from a node's response, using the fields that the policy declares for the method.
//! Only the beginning of a response may be available, so this scans it instead of parsing it. Pure.

const std = @import("std");
const history = @import("block_history.zig");
const Branches = @import("branches.zig").Branches;
const Method = @import("../validation/policy.zig").Method;
const Shown = @import("floors.zig").Shown;
const find = @import("../validation/headers.zig").find;
const verify = @import("../assertions.zig").verify;
const endsWith = std.mem.endsWith;
const startsWith = std.mem.startsWith;

/// The most bytes of a height in JSON, with its quotes and the colon before it.
const max_number_bytes = 24;
/// How many bytes before and after a height field in a response are searched for the same block's hash. A block's
/// header is shorter than this.
const max_hash_distance = 2048;
/// In a batch's response, hashes are read only for recent blocks: at most this many below the greatest plausible
/// height.
const max_hashed_depth = 80;
/// The start of the `blockHash` that some nodes give a preconfirmed result, instead of null.
pub const zero_hash = "\"0x00000000000000000000000000000000";

/// Whether the block in a response of this method is the node's head, as with `eth_blockNumber`, or is only mentioned,
/// as in a transaction receipt. `at_latest` is true if the call asks for the latest block.
pub fn evidenceOf(method: *const Method, at_latest: bool) history.Evidence {
    if (method.block != null) return if (at_latest) .head else .claim;
    const is_lookup = method.blocks != null or method.receipts != null or method.lookup or method.final;
    return if (is_lookup or !method.idem) .claim else .head;
}

/// The block id in a REST request's path, such as `123` in `/eth/v2/beacon/blocks/123`. The policy says which segment
/// holds it. The result is `head` if the policy declares none for the method.
pub fn blockOfTarget(method: *const Method, target: []const u8) []const u8 {
    var segments = std.mem.tokenizeAny(u8, target, "/?");
    const path = method.block orelse return "head";
    const index = path.parts[0].index orelse return "";
    for (0..index) |_| _ = segments.next();
    return segments.next() orelse "";
}

/// The block that the response `text` names, or null. Of a list, such as logs, the highest block counts. `fields` says
/// where to look:
///
/// - `A,B`: alternative fields with the height.
/// - `PARENT.NAME`: the first field `NAME` after `PARENT`.
/// - `HEIGHTS;HASHES`: the fields with the hash follow the semicolon. Without a semicolon, the hash is read from EVM's
///   `blockHash` or `hash`.
/// - `@NAME`: `text` is the response's headers, and the header `NAME` has the height.
pub fn read(text: []const u8, fields: []const u8, evidence: history.Evidence) ?Shown {
    if (std.mem.cutPrefix(u8, fields, "@")) |name| {
        return .{ .block = .{ .height = numberInHeader(text, name) orelse return null }, .evidence = evidence };
    }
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
        var highest_at = text.len - value.len;
        var is_single = true;
        while (valueAt(value, path)) |later| : (value = later) {
            const other = number(later) orelse continue;
            is_single = is_single and other == height;
            if (other > height) highest_at = text.len - later.len;
            height = @max(height, other);
        }
        const hash = valueAt(text, "blockHash") orelse "";
        const is_preconfirmed = startsWith(u8, hash, "null") or startsWith(u8, hash, zero_hash);
        if (is_preconfirmed) return null;
        var block: history.Block = .{ .height = height };
        // If the response is a JSON array, only the height is returned, because a hash could suggest a reorg that never
        // happened. A batch may contain a simulated block, and in a list the first hash may belong to another block
        // than the greatest height.
        if (startsWith(u8, text, "[")) return .{ .block = block, .evidence = evidence };
        if (is_single) {
            block.hash = if (hash.len > 0) parseHash(hash) else hashOfBlock(text);
        } else {
            block.hash = hashBeside(text, highest_at, "blockHash");
        }
        return .{ .block = block, .evidence = evidence };
    }
    return null;
}

fn numberInHeader(headers: []const u8, name: []const u8) ?u64 {
    var lines = std.mem.splitScalar(u8, headers, '\n');
    while (lines.next()) |line| {
        const rest = std.mem.cutPrefix(u8, line, name) orelse continue;
        return number(std.mem.cutPrefix(u8, rest, ": ") orelse continue);
    }
    return null;
}

/// The shortened block hash in a response that has no height, such as that of `getbestblockhash`; 0 if there is none.
/// For such methods, `fields` is a semicolon followed by the fields that may hold the hash. Any other `fields` yields
/// 0.
pub fn bareHash(text: []const u8, fields: []const u8) u64 {
    return hashAt(text, std.mem.cutPrefix(u8, fields, ";") orelse return 0);
}

/// The blocks that the response to a batch of EVM calls names.
pub const BatchBlocks = struct {
    /// The greatest number in the response that may be a height. Results are not matched to calls, so any number
    /// counts.
    height: u64 = 0,
    /// The highest block that the response names with a hash, and a competing block of the same height, if any. Both
    /// are kept, since either may be an orphan that the client has fetched by hash. Unused slots have hash 0.
    hashed: [2]history.Block = @splat(.{}),
    /// The result of some call is null.
    has_null: bool = false,

    /// The height to assume for the responding node when choosing where to retry calls that found nothing. It is
    /// normally the greatest height in the batch's response.
    ///
    /// If the response has a new competitor of a known block 100, the result is at least 101, so that nodes with the
    /// known block count as behind. The competitor is not recorded as a reorg, since it may be an uncle or a simulated
    /// block.
    pub fn heightToRetry(self: BatchBlocks, branches: *const Branches) u64 {
        for (self.hashed) |block| if (branches.isNewRival(block)) return @max(self.height, block.height +| 1);
        return self.height;
    }

    fn add(self: *BatchBlocks, block: history.Block) void {
        if (block.hash == 0) return;
        if (block.height > self.hashed[0].height) self.hashed = .{ block, .{} };
        if (block.conflictsWith(self.hashed[0])) self.hashed[1] = block;
    }
};

/// Scan a batch's response for block heights, hashes and null results. Numbers above `limit` are not taken for heights.
pub fn readBatch(text: []const u8, limit: u64) BatchBlocks {
    var found: BatchBlocks = .{};
    var at: usize = 0;
    while (find(text, at, ':')) |colon| : (at = colon + 1) {
        const key = text[0..colon];
        const is_block = endsWith(u8, key, "\"number\"");
        const is_in_block = endsWith(u8, key, "\"blockNumber\"");
        if (!is_block and !is_in_block and !endsWith(u8, key, "\"result\"")) continue;
        const value = std.mem.trimStart(u8, text[colon + 1 .. @min(text.len, colon + max_number_bytes)], " ");
        const height = number(value) orelse {
            if (!is_block and !is_in_block and startsWith(u8, value, "null")) found.has_null = true;
            continue;
        };
        if (height > limit) continue;
        found.height = @max(found.height, height);
        const is_recent = limit - height <= max_hashed_depth and height >= found.hashed[0].height;
        if (!is_recent or !(is_block or is_in_block)) continue;
        found.add(.{ .height = height, .hash = hashBeside(text, colon, if (is_block) "hash" else "blockHash") });
    }
    verify(found.height <= limit);
    return found;
}

/// The short form of the hash in the field `name` of the JSON object around index `position`; 0 if there is none, or if
/// a nested object lies between `position` and the field.
fn hashBeside(text: []const u8, position: usize, name: []const u8) u64 {
    const earliest = position -| max_hash_distance;
    const nearby = text[earliest..@min(text.len, position + max_hash_distance)];
    const start = std.mem.findLastAny(u8, nearby[0 .. position - earliest], "{}") orelse 0;
    const end = std.mem.findAnyPos(u8, nearby, position - earliest, "{}") orelse nearby.len;
    return parseHash(valueAt(nearby[start..end], name) orelse return 0);
}

fn hashOfBlock(text: []const u8) u64 {
    const hash = valueAt(text, "hash") orelse return 0;
    const is_of_transaction = valueAt(text[0 .. text.len - hash.len], "transactions") != null;
    return if (is_of_transaction) 0 else parseHash(hash);
}

/// The short form of the first hash that `text` has in one of the comma-separated `fields`; 0 if there is none. The
/// short form is the first 12 digits of a hash with `0x`, and otherwise the last 12, because a proof-of-work hash
/// begins with zeros. The daemon (runtime/node_heights.py) must shorten hashes in the same way.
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

/// Parse the decimal or hexadecimal number, quoted or not, with which `value` starts; null if invalid or truncated.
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

/// The rest of `text`, starting at the value of the first field with this dotted path; null if there is none.
pub fn valueAt(text: []const u8, path: []const u8) ?[]const u8 {
    var rest = text;
    var names = std.mem.splitScalar(u8, path, '.');
    while (names.next()) |name| rest = fieldValue(rest, name) orelse return null;
    return rest;
}

/// The rest of `text`, starting at the value of the first field with this name; null if there is none. A string's
/// content cannot imitate a field, because its quotes are escaped.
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
