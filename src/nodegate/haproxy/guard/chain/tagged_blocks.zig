//! The latest block that each client has received for the tags `safe` and `finalized`. All relay processes share it:
//! see `relay/requests/calls/block_tags.py`.

const api = @import("../lua.zig");
const clock = @import("../clock.zig");
const floors = @import("floors.zig");
const shared = @import("../shared.zig");

/// The block that a client has received for a tag: its height, and a number derived from its hash.
pub const Seen = struct { height: i64 = 0, digest: i64 = 0 };

/// see_tagged(POOL, SUBJECT, HEIGHT, DIGEST, REPLACES): record the block that a client receives for the tag `safe` or
/// `finalized`. SUBJECT identifies the client and the tag, and DIGEST is a number derived from the block's hash. If a
/// higher block is already stored, it stays unless REPLACES is true. Return the stored block's height and digest.
fn luaSeeTagged(lua: *api.Lua) callconv(.c) c_int {
    const key = floors.keyOf(api.toString(lua, 1), api.toString(lua, 2));
    const block: Seen = .{ .height = api.toInteger(lua, 3), .digest = api.toInteger(lua, 4) };
    const seen = see(key, block, api.toBoolean(lua, 5));
    return api.pushInteger(lua, seen.height) + api.pushInteger(lua, seen.digest);
}

fn see(key: u64, block: Seen, replaces: bool) Seen {
    defer shared.unlock();
    const state = shared.lock() orelse return block;
    const seen = state.tagged_blocks.getOrAdd(key, clock.monotonic());
    if (replaces or block.height >= seen.height) seen.* = block;
    return seen.*;
}

pub const functions = .{.{ "see_tagged", luaSeeTagged }};
