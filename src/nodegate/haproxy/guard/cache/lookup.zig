//! Cache lookup and insertion for HAProxy's rules (config/firewall/cache.py). A lookup returns a string that starts
//! with a five-character action:
//!
//!   hit--|BODY   serve this response
//!   stale|BODY   serve it while another request refreshes the entry
//!   first|…      forward to a node, as the leader of coalesced calls
//!   later|…      wait for the leader
//!   alone|…      forward without coalescing
//!   own--|…      forward and do not cache, but learn a new head from the response
//!
//! The last four are miss lines (`Miss`), which HAProxy passes back to `poll`, `storeResponse` and `finish`. Times are in ms.

const std = @import("std");
const json = @import("../json.zig");
const policies = @import("../policy.zig");
const keys = @import("keys.zig");
const responses = @import("responses.zig");
const storage = @import("store.zig");
const Writer = std.Io.Writer;
const append = keys.append;
const eql = std.mem.eql;

/// The scope shared by clients that have not seen any chain state yet.
const new_client_scope = "any";
const max_request_bytes = 8 * 1024;
const max_response_bytes = 32 * 1024;
/// The JSON-RPC envelope around a result, with the longest id.
const max_envelope_bytes = 1100;
pub const max_output_bytes = max_response_bytes + max_request_bytes;

/// The largest output that is certain to fit into an HAProxy buffer.
pub fn outputLimit(policy: *const policies.Policy) usize {
    return @min(max_output_bytes, @as(usize, @intCast(policy.room)));
}

/// The client and target of a request. `last_server` is `0` if not yet known. `method` is needed for REST only.
pub const Requester = struct { last_server: []const u8, client: []const u8, pool: []const u8, method: []const u8 = "", path: []const u8 = "/", headers: []const u8 = "" };

/// A cache miss. `key_hash` identifies a single call for coalescing. The response must be valid for `generation` and
/// `head`. In sticky pools, `scope` selects the node whose responses the client may get.
const Miss = struct {
    action: []const u8,
    ticket: u64 = 0,
    key_hash: u64 = 0,
    generation: u64,
    head: u64,
    scope: []const u8,
    pool: []const u8,
    method: []const u8,
    path: []const u8,

    fn init(requester: *const Requester, pool: *const storage.Pool, generation: u64, action: []const u8) Miss {
        return .{
            .action = action,
            .generation = generation,
            .head = pool.head,
            .scope = if (!pool.state.sticky) "" else if (!eql(u8, requester.last_server, "0")) requester.last_server else if (pool.state.in_sync) new_client_scope else requester.client,
            .pool = requester.pool,
            .path = requester.path,
            .method = requester.method,
        };
    }

    fn write(self: *const Miss, out: *Writer, text: []const u8) !void {
        // HAProxy's rules read the ticket at a fixed offset.
        const ticket, const key_hash, const generation, const head = .{ formatHex(self.ticket), formatHex(self.key_hash), formatHex(self.generation), formatHex(self.head) };
        try append(out, &.{ self.action, "|", &ticket, "|", &key_hash, "|", &generation, "|", &head, "|", self.scope, "|", self.pool, "|", self.method, "|", self.path, "\n", text });
    }
};

fn formatHex(number: u64) [16]u8 {
    var out: [16]u8 = undefined;
    for (&out, 0..) |*digit, at| digit.* = "0123456789abcdef"[@as(u4, @truncate(number >> @intCast(60 - 4 * at)))];
    return out;
}

/// The inverse of `formatHex`; does not validate the digits.
fn parseHex(text: []const u8) ?u64 {
    if (text.len != 16) return null;
    var number: u64 = 0;
    for (text[0..16]) |digit| number = number << 4 | ((digit & 15) +% (digit >> 6) *% 9);
    return number;
}

pub fn parseFields(comptime T: type, text: []const u8) ?T {
    const names = comptime std.meta.fieldNames(T);
    var each = std.mem.splitScalar(u8, text, '|');
    var out: T = undefined;
    inline for (names, 1..) |name, count| {
        const part = if (count == names.len) each.rest() else each.next() orelse return null;
        @field(out, name) = if (@TypeOf(@field(out, name)) == u64) parseHex(part) orelse return null else part;
    }
    return out;
}

/// The pool in a miss line.
pub fn poolOf(miss_line: []const u8) ?[]const u8 {
    var each = std.mem.splitScalar(u8, miss_line, '|');
    inline for (comptime std.meta.fieldNames(Miss)) |name| {
        const part = each.next() orelse return null;
        if (comptime eql(u8, name, "pool")) return part;
    }
}

// ---- State shared by all threads

var mutex: std.c.pthread_mutex_t = .{};
var shared: storage.Store = .{ .allocator = std.heap.c_allocator };
threadlocal var locked = false;

pub fn lock() *storage.Store {
    _ = std.c.pthread_mutex_lock(&mutex);
    locked = true;
    return &shared;
}

pub fn unlock() void {
    locked = false;
    _ = std.c.pthread_mutex_unlock(&mutex);
}

