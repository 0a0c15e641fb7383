//! Read-your-writes: which clients have recently sent a transaction, and to which node. Times are in ms. Each function
//! takes the lock of `shared.zig`.

const std = @import("std");
const floors = @import("floors.zig");
const shared = @import("../shared.zig");

/// Milliseconds for which a client bypasses the head cache and hedging after sending a transaction. The transaction's
/// receipt may be from a newer block than the cache or another node has.
const writer_ttl_ms = 60_000;
/// Milliseconds for which a client stays with the node that took its transaction, even if weights change. After this
/// long, the other nodes know the transaction.
const server_ttl_ms = 15_000;

pub const Write = struct { at: i64 = 0, server: u64 = 0 };

/// Record that the client with this session is sending a transaction.
pub fn addWriter(pool: []const u8, session: []const u8, now: i64) void {
    put(floors.keyOf(pool, session), .{ .at = now });
}

pub fn isWriter(pool: []const u8, session: []const u8, now: i64) bool {
    const write = get(floors.keyOf(pool, session)) orelse return false;
    return now -| write.at < writer_ttl_ms;
}

/// Record that the server with this id has taken a transaction. `affinity` is the sending client's key for sticky
/// sessions.
pub fn setServer(affinity: []const u8, pool: []const u8, server: u64, now: i64) void {
    put(keyOf(affinity, pool), .{ .at = now, .server = server });
}

/// The id of the server that has just taken a transaction from this client.
pub fn serverOf(affinity: []const u8, pool: []const u8, now: i64) ?u64 {
    const write = get(keyOf(affinity, pool)) orelse return null;
    return if (now -| write.at <= server_ttl_ms) write.server else null;
}

fn keyOf(affinity: []const u8, pool: []const u8) u64 {
    var hash: std.hash.Wyhash = .init(0);
    for ([_][]const u8{ affinity, "|", pool }) |part| hash.update(part);
    return hash.final();
}

fn put(key: u64, write: Write) void {
    defer shared.unlock();
    const state = shared.lock() orelse return;
    state.writes.getOrAdd(key, write.at).* = write;
}

fn get(key: u64) ?Write {
    defer shared.unlock();
    const state = shared.lock() orelse return null;
    return (state.writes.get(key) orelse return null).*;
}
