//! Remembers whether the relay has found nodes in a pool that index a new block's logs late. This state is in shared
//! memory, so it survives restarts of the relay and reloads of HAProxy.

const api = @import("../lua.zig");
const clock = @import("../clock.zig");
const node_heights = @import("../chain/node_heights.zig");
const Lua = api.Lua;

/// Milliseconds for which a pool's requests for recent logs depend on the relay, after it last checked that a node had
/// indexed a new block's logs. If the relay stays unavailable in that time, HAProxy refuses these requests, since an
/// unchecked node might return too few logs. The relay is normally restarted within seconds.
const checked_ms = 60_000;
/// Milliseconds for which the guard remembers that one of a pool's nodes had a new block before it had indexed the
/// block's logs.
const late_ms = 600_000;

/// The outcome of the relay's checks for nodes that have a new block but have not indexed its logs yet, and so would
/// return too few. Times are in ms.
///
/// - `checked_until`: until when the last check counts as recent.
/// - `late_until`: until when the pool counts as having such a node.
pub const Checks = struct { checked_until: i64 = 0, late_until: i64 = 0 };

/// record_log_check(POOL, HAS_LATE_NODE): record that the relay has checked whether nodes have indexed a new block's
/// logs, and whether it has found one that indexes them late.
fn luaRecord(lua: *Lua) callconv(.c) c_int {
    const has_late_node = api.toBoolean(lua, 2);
    const now = clock.monotonic();
    defer node_heights.unlock();
    const pool = node_heights.lock(api.toString(lua, 1)) orelse return 0;
    pool.log_checks.checked_until = now +| checked_ms;
    if (has_late_node) pool.log_checks.late_until = now +| late_ms;
    return 0;
}

/// log_checks(POOL): return whether a node was recently found to index a new block's logs late, and whether the relay
/// has recently looked for such nodes.
fn luaChecks(lua: *Lua) callconv(.c) c_int {
    const checks: Checks = if (node_heights.lock(api.toString(lua, 1))) |pool| pool.log_checks else .{};
    node_heights.unlock();
    const now = clock.monotonic();
    return api.pushBoolean(lua, now < checks.late_until) + api.pushBoolean(lua, now < checks.checked_until);
}

pub const functions = .{ .{ "record_log_check", luaRecord }, .{ "log_checks", luaChecks } };
