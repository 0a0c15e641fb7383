//! The hashes of recent blocks and transactions. Times are in ms. Each function takes the lock of `shared.zig`.
//!
//! A hash is *new* for three minutes after it has appeared on the pool's chain. All nodes have it or soon will, so a
//! call for it needs neither an archive node nor the persistent cache.
//!
//! A hash is *unfinalized* if the relay has found it in a block that is too recent for the persistent cache. Calls for
//! it bypass that cache until the block is old enough.

const std = @import("std");
const api = @import("../lua.zig");
const clock = @import("../clock.zig");
const floors = @import("floors.zig");
const hash_digits = @import("block_history.zig").hash_digits;
const shared = @import("../shared.zig");

const new_ms = 180_000;
const height_mask: u64 = (1 << 40) - 1;

/// What is stored about the hash of a recent block or transaction.
///
/// - `new_until`: the time, in ms, until which calls for the hash skip the persistent cache and the lanes for old data.
/// - `report`: set if the relay has found the hash in an unfinalized block. The low 40 bits are that block's height,
///   and the rest a fingerprint of the whole hash. The table's key covers only a prefix, so without the fingerprint a
///   made-up hash could keep a real one out of the persistent cache.
pub const Entry = struct { new_until: i64 = 0, report: u64 = 0 };

/// What is known about the hash of a block or transaction.
///
/// - `is_new`: the pool has received it within the last three minutes.
/// - `height`: the height of its block, if the relay has found that block to be unfinalized.
pub const Recent = struct { is_new: bool = false, height: ?u64 = null };

/// Record new blocks and transactions. `prefixes` is the concatenation of the first 12 hexadecimal digits of each hash,
/// in lower case.
pub fn add(pool: []const u8, prefixes: []const u8, now: i64) void {
    defer shared.unlock();
    const state = shared.lock() orelse return;
    var rest = prefixes;
    while (rest.len >= hash_digits) : (rest = rest[hash_digits..]) {
        state.recent_hashes.getOrAdd(floors.keyOf(pool, rest[0..hash_digits]), now).new_until = now + new_ms;
    }
}

pub fn find(pool: []const u8, hash: []const u8) Recent {
    const key = keyOf(pool, hash);
    defer shared.unlock();
    const state = shared.lock() orelse return .{};
    const entry = state.recent_hashes.get(key) orelse return .{};
    const is_reported = entry.report & ~height_mask == fingerprintOf(hash);
    return .{
        .is_new = clock.monotonic() < entry.new_until,
        .height = if (is_reported) entry.report & height_mask else null,
    };
}

/// unfinalized(POOL, HASH, HEIGHT): record that a hash belongs to an unfinalized block. Calls for the hash bypass the
/// persistent cache until the block at HEIGHT is cacheable.
pub fn luaUnfinalized(lua: *api.Lua) callconv(.c) c_int {
    const hash = api.toString(lua, 2);
    const key = keyOf(api.toString(lua, 1), hash);
    const height: u64 = @intCast(std.math.clamp(api.toInteger(lua, 3), 0, height_mask));
    defer shared.unlock();
    const table = &(shared.lock() orelse return 0).recent_hashes;
    // Clients can make the relay add any number of unfinalized hashes. These entries are backdated, so that in a full
    // table they evict each other rather than the hashes of new blocks.
    const entry = table.get(key) orelse table.getOrAdd(key, clock.monotonic() - new_ms);
    entry.report = fingerprintOf(hash) | height;
    return 0;
}

/// The key of a block or transaction hash in the table of recent hashes. A hash with `0x` is keyed by its first 12
/// digits, because the relay sends the guard only those for new blocks. Other hashes are used in full, because
/// Bitcoin's block hashes all begin with zeros.
fn keyOf(pool: []const u8, hash: []const u8) u64 {
    if (hash.len < 2 + hash_digits or !std.ascii.startsWithIgnoreCase(hash, "0x")) return floors.keyOf(pool, hash);
    var buffer: [hash_digits]u8 = undefined;
    return floors.keyOf(pool, std.ascii.lowerString(&buffer, hash[2..][0..hash_digits]));
}

fn fingerprintOf(hash: []const u8) u64 {
    return std.hash.Wyhash.hash(0, hash) & ~height_mask;
}
