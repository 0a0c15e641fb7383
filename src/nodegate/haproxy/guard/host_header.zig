//! Lets HAProxy 3.3 and 3.4 send each node its own Host header. See docs/decisions/providers.md.
//!
//! They send the header of `http-send-name-header` just as earlier versions do. Only their parser refuses the name
//! Host, which it recognises with `strcasecmp`. This file replaces that function with one that does not recognise it.

const std = @import("std");
const api = @import("lua.zig");

/// Versions whose parser and multiplexers are known. Another one may have reasons of its own for the refusal.
const versions = [_][]const u8{ "3.3.", "3.4." };

/// Tells the configuration that it may name the header: see config/backend/backends.py.
const variable = "NODEGATE_HOST_HEADER";

extern fn guard_replace_import(name: [*:0]const u8, function: *const anyopaque) bool;
extern "c" fn setenv(name: [*:0]const u8, value: [*:0]const u8, overwrite: c_int) c_int;

/// `strcasecmp` in HAProxy's locale, except for the configuration's spelling against the parser's.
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

/// Does nothing in another HAProxy. Must be called before HAProxy starts its threads.
pub fn allow() void {
    for (versions) |version| {
        if (api.isHaproxy(version) and guard_replace_import("strcasecmp", &compare)) _ = setenv(variable, "1", 1);
    }
}
