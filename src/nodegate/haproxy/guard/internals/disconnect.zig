//! Shuts down one of HAProxy's sockets by its file descriptor. This has two uses:
//!
//! - Ending a connection to a hung node, so that HAProxy sees a failure and retries the request. From version 3.0 on,
//!   HAProxy's own `shutdown session` would disconnect the client too.
//! - Ending a client's idle connection, for which HAProxy has no command.

const std = @import("std");
const api = @import("../lua.zig");
const c = std.c;

/// The local port of a TCP socket, or 0 for the connecting end of a Unix socket. Null for anything else.
fn localPort(descriptor: c_int) ?u16 {
    var address: c.sockaddr.storage = undefined;
    var length: c.socklen_t = @sizeOf(c.sockaddr.storage);
    if (c.getsockname(descriptor, @ptrCast(&address), &length) != 0) return null;
    return switch (address.family) {
        c.AF.INET => std.mem.bigToNative(u16, @as(*const c.sockaddr.in, @ptrCast(&address)).port),
        c.AF.INET6 => std.mem.bigToNative(u16, @as(*const c.sockaddr.in6, @ptrCast(&address)).port),
        c.AF.UNIX => if (length == @sizeOf(c.sa_family_t)) 0 else null,
        else => null,
    };
}

/// disconnect(DESCRIPTOR, LOCAL_PORT): shut one of HAProxy's sockets down. Nothing happens if the socket has another
/// local port, because the descriptor has then been reused.
fn luaDisconnect(lua: *api.Lua) callconv(.c) c_int {
    const listed = std.math.cast(c_int, api.toInteger(lua, 1)) orelse return 0;
    // The descriptor is duplicated, because another thread could reuse it between the check of its port and the
    // shutdown.
    const descriptor = c.dup(listed);
    if (descriptor < 0) return 0;
    defer _ = c.close(descriptor);
    const port = localPort(descriptor) orelse return 0;
    if (port == api.toInteger(lua, 2)) _ = c.shutdown(descriptor, c.SHUT.RDWR);
    return 0;
}

pub const functions = .{.{ "disconnect", luaDisconnect }};
