//! Lets a client that closes its sending side get its response. See docs/decisions/haproxy-process.md.
//!
//! With `option abortonclose`, HAProxy aborts a request when it reads EOF from the client. This file wraps two
//! functions of HAProxy's transport layers. An EOF that directly follows its request counts as a half-close, and is
//! hidden from HAProxy until the response is sent.

const std = @import("std");
const clock = @import("../clock.zig");
const sockets = @import("../sockets.zig");
const symbols = @import("symbols.zig");

/// The shortest grace period after a request, in ms, in which a client's EOF counts as a half-close instead of an
/// abort. Even a local client needs some time, because its process may be preempted between sending and closing.
const min_grace_ms = 25;
/// A client's EOF counts as a half-close, not an abort, if it follows the request within a grace period. That period
/// includes this many round trips, because the FIN may wait for an acknowledgement, or be lost and sent again.
const grace_round_trips = 3;
const max_grace_ms = 1000;

// ---- HAProxy's structs, as far as they are needed

/// The struct offsets and flags that differ between the supported HAProxy versions.
const Layout = struct {
    version: []const u8,
    mux_name_offset: usize = 196,
    endpoint_flags_offset: usize = 64,
    /// HAProxy's flag `SE_FL_RCV_MORE`: the multiplexer may have more input for the stream.
    has_unparsed_input: u32 = 0x40000,
    /// The offset of the socket's descriptor in HAProxy's `struct connection`; 0 if it must be found at run time.
    descriptor_offset: usize = 0,
    /// Whether HAProxy's receive function, `rcv_buf`, has extra parameters for socket control messages.
    receives_control: bool = false,
};
const layouts = [_]Layout{
    .{
        .version = "2.8.",
        .mux_name_offset = 180,
        .endpoint_flags_offset = 24,
        .has_unparsed_input = 0x80000,
        .descriptor_offset = 104,
    },
    .{ .version = "3.0." },
    .{ .version = "3.2." },
    .{ .version = "3.4.", .mux_name_offset = 180, .receives_control = true },
};
/// HAProxy's connection flag `CO_FL_SOCK_RD_SH`: EOF has been read from the socket.
const input_has_ended: u32 = 0x40000;
/// HAProxy's connection flag `CO_FL_ERROR`: the connection has had a fatal error.
const has_failed = 0x100000;
/// HAProxy's stream flag `SE_FL_EOI`: the whole request has been received.
const request_is_complete = 0x4000;
/// HAProxy's `OBJ_TYPE_LISTENER`: the target type of a connection that was accepted from a client.
const listener_type = 1;
/// HAProxy's `SUB_RETRY_RECV`: the event that a connection has become readable.
const input_event = 1;

/// The start of HAProxy's `struct xprt_ops`: the functions of a transport layer, raw or TLS.
const Transport = extern struct {
    receive: extern union {
        plain: *const fn (*Connection, ?*anyopaque, *anyopaque, usize, c_int) callconv(.c) usize,
        with_control: *const fn (
            *Connection,
            ?*anyopaque,
            *anyopaque,
            usize,
            ?*anyopaque,
            ?*usize,
            c_int,
        ) callconv(.c) usize,
    },
    unused: [16]usize,
    name: [8]u8,
    subscribe: *const fn (*Connection, ?*anyopaque, c_int, *anyopaque) callconv(.c) c_int,
};

/// The leading fields of HAProxy's `struct connection`.
const Connection = extern struct {
    unused: u32,
    flags: u32,
    protocol: usize,
    transport: ?*const Transport,
    mux: ?[*]const u8,
    transport_context: usize,
    http1: ?*const Http1Connection,
    owner: usize,
    target_type: ?*const u8,

    /// Return the connection's socket descriptor, or -1 while its offset in HAProxy's struct is unknown.
    fn descriptor(self: *const Connection) c_int {
        const known = @atomicLoad(usize, &layout.descriptor_offset, .monotonic);
        const offset = if (known != 0) known else self.findDescriptor() orelse return -1;
        const fields: [*]const c_int = @ptrCast(self);
        return fields[offset / @sizeOf(c_int)];
    }

    /// Find and record the offset of the socket's descriptor in `struct connection`, which differs between releases of
    /// HAProxy 3.2. Return null if this connection does not reveal it.
    ///
    /// The right offset is recognised by HAProxy's list of PROXY protocol fields (`tlv_list`), which follows at a fixed
    /// distance. That list is usually empty, and an empty list's head points to itself.
    fn findDescriptor(self: *const Connection) ?usize {
        const list_distance = 40;
        for ([_]usize{ 104, 120 }) |offset| {
            const list: *const usize = @ptrFromInt(@intFromPtr(self) + offset + list_distance);
            if (list.* != @intFromPtr(list)) continue;
            @atomicStore(usize, &layout.descriptor_offset, offset, .monotonic);
            return offset;
        }
        return null;
    }
};

