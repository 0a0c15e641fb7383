//! Queries the kernel for details of a client's TCP connection that HAProxy does not report.

const std = @import("std");
const api = @import("lua.zig");
const c = std.c;

/// The start of Linux's `struct tcp_info`.
const TcpInfo = extern struct {
    state: u8,
    unused: [23]u8,
    unacknowledged: u32,
    also_unused: [16]u8,
    ms_since_data_sent: u32,
    ms_since_ack_sent: u32,
    ms_since_data_received: u32,
    ms_since_ack_received: u32,
    unused_sizes: [8]u8,
    round_trip_us: u32,
};

/// Return the kernel's TCP statistics for a descriptor, or null if it is no TCP socket.
pub fn tcpInfo(descriptor: c_int) ?TcpInfo {
    var info: TcpInfo = undefined;
    var length: c.socklen_t = @sizeOf(TcpInfo);
    if (c.getsockopt(descriptor, c.IPPROTO.TCP, std.os.linux.TCP.INFO, &info, &length) != 0) return null;
    return if (length == @sizeOf(TcpInfo)) info else null;
}

/// silent_ms(DESCRIPTOR): the ms since a connection last sent or received data; 0 while sent data is unacknowledged.
fn luaSilentMs(lua: *api.Lua) callconv(.c) c_int {
    const descriptor = std.math.cast(c_int, api.toInteger(lua, 1)) orelse return 0;
    const info = tcpInfo(descriptor) orelse return 0;
    if (info.unacknowledged > 0) return api.pushInteger(lua, 0);
    return api.pushInteger(lua, @min(info.ms_since_data_sent, info.ms_since_data_received));
}

/// peer_address(DESCRIPTOR): return the IP address of a socket's peer, in hex; nothing if the socket has no such peer.
fn luaPeerAddress(lua: *api.Lua) callconv(.c) c_int {
    const descriptor = std.math.cast(c_int, api.toInteger(lua, 1)) orelse return 0;
    var address: c.sockaddr.storage = undefined;
    var length: c.socklen_t = @sizeOf(c.sockaddr.storage);
    if (c.getpeername(descriptor, @ptrCast(&address), &length) != 0) return 0;
    const v4: *const c.sockaddr.in = @ptrCast(&address);
    const v6: *const c.sockaddr.in6 = @ptrCast(&address);
    return switch (address.family) {
        c.AF.INET => api.pushString(lua, &std.fmt.bytesToHex(std.mem.toBytes(v4.addr), .lower)),
        c.AF.INET6 => api.pushString(lua, &std.fmt.bytesToHex(v6.addr, .lower)),
        else => 0,
    };
}

pub const functions = .{ .{ "silent_ms", luaSilentMs }, .{ "peer_address", luaPeerAddress } };
