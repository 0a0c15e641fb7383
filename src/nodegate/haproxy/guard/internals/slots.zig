//! Frees a request's connection slot at its node while the relay checks the complete response.
//!
//! HAProxy counts a request against its server's `maxconn` until the response is forwarded. The relay's check makes
//! further calls to nodes, which need slots too. If requests that wait for such checks held all of a lane's slots, the
//! lane would deadlock.

const api = @import("../lua.zig");
const symbols = @import("symbols.zig");

const Stream = opaque {};
const Proxy = opaque {};
const Server = opaque {};
const Name = [*:0]const u8;

/// The leading fields of HAProxy's `struct hlua_txn`, the C object behind a Lua `txn`.
const Transaction = extern struct { stream: *Stream, backend: *Proxy };

/// HAProxy's flag `PR_CAP_BE`, which restricts a search for a proxy to backends.
const backend_capability = 2;

const Symbols = struct {
    lua_touserdata: *const fn (*api.Lua, c_int) callconv(.c) ?*const Transaction,
    proxy_find_by_name: *const fn (Name, c_int, c_int) callconv(.c) ?*Proxy,
    server_find_by_name: *const fn (*Proxy, Name) callconv(.c) ?*Server,
    sess_change_server: *const fn (*Stream, ?*Server) callconv(.c) void,
    process_srv_queue: *const fn (*Server) callconv(.c) void,
};
var haproxy: Symbols = undefined;

pub fn enable() bool {
    haproxy = symbols.find(Symbols) orelse return false;
    return true;
}

/// The Lua argument at `index` as a C string. No copy is needed, because Lua's strings end in NUL.
fn nameAt(lua: *api.Lua, index: c_int) Name {
    return @ptrCast(api.toString(lua, index).ptr);
}

/// release_slot(TXN_USERDATA, BACKEND, SERVER, HAS_QUEUE): stop counting a request against its server's `maxconn`. If
/// HAS_QUEUE is true, let a queued request take the freed slot.
fn luaReleaseSlot(lua: *api.Lua) callconv(.c) c_int {
    const transaction = haproxy.lua_touserdata(lua, 1) orelse return 0;
    if (haproxy.proxy_find_by_name(nameAt(lua, 2), backend_capability, 0) != transaction.backend) return 0;
    const server = haproxy.server_find_by_name(transaction.backend, nameAt(lua, 3)) orelse return 0;
    haproxy.sess_change_server(transaction.stream, null);
    if (api.toBoolean(lua, 4)) haproxy.process_srv_queue(server);
    return 0;
}

pub const functions = .{.{ "release_slot", luaReleaseSlot }};
