//! Supports resending a signed transaction to a second node after the first has failed. It finds out whether the policy
//! allows that for a call, and computes the transaction's hash, so that an "already known" error can be turned into a
//! success. `config/retries/transactions.py` explains the mechanism.

const std = @import("std");
const api = @import("../lua.zig");
const guard = @import("../guard.zig");
const hashes = @import("transaction_hashes.zig");
const lookups = @import("lookups.zig");
const policies = @import("../validation/policy.zig");
const pools = @import("../pools.zig");
const Document = @import("../cache/keys.zig").Document;
const Lua = api.Lua;

/// The placeholder for the hash of a transaction that may be resent, but whose hash is unknown.
const no_hash = "-";

/// Computes the hash of the signed transaction in a call, catching any panic.
const Reader = struct {
    policy: *const policies.Policy,
    method: *const policies.Method,
    body: []const u8,
    buffer: hashes.Buffer = undefined,
    hash: ?[]const u8 = null,

    /// The hash of the call's transaction, or `-` if unknown; null if the policy never resends this method to a second
    /// node.
    fn read(self: *Reader) ?[]const u8 {
        if (!self.method.resend) return null;
        if (self.method.transaction_hash == null or !guard.protected(run, self)) return no_hash;
        return self.hash orelse no_hash;
    }

    fn run(context: *anyopaque) callconv(.c) void {
        const self: *Reader = @ptrCast(@alignCast(context));
        const scratch = guard.threadScratch();
        const document = Document.parse(scratch, self.body, self.policy.depth, self.policy.values) orelse return;
        if (document.values[0].kind != .object) return;
        const params = document.field(&document.values[0], "params") orelse return;
        const first = lookups.argumentAt(document, params, self.method.transaction orelse return) orelse return;
        if (first.kind != .string and first.kind != .escaped) return;
        self.hash = switch (self.method.transaction_hash.?) {
            .ethereum => hashes.ethereum(first.text, &self.buffer),
            .bitcoin => hashes.bitcoin(first.text, &self.buffer),
            .cometbft => hashes.cometbft(std.mem.trim(u8, first.text, "\""), &self.buffer),
        };
    }
};

/// C API: write the hash of a call's transaction, or `-` if unknown, to `out`, which must hold 66 bytes. Return the
/// length, or 0 if the policy forbids resending this method's calls to a second node.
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

/// Prepare to compute the hash of a request's signed transaction, by finding its method in the pool's policy. Null for
/// a batch or an unknown method. The caller must still set the result's `body` to the request's body.
fn readerOf(pool: []const u8, decision: []const u8) ?Reader {
    const policy = pools.policyOf(pool) orelse return null;
    const context: lookups.Context = .{ .pool = pool, .policy = policy, .decision = decision };
    if (context.isBatch()) return null;
    return .{ .policy = policy, .method = context.method() orelse return null, .body = "" };
}

/// transaction(POOL, DECISION, BODY): return the hash of a call's transaction, or `-` if unknown; nil if the request
/// must not be resent.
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

/// transaction_result(POOL, DECISION): return the policy's template for the result of sending a transaction. The
/// gateway uses it to build a success response when a node already knows a resent transaction. Nil if the result is
/// just the transaction's hash.
fn luaResultTemplate(lua: *Lua) callconv(.c) c_int {
    const reader = readerOf(api.toString(lua, 1), api.toString(lua, 2)) orelse return 0;
    return api.pushString(lua, reader.method.result_template orelse return 0);
}

pub const functions = .{
    .{ "transaction", luaTransaction },
    .{ "transaction_lookup", luaLookupMethod },
    .{ "transaction_result", luaResultTemplate },
};
