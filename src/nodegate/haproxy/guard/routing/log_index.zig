//! What the relay's checks of log indexes have found in a pool. It outlives the relay, and reloads.

const api = @import("../lua.zig");
const clock = @import("../clock.zig");
const node_heights = @import("../chain/node_heights.zig");
const Lua = api.Lua;

/// How long after the relay's last check requests wait for it. It is normally restarted within seconds.
const checked_ms = 60_000;
/// How long a pool counts as having late nodes after one was seen.
const late_ms = 600_000;

/// Times in ms.
pub const Checks = struct { checked_until: i64 = 0, late_until: i64 = 0 };

/// record_log_check(POOL, HAS_LATE_NODE): the relay has checked the pool's nodes.
fn luaRecord(lua: *Lua) callconv(.c) c_int {
    const has_late_node = api.toBoolean(lua, 2);
    const now = clock.monotonic();
    defer node_heights.unlock();
    const pool = node_heights.lock(api.toString(lua, 1)) orelse return 0;
    pool.log_checks.checked_until = now +| checked_ms;
    if (has_late_node) pool.log_checks.late_until = now +| late_ms;
    return 0;
}

/// log_checks(POOL): whether a late node was seen recently, and whether the relay has recently made a check.
fn luaChecks(lua: *Lua) callconv(.c) c_int {
    const checks: Checks = if (node_heights.lock(api.toString(lua, 1))) |pool| pool.log_checks else .{};
    node_heights.unlock();
    const now = clock.monotonic();
    return api.pushBoolean(lua, now < checks.late_until) + api.pushBoolean(lua, now < checks.checked_until);
}

pub const functions = .{ .{ "record_log_check", luaRecord }, .{ "log_checks", luaChecks } };
