//! The hashes of new blocks and transactions. All nodes have those or soon will, so a lookup of one needs neither the
//! lane for old data nor the persistent cache. Times are in ms. Each function takes the lock of `shared.zig`.

const std = @import("std");
const clock = @import("../clock.zig");
const floors = @import("floors.zig");
const hash_digits = @import("block_history.zig").hash_digits;
const shared = @import("../shared.zig");

const ttl_ms = 180_000;

pub const NewHash = struct { at: i64 = 0 };

/// Record new blocks and transactions. `prefixes` has the first `hash_digits` digits of each hash, in lower case.
pub fn add(pool: []const u8, prefixes: []const u8, now: i64) void {
    defer shared.unlock();
    const state = shared.lock() orelse return;
    var rest = prefixes;
    while (rest.len >= hash_digits) : (rest = rest[hash_digits..]) {
        state.new_hashes.getOrAdd(floors.keyOf(pool, rest[0..hash_digits]), now).at = now;
    }
}

/// True if the pool has just received the block or transaction with this hash (`0x…`).
pub fn contains(pool: []const u8, hash: []const u8) bool {
    if (hash.len < 2 + hash_digits) return false;
    var buffer: [hash_digits]u8 = undefined;
    const key = floors.keyOf(pool, std.ascii.lowerString(&buffer, hash[2..][0..hash_digits]));
    defer shared.unlock();
    const state = shared.lock() orelse return false;
    const found = state.new_hashes.get(key) orelse return false;
    return clock.monotonic() -| found.at < ttl_ms;
}
