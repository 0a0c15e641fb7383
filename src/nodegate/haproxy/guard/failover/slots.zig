//! Frees a request's connection slot at its node while the relay checks the complete response.
//!
//! HAProxy counts a request against its server's `maxconn` until the response is forwarded. The relay's check makes
//! further calls to nodes, which need slots too. A lane whose slots all waited for such checks would deadlock.

const api = @import("../lua.zig");

const Stream = opaque {};
const Proxy = opaque {};
const Server = opaque {};
const Name = [*:0]const u8;

/// The start of HAProxy's `struct hlua_txn`.
const Transaction = extern struct { stream: *Stream, backend: *Proxy };

/// HAProxy's flag `PR_CAP_BE`, which restricts a search for a proxy to backends.
const backend_capability = 2;

const toTransaction = api.symbol(*const fn (*api.Lua, c_int) callconv(.c) ?*const Transaction, "lua_touserdata");
const findProxy = api.symbol(*const fn (Name, c_int, c_int) callconv(.c) ?*Proxy, "proxy_find_by_name");
const findServer = api.symbol(*const fn (*Proxy, Name) callconv(.c) ?*Server, "server_find_by_name");
const changeServer = api.symbol(*const fn (*Stream, ?*Server) callconv(.c) void, "sess_change_server");
const dequeue = api.symbol(*const fn (*Server) callconv(.c) void, "process_srv_queue");

/// The Lua argument at `index` as a C string. No copy is needed, because Lua's strings end in NUL.
fn nameAt(lua: *api.Lua, index: c_int) Name {
    return @ptrCast(api.toString(lua, index).ptr);
}

/// release_slot(TXN_USERDATA, BACKEND, SERVER, HAS_QUEUE): stop counting a request against its server's `maxconn`, and
/// let a queued request take its place. Nothing happens if HAProxy's internals are not as expected.
fn luaReleaseSlot(lua: *api.Lua) callconv(.c) c_int {
    inline for (.{ toTransaction, findProxy, findServer, changeServer, dequeue }) |function| {
        if (function == null) return 0;
    }
    const transaction = toTransaction.?(lua, 1) orelse return 0;
    if (findProxy.?(nameAt(lua, 2), backend_capability, 0) != transaction.backend) return 0;
    const server = findServer.?(transaction.backend, nameAt(lua, 3)) orelse return 0;
    changeServer.?(transaction.stream, null);
    if (api.toBoolean(lua, 4)) dequeue.?(server);
    return 0;
}

pub const functions = .{.{ "release_slot", luaReleaseSlot }};
