//! Computes the hash of a signed transaction as an Ethereum, Bitcoin or CometBFT node would. Each function returns null
//! for a transaction in an unknown format. Pure.

const std = @import("std");
const Keccak256 = std.crypto.hash.sha3.Keccak256;
const Sha256 = std.crypto.hash.sha2.Sha256;
const base64 = std.base64.standard.Decoder;

const digest_bytes = 32;
const chunk_bytes = 512;

pub const Buffer = ["0x".len + 2 * digest_bytes]u8;

fn addHex(hasher: anytype, hex: []const u8) !void {
    var buffer: [chunk_bytes]u8 = undefined;
    var chunks = std.mem.window(u8, hex, 2 * chunk_bytes, 2 * chunk_bytes);
    while (chunks.next()) |chunk| hasher.update(try std.fmt.hexToBytes(&buffer, chunk));
}

fn byteAt(hex: []const u8, index: usize) ?u8 {
    if (hex.len < 2 * index + 2) return null;
    var byte: [1]u8 = undefined;
    _ = std.fmt.hexToBytes(&byte, hex[2 * index ..][0..2]) catch return null;
    return byte[0];
}

fn asHex(digest: [digest_bytes]u8, case: std.fmt.Case, out: *Buffer) []const u8 {
    out[0 .. 2 * digest_bytes].* = std.fmt.bytesToHex(digest, case);
    return out[0 .. 2 * digest_bytes];
}

// ---- Ethereum

const blob_type = 3;
const last_known_type = 4;
/// The lowest first byte of an RLP list with up to 55 bytes of content.
const short_list = 0xc0;
/// The lowest first byte of an RLP list with more than 55 bytes of content.
const long_list = 0xf8;

/// The hash of a hex-encoded, signed Ethereum transaction. Null if it is malformed or has an EIP-2718 type that
/// Ethereum does not define, since other chains may hash their own types differently.
pub fn ethereum(text: []const u8, out: *Buffer) ?[]const u8 {
    const hex = std.mem.cutPrefix(u8, text, "0x") orelse return null;
    const first = byteAt(hex, 0) orelse return null;
    if (first == 0 or (first > last_known_type and first < short_list)) return null;
    var hasher: Keccak256 = .init(.{});
    hasher.update(&.{first});
    const rest = if (first == blob_type) withoutSidecar(hex[2..]) orelse return null else hex[2..];
    addHex(&hasher, rest) catch return null;
    var digest: [digest_bytes]u8 = undefined;
    hasher.final(&digest);
    out.* = ("0x" ++ std.fmt.bytesToHex(digest, .lower)).*;
    return out;
}

/// The part of a blob transaction (EIP-4844) that is hashed. Clients send it wrapped in an RLP list together with its
/// blobs, which the hash does not cover.
fn withoutSidecar(hex: []const u8) ?[]const u8 {
    const outer = listAt(hex) orelse return null;
    const items = hex[2 * outer.header_bytes ..];
    const inner = listAt(items) orelse return hex;
    return items[0 .. 2 * (inner.header_bytes + inner.content_bytes)];
}

const List = struct { header_bytes: usize, content_bytes: usize };

/// The sizes of the RLP list with which `hex` starts; null if there is no list, or it is cut off.
fn listAt(hex: []const u8) ?List {
    const first = byteAt(hex, 0) orelse return null;
    if (first < short_list) return null;
    var list: List = .{ .header_bytes = 1, .content_bytes = first - short_list };
    if (first >= long_list) {
        list = .{ .header_bytes = @as(usize, first - long_list) + 2, .content_bytes = 0 };
        for (1..list.header_bytes) |index| {
            const byte = byteAt(hex, index) orelse return null;
            list.content_bytes = list.content_bytes *| 256 +| byte;
        }
    }
    return if (list.header_bytes +| list.content_bytes <= hex.len / 2) list else null;
}

// ---- Bitcoin

