//! Remembers whether the relay has found nodes in a pool that index a new block's logs late. This state is in shared
//! memory, so it survives restarts of the relay and reloads of HAProxy.

const api = @import("../lua.zig");
const clock = @import("../clock.zig");
const node_heights = @import("../chain/node_heights.zig");
const Lua = api.Lua;

/// Milliseconds after the relay's last check of log indexes during which requests wait for the relay. It is normally
/// restarted within seconds.
const checked_ms = 60_000;
/// Milliseconds for which a pool counts as having nodes that index logs late, after one was seen.
const late_ms = 600_000;

/// What the relay's checks of a pool's log indexes have found. Times are in ms.
///
/// - `checked_until`: until when the last check counts as recent.
/// - `late_until`: until when the pool counts as having a node that indexes logs late.
pub const Checks = struct { checked_until: i64 = 0, late_until: i64 = 0 };

/// record_log_check(POOL, HAS_LATE_NODE): record that the relay has checked the nodes' log indexes, and whether one
/// lagged.
fn luaRecord(lua: *Lua) callconv(.c) c_int {
    const has_late_node = api.toBoolean(lua, 2);
    const now = clock.monotonic();
    defer node_heights.unlock();
    const pool = node_heights.lock(api.toString(lua, 1)) orelse return 0;
    pool.log_checks.checked_until = now +| checked_ms;
    if (has_late_node) pool.log_checks.late_until = now +| late_ms;
    return 0;
}

/// log_checks(POOL): return whether a node has recently indexed logs late, and whether the relay has recently checked.
fn luaChecks(lua: *Lua) callconv(.c) c_int {
    const checks: Checks = if (node_heights.lock(api.toString(lua, 1))) |pool| pool.log_checks else .{};
    node_heights.unlock();
    const now = clock.monotonic();
    return api.pushBoolean(lua, now < checks.late_until) + api.pushBoolean(lua, now < checks.checked_until);
}

pub const functions = .{ .{ "record_log_check", luaRecord }, .{ "log_checks", luaChecks } };
