//! Patches HAProxy so that the runtime command `add server` accepts `tcp-ut`, the timeout for unacknowledged TCP data
//! (see config/backend/connections.py).
//!
//! HAProxy allows this option only in a configuration file, but the daemon adds nodes without a reload. The patch is
//! safe because the option only stores a number for the server's future connections.

const api = @import("../lua.zig");

/// An entry in HAProxy's table of options for `server` lines: its `struct srv_kw`.
const Keyword = extern struct {
    name: [*:0]const u8,
    parse: ?*const anyopaque,
    arguments: c_int,
    is_allowed_in_defaults: c_int,
    is_allowed_at_run_time: c_int,
};

const srv_find_kw = api.symbol(*const fn ([*:0]const u8) callconv(.c) ?*Keyword, "srv_find_kw");

/// Patch HAProxy's table of server keywords so that `add server` accepts `tcp-ut`. If the keyword's entry is not as
/// expected, nothing changes, and the daemon adds servers without the option.
pub fn allowAtRunTime() void {
    const find = srv_find_kw orelse return;
    const keyword = find("tcp-ut") orelse return;
    const is_expected = keyword.arguments == 1 and keyword.is_allowed_in_defaults == 1;
    if (is_expected and keyword.is_allowed_at_run_time == 0) keyword.is_allowed_at_run_time = 1;
}
