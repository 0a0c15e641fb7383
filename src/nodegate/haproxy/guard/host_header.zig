//! Lets HAProxy 3.3 and 3.4 send each node its own Host header. See docs/decisions/providers.md.
//!
//! That takes the directive `http-send-name-header Host`, which still works in these versions, but which their
//! configuration parser refuses. The parser recognises the name Host with `strcasecmp`, so this file replaces that
//! function with one that does not match this name.

const std = @import("std");
const api = @import("lua.zig");

/// The HAProxy versions whose configuration parser the guard patches to accept `http-send-name-header Host`. The
/// directive is known to work in these. Later versions are left alone, because they may have a real reason to refuse
/// it.
const versions = [_][]const u8{ "3.3.", "3.4." };

/// The environment variable that the guard sets once it has patched HAProxy to accept `http-send-name-header Host`.
/// HAProxy's configuration tests it (config/backend/backends.py).
const variable = "NODEGATE_HOST_HEADER";

extern fn guard_replace_import(name: [*:0]const u8, function: *const anyopaque) bool;
extern "c" fn setenv(name: [*:0]const u8, value: [*:0]const u8, overwrite: c_int) c_int;

/// The replacement for HAProxy's `strcasecmp`. It differs only in reporting "Host" and "host" as unequal. That defeats
/// the check by which the configuration parser refuses `http-send-name-header Host`.
fn compare(configured: [*:0]const u8, known: [*:0]const u8) callconv(.c) c_int {
    const left = std.mem.span(configured);
    const right = std.mem.span(known);
    if (std.mem.eql(u8, left, "Host") and std.mem.eql(u8, right, "host")) return -1;
    return switch (std.ascii.orderIgnoreCase(left, right)) {
        .lt => -1,
        .eq => 0,
        .gt => 1,
    };
}

/// Patch HAProxy 3.3 or 3.4 to allow per-node Host headers, and leave other versions alone. Must be called before
/// HAProxy starts its threads.
pub fn allow() void {
    for (versions) |version| {
        if (api.isHaproxy(version) and guard_replace_import("strcasecmp", &compare)) _ = setenv(variable, "1", 1);
    }
}
