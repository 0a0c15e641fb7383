//! Signed transactions, which may be sent to a second node. `config/retries/transactions.py` explains the mechanism.

const std = @import("std");
const api = @import("../lua.zig");
const guard = @import("../guard.zig");
const hashes = @import("transaction_hashes.zig");
const lookups = @import("lookups.zig");
const policies = @import("../validation/policy.zig");
const pools = @import("../pools.zig");
const Document = @import("../cache/keys.zig").Document;
const Lua = api.Lua;

/// Instead of a hash: the transaction may be resent, but its hash is unknown.
const no_hash = "-";

/// Reads a call's transaction under panic protection.
const Reader = struct {
    policy: *const policies.Policy,
    method: *const policies.Method,
    body: []const u8,
    buffer: hashes.Buffer = undefined,
    hash: ?[]const u8 = null,

    /// The hash of the call's transaction, or `no_hash`; null if the method is not resent.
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
    const policy = &(pools.policyOf(pool) orelse return null).policy;
    const context: lookups.Context = .{ .pool = pool, .policy = policy, .decision = decision };
    if (context.isBatch()) return null;
    return .{ .policy = policy, .method = context.method() orelse return null, .body = "" };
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

/// transaction_result(POOL, DECISION): see `Method.result_template`; nil if the result is the hash itself.
fn luaResultTemplate(lua: *Lua) callconv(.c) c_int {
    const reader = readerOf(api.toString(lua, 1), api.toString(lua, 2)) orelse return 0;
    return api.pushString(lua, reader.method.result_template orelse return 0);
}

pub const functions = .{
    .{ "transaction", luaTransaction },
    .{ "transaction_lookup", luaLookupMethod },
    .{ "transaction_result", luaResultTemplate },
};
