//! Remembers whether the relay has found nodes in a pool that index a new block's logs late. This state is in shared
//! memory, so it survives restarts of the relay and reloads of HAProxy.

const api = @import("../lua.zig");
const clock = @import("../clock.zig");
const node_heights = @import("../chain/node_heights.zig");
const Lua = api.Lua;

/// Milliseconds for which the guard remembers that one of a pool's nodes had a new block before it had indexed the
/// block's logs.
const late_ms = 600_000;

/// `late_until` is the time, in ms, until which the pool counts as having a node that returns too few logs for a new
/// block. `checked_until` is unused, and goes with the next change of the shared memory's layout.
pub const Checks = struct { checked_until: i64 = 0, late_until: i64 = 0 };

/// record_late_logs(POOL): record that the relay has found a node that indexes a new block's logs late.
fn luaRecord(lua: *Lua) callconv(.c) c_int {
    const now = clock.monotonic();
    defer node_heights.unlock();
    const pool = node_heights.lock(api.toString(lua, 1)) orelse return 0;
    pool.log_checks.late_until = now +| late_ms;
    return 0;
}

/// has_late_logs(POOL): return whether such a node was recently found.
fn luaHasLate(lua: *Lua) callconv(.c) c_int {
    const checks: Checks = if (node_heights.lock(api.toString(lua, 1))) |pool| pool.log_checks else .{};
    node_heights.unlock();
    return api.pushBoolean(lua, clock.monotonic() < checks.late_until);
}

pub const functions = .{ .{ "record_late_logs", luaRecord }, .{ "has_late_logs", luaHasLate } };
