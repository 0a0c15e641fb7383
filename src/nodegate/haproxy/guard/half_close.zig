//! Lets a client that closes its sending side get its response. See docs/decisions/haproxy-process.md.
//!
//! With `option abortonclose`, HAProxy takes the end of a client's input for the client's departure. This file wraps
//! two functions of HAProxy's transport layers. They hide an end that follows its request at once, until the response
//! is sent.

const std = @import("std");
const api = @import("lua.zig");
const clock = @import("clock.zig");
const sockets = @import("sockets.zig");

/// A client's process may be preempted between sending and closing.
const min_grace_ms = 25;
/// The end may wait for an acknowledgement, or be lost and sent again.
const grace_round_trips = 3;
const max_grace_ms = 1000;

// ---- HAProxy's structs, as far as they are needed

/// What differs between the known versions.
const Layout = struct {
    version: []const u8,
    mux_name_offset: usize = 196,
    endpoint_flags_offset: usize = 64,
    /// `SE_FL_RCV_MORE`
    has_unparsed_input: u32 = 0x40000,
    /// 0 if it is found at run time.
    descriptor_offset: usize = 0,
    /// Whether `rcv_buf` has parameters for control messages.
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
    .{ .version = "3.3.", .mux_name_offset = 180, .receives_control = true },
    .{ .version = "3.4.", .mux_name_offset = 180, .receives_control = true },
};
const input_has_ended: u32 = 0x40000; // CO_FL_SOCK_RD_SH
const has_failed = 0x100000; // CO_FL_ERROR
const request_is_complete = 0x4000; // SE_FL_EOI
const listener_type = 1; // OBJ_TYPE_LISTENER
const input_event = 1; // SUB_RETRY_RECV

/// `struct xprt_ops`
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

/// `struct connection`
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

    /// The socket, or -1 while its offset is unknown.
    fn descriptor(self: *const Connection) c_int {
        const known = @atomicLoad(usize, &layout.descriptor_offset, .monotonic);
        const offset = if (known != 0) known else self.findDescriptor() orelse return -1;
        const fields: [*]const c_int = @ptrCast(self);
        return fields[offset / @sizeOf(c_int)];
    }

    /// Find and record the descriptor's offset, which a fix has changed within the 3.2 branch. `tlv_list` lies at a
    /// fixed distance behind it, and points to itself unless a proxy has sent fields for this connection.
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

/// `struct h1c`
const Http1Connection = extern struct { connection: ?*const Connection, stream: ?*const Http1Stream };

/// `struct h1s`
const Http1Stream = extern struct { parent: ?*const Http1Connection, endpoint: ?[*]const u32 };

const registered_xprt = api.symbol(*const [transport_names.len]?*Transport, "registered_xprt");
const transport_names = [_][]const u8{ "RAW", "SSL" };
var layout: Layout = undefined;

// ---- The wrappers

const End = enum(u8) { unseen, half_close, departure };
const Input = struct { read_at_ms: i64 = 0, end: End = .unseen };

/// By descriptor. A connection's first read replaces the entry of its predecessor. Unused entries take no memory.
var inputs: []Input = &.{};
const max_descriptors = 1 << 20;

/// Null unless this is a client's HTTP/1 connection, with `transport` as its top layer.
fn inputOf(connection: *const Connection, transport: ?*const Transport) ?*Input {
    if (connection.transport != transport or connection.flags & has_failed != 0) return null;
    const target_type = connection.target_type orelse return null;
    if (target_type.* != listener_type) return null;
    const mux = connection.mux orelse return null;
    if (!std.mem.eql(u8, mux[layout.mux_name_offset..][0..3], "H1\x00")) return null;
    const descriptor = connection.descriptor();
    if (descriptor < 0 or descriptor >= inputs.len) return null;
    return &inputs[@intCast(descriptor)];
}

/// False for an idle connection, a truncated request and a WebSocket, once HAProxy has parsed what it has read.
fn awaitsResponse(connection: *const Connection) bool {
    const http1 = connection.http1 orelse return false;
    if (http1.connection != connection) return false;
    const stream = http1.stream orelse return false;
    if (stream.parent != http1) return false;
    const endpoint = stream.endpoint orelse return false;
    const flags = endpoint[layout.endpoint_flags_offset / @sizeOf(u32)];
    return flags & (request_is_complete | layout.has_unparsed_input) != 0;
}

/// The kernel's times hold even if HAProxy reads late. The relay has Unix sockets, so its ends are departures.
fn classify(descriptor: c_int, ms_since_read: i64, is_tls: bool) End {
    const info = sockets.tcpInfo(descriptor) orelse return .departure;
    // For the kernel, the alert that ends TLS is data too, and acknowledgements of the handshake look like an end.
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
    // TLS can end without a FIN, and then nothing would make HAProxy read the end again.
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
            const input = inputOf(connection, registered_xprt.?[index]) orelse return bytes;
            if (bytes > 0) input.* = .{ .read_at_ms = clock.monotonic() };
            if (connection.flags & input_has_ended == 0) return bytes;
            // New bytes may complete a request. If they do not, the next read reports the end.
            if (bytes > 0 or awaitsResponse(connection)) hideHalfClose(connection, input);
            return bytes;
        }

        /// A hidden end is always readable, so polling would spin. HAProxy subscribes again after the response.
        fn subscribe(
            connection: *Connection,
            context: ?*anyopaque,
            events: c_int,
            waiter: *anyopaque,
        ) callconv(.c) c_int {
            if (inputOf(connection, registered_xprt.?[index])) |input| {
                if (events == input_event and input.end == .half_close and awaitsResponse(connection)) return 0;
            }
            return original.subscribe(connection, context, events, waiter);
        }
    };
}

/// Does nothing in an unknown HAProxy. Must first be called before HAProxy starts its threads.
pub fn install() void {
    if (inputs.len > 0) return;
    layout = knownLayout() orelse return;
    const transports = registered_xprt orelse return;
    for (transports, transport_names) |entry, name| {
        const transport = entry orelse return;
        if (!std.mem.eql(u8, std.mem.sliceTo(&transport.name, 0), name)) return;
    }
    const zeros = std.c.calloc(max_descriptors, @sizeOf(Input)) orelse return;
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
}

fn knownLayout() ?Layout {
    for (layouts) |each| {
        if (api.isHaproxy(each.version)) return each;
    }
    return null;
}