/// The leading fields of HAProxy's `struct h1c`, the state of an HTTP/1 connection.
const Http1Connection = extern struct { connection: ?*const Connection, stream: ?*const Http1Stream };

/// The leading fields of HAProxy's `struct h1s`, the state of one HTTP/1 request and its response.
const Http1Stream = extern struct { parent: ?*const Http1Connection, endpoint: ?[*]const u32 };

const Symbols = struct { registered_xprt: *const [transport_names.len]?*Transport };
var haproxy: Symbols = undefined;
const transport_names = [_][]const u8{ "RAW", "SSL" };
var layout: Layout = undefined;

// ---- Wrappers around HAProxy's transport functions

/// The state of a client's EOF: not seen yet, a half-close that awaits the response, or an abort.
const End = enum(u8) { unseen, half_close, departure };
const Input = struct { read_at_ms: i64 = 0, end: End = .unseen };

/// Each client connection's last read time and EOF state, indexed by socket descriptor. When a descriptor is reused,
/// the new connection's first read resets its entry. The kernel allocates the array's pages only once they are written.
var inputs: []Input = &.{};
const max_descriptors = 1 << 20;

/// Return a connection's last read time and EOF state, which serve to detect a half-close. Return null for connections
/// that are not tracked: all but clients' error-free HTTP/1 connections. Also return null if `transport` is only a
/// lower layer, such as the raw socket under TLS.
fn inputOf(connection: *const Connection, transport: ?*const Transport) ?*Input {
    // The descriptor is read before untracked connections are filtered out, because reading it from any connection may
    // reveal its offset in HAProxy's struct. Behind a load balancer, it may be that no client's connection reveals the
    // offset.
    const descriptor = connection.descriptor();
    if (connection.transport != transport or connection.flags & has_failed != 0) return null;
    const target_type = connection.target_type orelse return null;
    if (target_type.* != listener_type) return null;
    const mux = connection.mux orelse return null;
    if (!std.mem.eql(u8, mux[layout.mux_name_offset..][0..3], "H1\x00")) return null;
    if (descriptor < 0 or descriptor >= inputs.len) return null;
    return &inputs[@intCast(descriptor)];
}

/// True if the connection has a complete request that awaits its response, or input that HAProxy has yet to parse.
/// Otherwise it is idle, has a truncated request, or is a WebSocket.
fn awaitsResponse(connection: *const Connection) bool {
    const http1 = connection.http1 orelse return false;
    if (http1.connection != connection) return false;
    const stream = http1.stream orelse return false;
    if (stream.parent != http1) return false;
    const endpoint = stream.endpoint orelse return false;
    const flags = endpoint[layout.endpoint_flags_offset / @sizeOf(u32)];
    return flags & (request_is_complete | layout.has_unparsed_input) != 0;
}

/// Decide whether a client's EOF is a half-close or an abort, by how soon it followed the request. Arrival times come
/// from the kernel's TCP statistics, because a busy HAProxy may read the socket late. An EOF on a Unix socket, as from
/// the relay, is always an abort.
fn classify(descriptor: c_int, ms_since_read: i64, is_tls: bool) End {
    const info = sockets.tcpInfo(descriptor) orelse return .departure;
    // The request normally arrived when the kernel last received data. With TLS, the kernel's timestamps mislead,
    // because they also reflect the handshake and the closing alert. So the time at which HAProxy last read request
    // bytes is used instead.
    const ms_since_request: i64 = if (is_tls) ms_since_read else @max(ms_since_read, info.ms_since_data_received);
    const ms_since_end = @min(info.ms_since_ack_received, info.ms_since_data_received);
    const delay_ms = ms_since_request - ms_since_end;
    const grace_ms = min_grace_ms + grace_round_trips * (info.round_trip_us / std.time.us_per_ms);
    return if (delay_ms <= @min(grace_ms, max_grace_ms)) .half_close else .departure;
}

