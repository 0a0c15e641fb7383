//! Lets HAProxy 3.3 and 3.4 send each node its own Host header. See docs/decisions/providers.md.
//!
//! They send the header of `http-send-name-header` just as earlier versions do. Only their parser refuses the name
//! Host, which it recognises with `strcasecmp`. This file replaces that function with one that does not recognise it.

const std = @import("std");
const api = @import("lua.zig");

/// The HAProxy versions that are patched to allow per-node Host headers. Only their parsers and multiplexers are known:
/// another version may have a real reason to refuse the header.
const versions = [_][]const u8{ "3.3.", "3.4." };

/// The environment variable that tells HAProxy's configuration that it may use `http-send-name-header Host`. See
/// config/backend/backends.py.
const variable = "NODEGATE_HOST_HEADER";

extern fn guard_replace_import(name: [*:0]const u8, function: *const anyopaque) bool;
extern "c" fn setenv(name: [*:0]const u8, value: [*:0]const u8, overwrite: c_int) c_int;

/// The replacement for HAProxy's `strcasecmp`. It differs only in reporting "Host" and "host" as unequal, so that the
/// configuration parser does not recognise the header that it would refuse.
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
