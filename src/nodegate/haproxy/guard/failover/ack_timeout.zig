//! Lets `add server` take the option `tcp-ut`: see config/backend/connections.py.
//!
//! The option only stores a number for the server's future connections. But HAProxy's table of keywords allows it only
//! in a configuration file, and nodes are added without a reload.

const api = @import("../lua.zig");

/// HAProxy's `struct srv_kw`.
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