const version_bytes = 4;
const lock_time_bytes = 4;
const outpoint_bytes = 36;
const sequence_bytes = 4;
const amount_bytes = 8;
/// The two bytes, in hex, that follow the version in a SegWit transaction (BIP 144). Other chains use other flags here,
/// and the guard computes no hash for those.
const witness_flag = "0001";
/// The lowest first byte of a CompactSize integer that continues in 2, 4 or 8 bytes.
const first_long_count = 0xfd;

/// The txid of a hex-encoded Bitcoin transaction: its hash without the SegWit data. Null if it is malformed.
pub fn bitcoin(hex: []const u8, out: *Buffer) ?[]const u8 {
    var hasher: Sha256 = .init(.{});
    const inputs = byteAt(hex, version_bytes) orelse return null;
    if (inputs != 0) {
        addHex(&hasher, hex) catch return null;
    } else {
        const rest = std.mem.cutPrefix(u8, hex[2 * version_bytes ..], witness_flag) orelse return null;
        var fields: BitcoinFields = .{ .hex = rest };
        fields.skipScripts(outpoint_bytes, sequence_bytes) orelse return null;
        fields.skipScripts(amount_bytes, 0) orelse return null;
        if (2 * (fields.at + lock_time_bytes) > rest.len) return null;
        const parts = .{ hex[0 .. 2 * version_bytes], rest[0 .. 2 * fields.at], hex[hex.len - 2 * lock_time_bytes ..] };
        inline for (parts) |part| addHex(&hasher, part) catch return null;
    }
    var digest: [digest_bytes]u8 = undefined;
    Sha256.hash(&hasher.finalResult(), &digest, .{});
    std.mem.reverse(u8, &digest);
    return asHex(digest, .lower, out);
}

/// A cursor over the inputs and outputs of a Bitcoin transaction in hex.
const BitcoinFields = struct {
    hex: []const u8,
    /// The cursor's position, in decoded bytes.
    at: usize = 0,

    /// Skip a transaction's list of inputs or outputs. Each entry has `before` bytes, a script and `after` bytes.
    fn skipScripts(self: *BitcoinFields, before: usize, after: usize) ?void {
        for (0..self.count() orelse return null) |_| {
            self.at += before;
            const script_bytes = self.count() orelse return null;
            self.at += script_bytes + after;
        }
    }

    /// Read a CompactSize integer; null if it is cut off, or larger than the transaction.
    fn count(self: *BitcoinFields) ?usize {
        const first = byteAt(self.hex, self.at) orelse return null;
        self.at += 1;
        if (first < first_long_count) return first;
        const length = @as(usize, 2) << @intCast(first - first_long_count);
        var number: u64 = 0;
        for (0..length) |index| {
            const byte = byteAt(self.hex, self.at + index) orelse return null;
            number |= @as(u64, byte) << @intCast(8 * index);
        }
        self.at += length;
        return if (number <= self.hex.len) @intCast(number) else null;
    }
};

// ---- CometBFT

/// The hash of a base64-encoded CometBFT transaction. `text` is a JSON string's content, in which some libraries escape
/// slashes.
pub fn cometbft(text: []const u8, out: *Buffer) ?[]const u8 {
    var hasher: Sha256 = .init(.{});
    var chunk: [chunk_bytes]u8 = undefined;
    var used: usize = 0;
    for (text, 1..) |char, following| {
        if (std.mem.startsWith(u8, text[following - 1 ..], "\\/")) continue;
        chunk[used] = char;
        used += 1;
        if (used < chunk.len and following < text.len) continue;
        var buffer: [chunk_bytes]u8 = undefined;
        const decoded = buffer[0 .. base64.calcSizeForSlice(chunk[0..used]) catch return null];
        base64.decode(decoded, chunk[0..used]) catch return null;
        hasher.update(decoded);
        used = 0;
    }
    return asHex(hasher.finalResult(), .upper, out);
}