/// After a panic under the lock, discard the possibly inconsistent store. Nothing is served from the cache until the
/// daemon reports the pools again.
pub fn recover() void {
    if (!locked) return;
    shared = .{ .allocator = std.heap.c_allocator };
    unlock();
}

// ---- One request

/// Per-thread buffers, reused for each request.
const Buffers = struct {
    calls: [keys.max_calls]keys.Call,
    call_keys: [max_request_bytes + 1024]u8,
    key: [max_request_bytes]u8,
    result: [max_response_bytes]u8,
};
threadlocal var buffers: Buffers = undefined;

const Request = struct {
    calls: []const keys.Call,
    is_batch: bool,

    fn isFinal(self: *const Request) bool {
        for (self.calls) |call| if (!call.method.final) return false;
        return true;
    }
};

pub const Cache = struct {
    policy: *const policies.Policy,
    scratch: *json.Scratch,
    now: i64,

    fn parse(self: *const Cache, path: []const u8, method: []const u8, text: []const u8) ?Request {
        if (text.len > max_request_bytes) return null;
        if (self.policy.form == .rest) {
            buffers.calls[0] = keys.fromRest(self.policy, method, path, text, &buffers.call_keys) orelse return null;
            return .{ .calls = buffers.calls[0..1], .is_batch = false };
        }
        const found = keys.fromBody(self.policy, self.scratch, text, &buffers.calls, &buffers.call_keys) orelse return null;
        return .{ .calls = found, .is_batch = std.mem.trimStart(u8, text, " \t\r\n")[0] == '[' };
    }

    /// Write the action for a request; nothing if the cache does not apply.
    pub fn lookup(self: *const Cache, requester: Requester, body: []const u8, out: *Writer) !void {
        const text = if (self.policy.form == .rest) requester.headers else body;
        const request = self.parse(requester.path, requester.method, text) orelse return;
        const bypass = keys.bypassesCache(self.policy.form, requester.headers);
        const store = lock();
        defer unlock();
        const pool = store.pools.getPtr(requester.pool) orelse return;
        var miss: Miss = .init(&requester, pool, store.generationOf(pool), if (bypass) "own--" else "alone");
        if (bypass) {
            for (request.calls) |call| {
                if (call.method.height != null) break;
            } else return;
        } else if (request.isFinal() or !store.isWriter(requester.pool, requester.client, self.now)) {
            if (self.serve(store, &miss, request, "hit--", out)) return;
            if (request.calls.len == 1) {
                self.coalesce(store, &miss, null);
                if (eql(u8, miss.action, "later") and self.serve(store, &miss, request, "stale", out)) return;
            }
        }
        try miss.write(out, text);
    }

    /// Write 1 or 0 for each call of a batch: cached or not. Writes nothing if the batch should be forwarded whole,
    /// because that is free or splitting saves nothing. A `mixed` batch has uncacheable calls, and is split even
    /// without hits so that the other calls can be cached.
    pub fn split(self: *const Cache, requester: Requester, body: []const u8, mixed: bool, out: *Writer) !void {
        if (body.len > max_request_bytes or keys.bypassesCache(self.policy.form, requester.headers)) return;
        const store = lock();
        defer unlock();
        const pool = store.pools.getPtr(requester.pool) orelse return;
        if (!pool.state.paid or store.isWriter(requester.pool, requester.client, self.now)) return;
        const miss: Miss = .init(&requester, pool, store.generationOf(pool), "");
        var calls = keys.Calls.of(self.policy, self.scratch, body, &buffers.call_keys) orelse return;
        var found: usize = 0;
        while (calls.next()) |each| {
            const entry = if (each) |*call| store.get(try keyOf(&miss, call, miss.scope), miss.generation, miss.head) else |_| null;
            const is_cached = entry != null and entry.?.validity.fresh_until > self.now;
            found += @intFromBool(is_cached);
            try out.writeAll(if (is_cached) "1" else "0");
        }
        if (found == out.end or (found == 0 and !mixed)) out.end = 0;
    }

    /// Repeat the lookup for a request that waits for a leader.
    pub fn poll(self: *const Cache, miss_line: []const u8, leader_gone: bool, out: *Writer) !void {
        const line = std.mem.findScalar(u8, miss_line, '\n') orelse return;
        const text = miss_line[line + 1 ..];
        var miss = parseFields(Miss, miss_line[0..line]) orelse return;
        const store = lock();
        defer unlock();
        if (store.coalescer.pending.contains(miss.key_hash)) {
            self.coalesce(store, &miss, if (leader_gone) miss.ticket else null);
        } else {
            const request = self.parse(miss.path, miss.method, text) orelse return;
            if (self.serve(store, &miss, request, "hit--", out)) return;
            miss.action = "alone";
        }
        try miss.write(out, text);
    }

    fn coalesce(_: *const Cache, store: *storage.Store, miss: *Miss, leader_gone: ?u64) void {
        const found = store.coalescer.join(store.allocator, miss.key_hash, leader_gone);
        miss.action = if (found.is_leader) "first" else "later";
        miss.ticket = found.ticket;
    }

    /// Write the response from cached entries; false if any is missing.
    fn serve(self: *const Cache, store: *storage.Store, miss: *Miss, request: Request, action: []const u8, out: *Writer) bool {
        self.writeResponse(store, miss, request, action, out) catch {
            out.end = 0;
            return false;
        };
        return true;
    }

    fn writeResponse(self: *const Cache, store: *storage.Store, miss: *Miss, request: Request, action: []const u8, out: *Writer) !void {
        try append(out, &.{ action, if (request.is_batch) "|[" else "|" });
        for (request.calls, 0..) |*call, index| {
            const key = try keyOf(miss, call, miss.scope);
            // Include the head, so that a request for a newer head never waits for an older one.
            if (request.calls.len == 1) miss.key_hash = std.hash.Wyhash.hash(miss.generation +% if (call.method.final) 0 else miss.head << 32, key);
            const entry = store.get(key, miss.generation, miss.head) orelse return error.Missing;
            if ((if (eql(u8, action, "hit--")) entry.validity.fresh_until else entry.validity.stale_until) <= self.now) return error.Missing;
            if (self.policy.form != .jsonrpc) return append(out, &.{entry.value});
            try append(out, &.{ if (index > 0) "," else "", "{\"jsonrpc\":\"2.0\",\"id\":", call.id, ",\"result\":", entry.value, "}" });
        }
        if (request.is_batch) try append(out, &.{"]"});
    }

    fn keyOf(miss: *const Miss, call: *const keys.Call, scope: []const u8) ![]const u8 {
        var out: Writer = .fixed(&buffers.key);
        try append(&out, &.{ miss.pool, "|", if (call.method.final) "" else scope, "|", miss.path, "\n", call.key });
        return out.buffered();
    }

    /// Cache the results in `node`'s response, and release the requests that wait for it.
    pub fn storeResponse(self: *const Cache, node: storage.Node, miss_line: []const u8, headers: []const u8, body: []const u8) void {
        const line = std.mem.findScalar(u8, miss_line, '\n') orelse return;
        const miss = parseFields(Miss, miss_line[0..line]) orelse return;
        const request = self.parse(miss.path, miss.method, miss_line[line + 1 ..]) orelse return;
        const readable = body.len <= max_response_bytes and responses.hasCacheableHeaders(self.policy.form, headers);
        const response: ?responses.Response = if (readable) .parse(self.policy, self.scratch, body, request.calls) else null;
        const store = lock();
        defer unlock();
        if (response) |*found| for (request.calls) |*call| {
            self.storeResult(store, &miss, node, found, call, request.is_batch) catch {};
        };
        store.coalescer.finish(miss.key_hash, miss.ticket, false);
    }

    fn storeResult(self: *const Cache, store: *storage.Store, miss: *const Miss, node: storage.Node, response: *const responses.Response, call: *const keys.Call, is_batch: bool) !void {
        const item = response.match(call, is_batch) orelse return;
        const height = response.height(item, call);
        if (height) |block| try store.advanceHead(miss.pool, block, node, self.now);
        if (eql(u8, miss.action, "own--") or call.method.cache == 0) return;
        const text = response.cacheableResult(item, &buffers.result) orelse return;
        if (text.len + max_envelope_bytes > outputLimit(self.policy)) return;
        const pool = store.pools.getPtr(miss.pool) orelse return;
        const limits: storage.Limits = .{ .name = self.policy.name, .entries = @intCast(self.policy.answers), .bytes = @intCast(self.policy.answer_bytes) };
        var ttl_ms = call.method.cache * 1000;
        var validity: storage.Validity = .{ .generation = miss.generation, .head = storage.any_head, .fresh_until = 0, .stale_until = 0 };
        if (!call.method.final) {
            validity.head = miss.head;
            // Do not cache a response whose height is missing or behind the head.
            if (call.method.height != null) {
                if ((height orelse return) < validity.head) return;
                validity.head = height.?;
            }
            if (pool.state.block_ms > 0) ttl_ms = @min(ttl_ms, pool.state.block_ms);
        }
        validity.fresh_until = self.now + ttl_ms;
        validity.stale_until = validity.fresh_until + call.method.stale * 1000;
        if (call.method.final or miss.scope.len == 0) return store.put(limits, try keyOf(miss, call, ""), text, validity);
        // Store it for the node's clients, and for the requester if it has no node yet.
        try store.put(limits, try keyOf(miss, call, node.id), text, validity);
        const has_server = std.ascii.isDigit(miss.scope[0]) and std.mem.findNone(u8, miss.scope, "0123456789") == null;
        const on_all_nodes = height == null or height.? <= pool.state.height;
        if (!has_server and (on_all_nodes or !eql(u8, miss.scope, new_client_scope))) try store.put(limits, try keyOf(miss, call, miss.scope), text, validity);
    }
};

/// End a request whose response is uncacheable or missing. If its client disconnected, a waiter becomes the leader.
pub fn finish(miss_line: []const u8, disconnected: bool) void {
    const miss = parseFields(Miss, miss_line[0 .. std.mem.findScalar(u8, miss_line, '\n') orelse return]) orelse return;
    const store = lock();
    defer unlock();
    store.coalescer.finish(miss.key_hash, miss.ticket, disconnected);
}
