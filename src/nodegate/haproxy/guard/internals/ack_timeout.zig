//! Patches HAProxy so that the runtime command `add server` accepts `tcp-ut`, the timeout for unacknowledged TCP data
//! (see config/backend/connections.py).
//!
//! HAProxy allows this option only in a configuration file, but the daemon adds nodes without a reload. The patch is
//! safe because the option only stores a number for the server's future connections.

const symbols = @import("symbols.zig");

/// An entry in HAProxy's table of options for `server` lines: its `struct srv_kw`.
const Keyword = extern struct {
    name: [*:0]const u8,
    parse: ?*const anyopaque,
    arguments: c_int,
    is_allowed_in_defaults: c_int,
    is_allowed_at_run_time: c_int,
};

const Symbols = struct { srv_find_kw: *const fn ([*:0]const u8) callconv(.c) ?*Keyword };

/// Patch HAProxy's table of server keywords so that `add server` accepts `tcp-ut`. Return false if that is impossible.
pub fn enable() bool {
    const haproxy = symbols.find(Symbols) orelse return false;
    const keyword = haproxy.srv_find_kw("tcp-ut") orelse return false;
    // Two fields with known values confirm the layout of HAProxy's struct before it is modified. The test that nodegate
    // runs on each HAProxy build might not notice a write to the wrong field.
    if (keyword.arguments != 1 or keyword.is_allowed_in_defaults != 1) return false;
    keyword.is_allowed_at_run_time = 1;
    return true;
}