fn hideHalfClose(connection: *Connection, input: *Input) void {
    const is_tls = connection.transport_context != 0;
    if (input.end == .unseen)
        input.end = classify(connection.descriptor(), clock.monotonic() - input.read_at_ms, is_tls);
    if (input.end == .departure) return;
    connection.flags &= ~input_has_ended;
    // The EOF is now hidden from HAProxy, which must still see it after the response. Shutting down the socket's
    // reading side makes later reads return EOF, even if the client has ended TLS without a FIN.
    _ = std.c.shutdown(connection.descriptor(), std.c.SHUT.RD);
}

fn Wrapper(comptime index: usize) type {
    return struct {
        var original: Transport = undefined;

        fn receive(
            connection: *Connection,
            context: ?*anyopaque,
            buffer: *anyopaque,
            max_bytes: usize,
            flags: c_int,
        ) callconv(.c) usize {
            return received(connection, original.receive.plain(connection, context, buffer, max_bytes, flags));
        }

        fn receiveWithControl(
            connection: *Connection,
            context: ?*anyopaque,
            buffer: *anyopaque,
            max_bytes: usize,
            control: ?*anyopaque,
            control_bytes: ?*usize,
            flags: c_int,
        ) callconv(.c) usize {
            const read = original.receive.with_control;
            return received(connection, read(connection, context, buffer, max_bytes, control, control_bytes, flags));
        }

        fn received(connection: *Connection, bytes: usize) usize {
            const input = inputOf(connection, haproxy.registered_xprt[index]) orelse return bytes;
            if (bytes > 0) input.* = .{ .read_at_ms = clock.monotonic() };
            if (connection.flags & input_has_ended == 0) return bytes;
            // HAProxy would abort the request on EOF, so a half-close is hidden from it while a response is due. An EOF
            // that arrives together with data is hidden too, because that data may complete a request. If it does not,
            // the next read reports the EOF.
            if (bytes > 0 or awaitsResponse(connection)) hideHalfClose(connection, input);
            return bytes;
        }

        /// Wrap the transport's `subscribe`, so that HAProxy does not poll a half-closed connection for input. Its EOF
        /// is always readable, so polling would spin. HAProxy subscribes again after the response.
        fn subscribe(
            connection: *Connection,
            context: ?*anyopaque,
            events: c_int,
            waiter: *anyopaque,
        ) callconv(.c) c_int {
            if (inputOf(connection, haproxy.registered_xprt[index])) |input| {
                if (events == input_event and input.end == .half_close and awaitsResponse(connection)) return 0;
            }
            return original.subscribe(connection, context, events, waiter);
        }
    };
}

/// Wrap HAProxy's raw and TLS transport functions, so that a client that closes its sending side still gets its
/// response. Return false if the offsets for this version of HAProxy are unknown.
pub fn enable(version: []const u8) bool {
    if (inputs.len > 0) return true;
    layout = layoutOf(version) orelse return false;
    haproxy = symbols.find(Symbols) orelse return false;
    const transports = haproxy.registered_xprt;
    for (transports, transport_names) |entry, name| {
        const transport = entry orelse return false;
        if (!std.mem.eql(u8, std.mem.sliceTo(&transport.name, 0), name)) return false;
    }
    const zeros = std.c.calloc(max_descriptors, @sizeOf(Input)) orelse return false;
    inputs = @as([*]Input, @ptrCast(@alignCast(zeros)))[0..max_descriptors];
    inline for (0..transport_names.len) |index| {
        const transport = transports[index].?;
        Wrapper(index).original = transport.*;
        transport.receive = if (layout.receives_control)
            .{ .with_control = Wrapper(index).receiveWithControl }
        else
            .{ .plain = Wrapper(index).receive };
        transport.subscribe = Wrapper(index).subscribe;
    }
    return true;
}

fn layoutOf(version: []const u8) ?Layout {
    for (layouts) |each| {
        if (std.mem.startsWith(u8, version, each.version)) return each;
    }
    return null;
}
