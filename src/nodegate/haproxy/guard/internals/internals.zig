//! The entry point to this folder, which has all code that depends on HAProxy's private symbols and structs.
//! docs/decisions/haproxy-internals.md lists the reasons. Each feature is off until `enable.lua` turns it on, which
//! happens only if nodegate has tested the feature on the running HAProxy build.

const std = @import("std");
const ack_timeout = @import("ack_timeout.zig");
const api = @import("../lua.zig");
const converters = @import("converters.zig");
const disconnect = @import("disconnect.zig");
const half_close = @import("half_close.zig");
const slots = @import("slots.zig");

/// The features that use HAProxy's private interfaces and must be set up inside HAProxy's process. They are a subset of
/// `Internal` in contract/internals.py.
const Part = enum { converters, @"half-close", @"ack-timeout", slots };

/// enable(NAME, HAPROXY_VERSION): turn on a feature that uses HAProxy's private interfaces. Return false if this
/// HAProxy build lacks what the feature needs. Must be called before HAProxy starts its threads.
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
