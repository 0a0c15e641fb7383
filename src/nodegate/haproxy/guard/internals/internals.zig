//! This folder has all code that depends on HAProxy's private symbols and structs. docs/decisions/haproxy-internals.md
//! lists the reasons. Each part is off until `enable.lua` turns it on, for a build on which nodegate has tried it.

const std = @import("std");
const ack_timeout = @import("ack_timeout.zig");
const api = @import("../lua.zig");
const converters = @import("converters.zig");
const disconnect = @import("disconnect.zig");
const half_close = @import("half_close.zig");
const slots = @import("slots.zig");

/// The members of `Internal` (contract/internals.py) that need a preparation in HAProxy's process.
const Part = enum { converters, @"half-close", @"ack-timeout", slots };

/// enable(NAME, HAPROXY_VERSION): turn a part on, and return false if this build lacks what it needs. Must be called
/// before HAProxy starts its threads.
fn luaEnable(lua: *api.Lua) callconv(.c) c_int {
    const part = std.meta.stringToEnum(Part, api.toString(lua, 1)) orelse return api.pushBoolean(lua, true);
    return api.pushBoolean(lua, switch (part) {
        .converters => converters.enable(),
        .@"half-close" => half_close.enable(api.toString(lua, 2)),
        .@"ack-timeout" => ack_timeout.enable(),
        .slots => slots.enable(),
    });
}

pub const functions = .{.{ "enable", luaEnable }} ++ disconnect.functions ++ slots.functions;
