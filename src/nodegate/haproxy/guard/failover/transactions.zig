//! Signed transactions, which may be sent to a second node. `config/retries/transactions.py` explains the mechanism.

const std = @import("std");
const api = @import("../lua.zig");
const decisions = @import("../decision.zig");
const find = @import("../validation/headers.zig").find;
const guard = @import("../guard.zig");
const policies = @import("../validation/policy.zig");
const pools = @import("../pools.zig");
const Document = @import("../cache/keys.zig").Document;
const Keccak256 = std.crypto.hash.sha3.Keccak256;
const Lua = api.Lua;

/// Instead of a hash: the transaction may be resent, but its hash is unknown.
const no_hash = "-";
const hash_chars = "0x".len + 2 * Keccak256.digest_length;

/// Reads a call's transaction under panic protection.
const Reader = struct {
    policy: *const policies.Policy,
    method: *const policies.Method,
    body: []const u8,
    hash: ?[hash_chars]u8 = null,

    /// The hash of the call's transaction, or `no_hash`; null if the method is not resent.
    fn read(self: *Reader) ?[]const u8 {
        if (!self.method.resend) return null;
        if (self.method.transaction_hash == null or !guard.protected(run, self)) return no_hash;
        return if (self.hash) |*hash| hash else no_hash;
    }

    fn run(context: *anyopaque) callconv(.c) void {
        const self: *Reader = @ptrCast(@alignCast(context));
        const scratch = guard.threadScratch();
        const document = Document.parse(scratch, self.body, self.policy.depth, self.policy.values) orelse return;
        if (document.values[0].kind != .object) return;
        const params = document.field(&document.values[0], "params") orelse return;
        if (params.kind != .array or params.count == 0) return;
        const first = &document.values[document.firstChild(params)];
        if (first.kind != .string or !std.mem.startsWith(u8, first.text, "0x")) return;
        self.hash = ethereumHash(first.text["0x".len..]);
    }
};

const blob_type = 3;
const last_known_type = 4;
/// The first bytes of RLP lists: with up to 55 bytes, and longer ones.
const short_list = 0xc0;
const long_list = 0xf8;

/// The hash of a transaction in hex (EIP-2718). Null for the types of other chains, which may be hashed differently.
fn ethereumHash(hex: []const u8) ?[hash_chars]u8 {
    const first = byteAt(hex, 0) orelse return null;
    if (first == 0 or (first > last_known_type and first < short_list)) return null;
    var hasher: Keccak256 = .init(.{});
    hasher.update(&.{first});
    var rest = if (first == blob_type) withoutSidecar(hex[2..]) orelse return null else hex[2..];
    var buffer: [512]u8 = undefined;
    while (rest.len > 0) {
        const count = @min(rest.len, 2 * buffer.len);
        hasher.update(std.fmt.hexToBytes(&buffer, rest[0..count]) catch return null);
        rest = rest[count..];
    }
    var digest: [Keccak256.digest_length]u8 = undefined;
    hasher.final(&digest);
    return ("0x" ++ std.fmt.bytesToHex(digest, .lower)).*;
}

/// A blob transaction is sent as a list of the transaction and its blobs (EIP-4844). Only the former is hashed.
fn withoutSidecar(hex: []const u8) ?[]const u8 {
    const outer = listAt(hex) orelse return null;
    const items = hex[2 * outer.header_bytes ..];
    const inner = listAt(items) orelse return hex;
    return items[0 .. 2 * (inner.header_bytes + inner.content_bytes)];
}

const List = struct { header_bytes: usize, content_bytes: usize };

/// The complete RLP list with which `hex` starts.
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

fn byteAt(hex: []const u8, index: usize) ?u8 {
    if (hex.len < 2 * index + 2) return null;
    var byte: [1]u8 = undefined;
    _ = std.fmt.hexToBytes(&byte, hex[2 * index ..][0..2]) catch return null;
    return byte[0];
}

/// C API: write what `Reader.read` returns to `out`, which must hold 66 bytes, and return its length; 0 for null.
export fn guard_transaction(
    loaded: *const guard.LoadedPolicy,
    method: guard.String,
    body: guard.String,
    out: [*]u8,
) usize {
    const known = loaded.policy.by_name.get(method.slice()) orelse return 0;
    var reader: Reader = .{ .policy = &loaded.policy, .method = known, .body = body.slice() };
    const hash = reader.read() orelse return 0;
    @memcpy(out[0..hash.len], hash);
    return hash.len;
}

/// The reader for a request that is a single call; its body is still empty.
fn readerOf(pool: []const u8, decision: []const u8) ?Reader {
    if (std.mem.eql(u8, decisions.extract(decision, .id), "[")) return null;
    const policy = &(pools.policyOf(pool) orelse return null).policy;
    const key = decisions.extract(decision, .key);
    const slash = find(key, 0, '/') orelse return null;
    return .{ .policy = policy, .method = policy.by_name.get(key[slash + 1 ..]) orelse return null, .body = "" };
}

/// transaction(POOL, DECISION, BODY): see `Reader.read`.
fn luaTransaction(lua: *Lua) callconv(.c) c_int {
    var reader = readerOf(api.toString(lua, 1), api.toString(lua, 2)) orelse return 0;
    reader.body = api.toString(lua, 3);
    return api.pushString(lua, reader.read() orelse return 0);
}

/// transaction_lookup(POOL, DECISION): the method that finds the request's transaction by its hash, if there is one.
fn luaLookupMethod(lua: *Lua) callconv(.c) c_int {
    const reader = readerOf(api.toString(lua, 1), api.toString(lua, 2)) orelse return 0;
    return api.pushString(lua, reader.method.transaction_lookup orelse return 0);
}

pub const functions = .{ .{ "transaction", luaTransaction }, .{ "transaction_lookup", luaLookupMethod } };
