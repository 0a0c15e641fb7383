//! Cache lookup and insertion for HAProxy's rules (config/caching/cache.py). A lookup returns a string that starts with
//! a five-character action:
//!
//!   hit--|BODY   serve BODY; for a response that is sent in chunks, BODY is `@ID|BYTES|ENCODING` (`delivery.zig`)
//!   stale|BODY   serve BODY while another request refreshes the entry
//!   first|…      forward to a node, while identical requests wait for the response
//!   later|…      wait for the response to an identical request
//!   alone|…      forward without letting identical requests wait
//!   own--|…      forward and do not cache, but learn a new head from the response
//!
//! The last four strings are *miss lines*: they also hold the request's state (`miss.zig`). HAProxy passes them back to
//! `poll`, `storeResponse` and `finish`. Times are in ms.

const std = @import("std");
const json = @import("../validation/json.zig");
const policies = @import("../validation/policy.zig");
const floors = @import("../chain/floors.zig");
const history = @import("../chain/block_history.zig");
const node_heights = @import("../chain/node_heights.zig");
const shown_block = @import("../chain/shown_block.zig");
const writes = @import("../chain/writes.zig");
const rawText = @import("../validation/compare.zig").rawText;
const blobs = @import("blob.zig");
const gzip = @import("gzip.zig");
const identity = @import("identity.zig");
const keys = @import("keys.zig");
const responses = @import("responses.zig");
const storage = @import("store.zig");
const Miss = @import("miss.zig").Miss;
const Action = @import("miss.zig").Action;
const Epoch = @import("epochs.zig").Epoch;
const Leader = @import("coalescing.zig").Leader;
const Piece = @import("delivery.zig").Piece;
const Writer = std.Io.Writer;
const append = keys.append;
const assert = @import("../assertions.zig").assert;
const verify = @import("../assertions.zig").verify;
const eql = std.mem.eql;

/// For how long, in ms, a response serves the calls that its client has sent before it had a node.
const new_client_ms = 500;
const max_request_bytes = 8 * 1024;
/// The largest cacheable response, uncompressed. HAProxy's thread is busy while it parses or compresses one.
pub const max_response_bytes = 8 << 20;
/// The largest cache hit, in bytes, that an HAProxy rule sends itself. A Lua applet sends larger ones, which is cheaper
/// because rules copy byte by byte.
const max_inline_bytes = 8 * 1024;
/// Space in HAProxy's buffer for a response's headers.
const header_bytes = 1024;
pub const max_output_bytes = 32 * 1024;
/// The longest time, in ms, that a call waits for an identical call in flight, if the method's results are cached per
/// chain epoch. Without sticky sessions, it may be at a slow node, which must not delay all clients.
const max_epoch_wait_ms = 1000;
/// An entry that is cached per chain epoch is refreshed in the last `1 / refresh_divisor` of its TTL. One request
/// fetches the new result, while the old entry still serves all others.
const refresh_divisor = 5;
/// A result from the first so many ms of an epoch is cached for no longer than that. An IOTA indexer may return the
/// previous epoch's system packages for ten seconds.
const epoch_settling_ms = 15_000;
/// The TTL of a result that changes within an epoch, unless its pool's settings allow more.
const strict_ttl_ms = 500;

/// The size limit in bytes for a cache lookup's output, which must fit into an HAProxy buffer.
pub fn outputLimit(policy: *const policies.Policy) usize {
    return @min(max_output_bytes, @as(usize, @intCast(policy.room)));
}

/// Everything except the body that a cache lookup needs to know about a request: its client, pool, path and headers.
pub const Requester = struct {
    /// The id of the server that last served the client, or `0` if unknown.
    last_server: []const u8,
    client: []const u8,
    pool: []const u8,
    /// The method's name in the policy. Only REST requests need it.
    method: []const u8 = "",
    path: []const u8 = "/",
    headers: []const u8 = "",
};

fn missOf(requester: *const Requester, pool: *storage.Pool, generation: u64, action: Action, now: i64) Miss {
    const fence, pool.has_third_parties = sharedStateOf(requester.pool);
    return .{
        .action = action,
        .encoding = if (gzip.isAccepted(requester.headers)) .gzip else .identity,
        .generation = generation,
        .head = pool.head,
        .fence = fence,
        .client = if (pool.state.sticky) floors.keyOf(requester.pool, requester.client) else 0,
        .at = @bitCast(now),
        .scope = scopeOf(requester, pool),
        .pool = requester.pool,
        .path = requester.path,
        .method = requester.method,
    };
}

/// Return the part of the cache key that decides with whom the client shares entries.
///
/// No second node has confirmed an entry, so with sticky sessions it serves only its own node's clients. A client that
/// has no node yet shares with nobody, unless the pool has only one node.
fn scopeOf(requester: *const Requester, pool: *const storage.Pool) []const u8 {
    if (!pool.state.sticky or (!pool.has_third_parties and hasOneNode(requester.pool))) return "";
    return if (eql(u8, requester.last_server, "0")) requester.client else requester.last_server;
}

/// Return two facts about a pool: the cut-off time before which its cached responses are outdated, such as that of the
/// last reorg, and whether it has third parties.
fn sharedStateOf(name: []const u8) struct { u64, bool } {
    defer node_heights.unlock();
    const pool = node_heights.lock(name) orelse return .{ 0, true };
    return .{ pool.fence, pool.trust.has_third_parties };
}

fn stampOf(pool: []const u8, now: i64) u64 {
    defer node_heights.unlock();
    return (node_heights.lock(pool) orelse return 0).stamp(now);
}

fn hasOneNode(name: []const u8) bool {
    defer node_heights.unlock();
    const pool = node_heights.lock(name) orelse return false;
    return pool.is_complete and pool.nodes().len == 1;
}

// ---- State shared by all threads

var mutex: std.c.pthread_mutex_t = .{};
var shared: storage.Store = .{ .allocator = std.heap.c_allocator };
threadlocal var locked = false;

pub fn lock() *storage.Store {
    // The mutex is not recursive.
    verify(!locked);
    // To avoid deadlocks, the cache's lock must be taken before the lock on the nodes' heights, never after it.
    verify(!node_heights.isLocked());
    _ = std.c.pthread_mutex_lock(&mutex);
    locked = true;
    return &shared;
}

pub fn unlock() void {
    verify(locked);
    locked = false;
    _ = std.c.pthread_mutex_unlock(&mutex);
}

/// Release the locks after a panic. If this thread held the cache's lock, discard the whole cache, which may be
/// inconsistent. Caching resumes when the daemon next sends the pools' heights.
pub fn recover() void {
    node_heights.unlock();
    if (!locked) return;
    shared = .{ .allocator = std.heap.c_allocator };
    unlock();
}

// ---- One request

/// The most strings that one call adds to a cached response: a batch's bracket or comma, the JSON-RPC envelope's start,
/// the id, the name `result`, the result, and the envelope's end.
const pieces_per_call = 6;

/// Per-thread buffers, reused for each request.
const Buffers = struct {
    calls: [keys.max_calls]keys.Call,
    call_keys: [max_request_bytes + 1024]u8,
    key: [max_request_bytes + 1024]u8,
    pieces: [pieces_per_call * keys.max_calls + 2]Piece,
    served: [keys.max_calls]*const storage.Validity,
};
threadlocal var buffers: Buffers = undefined;

const Request = struct {
    calls: []const keys.Call,
    is_batch: bool,

    fn outlivesHead(self: *const Request) bool {
        for (self.calls) |call| if (!call.method.outlivesHead()) return false;
        return true;
    }

    fn namesBlock(self: *const Request) bool {
        for (self.calls) |call| if (call.method.height != null) return true;
        return false;
    }
};

/// A hash of a call's pool, method and length. Calls with the same hash are expected to have results of similar size.
fn shapeOf(pool: []const u8, call: *const keys.Call) u64 {
    return std.hash.Wyhash.hash(std.hash.Wyhash.hash(call.key.len, pool), call.method.name);
}

pub const Route = @import("miss.zig").Route;

/// The cache's operations on one request, under its pool's policy.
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
        const found = keys.fromBody(self.policy, self.scratch, text, &buffers.calls, &buffers.call_keys) orelse
            return null;
        return .{ .calls = found, .is_batch = std.mem.trimStart(u8, text, " \t\r\n")[0] == '[' };
    }

    /// Look a request up, and write HAProxy's next action: a cached response, or how to handle the miss. Write nothing
    /// if the cache does not apply.
    pub fn lookup(self: *const Cache, requester: Requester, body: []const u8, out: *Writer) !void {
        const text = if (self.policy.form == .rest) requester.headers else body;
        const request = self.parse(requester.path, requester.method, text) orelse return;
        const bypass = keys.bypassesCache(self.policy.form, requester.headers);
        const store = lock();
        defer unlock();
        const pool = store.pools.getPtr(requester.pool) orelse return;
        for (request.calls) |call| if (!self.fitsEpoch(pool, &requester, call)) return;
        var miss = missOf(&requester, pool, store.generationOf(pool), if (bypass) .own else .alone, self.now);
        if (bypass) {
            if (!request.namesBlock()) return;
        } else if (request.outlivesHead() or !writes.isWriter(requester.pool, requester.client, self.now)) {
            var served = self.serve(store, pool, &miss, request, .hit, out);
            if (!served and request.calls.len == 1) {
                const leader = self.coalesce(store, &miss, null);
                served = miss.action == .later and self.serve(store, pool, &miss, request, .stale, out);
                if (!served and miss.action == .later) self.followIfUseful(&miss, request, leader);
            }
            if (served) {
                pool.stats.hits += request.calls.len;
                return;
            }
        }
        try self.writeMiss(store, &miss, request, text, out);
    }

    /// True unless the chain's epoch rules out using the cache for this call. Only methods that are cached per epoch
    /// are affected: the epoch must still be running.
    ///
    /// If the result can also change within an epoch, a client that has just sent a transaction bypasses the cache,
    /// because its transaction may have changed the result.
    fn fitsEpoch(self: *const Cache, pool: *const storage.Pool, requester: *const Requester, call: keys.Call) bool {
        const dependence = call.method.epoch;
        if (dependence == .none) return true;
        if (!pool.epoch.isRunning(self.now)) return false;
        return dependence == .constant or !writes.isWriter(requester.pool, requester.client, self.now);
    }

    fn writeMiss(
        self: *const Cache,
        store: *storage.Store,
        miss: *Miss,
        request: Request,
        text: []const u8,
        out: *Writer,
    ) !void {
        verify(miss.action != .hit and miss.action != .stale);
        // A failed attempt to serve the request from the cache must not have left partial output.
        verify(out.end == 0);
        if (miss.action != .later) {
            if (miss.action != .own) store.pools.getPtr(miss.pool).?.stats.misses += request.calls.len;
            miss.route = self.routeOf(store, miss.pool, request);
            if (miss.action != .first) miss.started = stampOf(miss.pool, self.now);
        }
        try miss.write(out, text);
    }

    fn routeOf(self: *const Cache, store: *const storage.Store, pool: []const u8, request: Request) Route {
        // A REST response is cached only if it fits into HAProxy's buffer. The Lua filter that collects larger
        // responses would see it with the gateway's own headers added, and REST responses with extra headers are
        // uncacheable.
        if (self.policy.form == .rest) return .lane;
        for (request.calls) |*call| {
            // A batch that reads blocks, transactions or logs goes through the Lua filter that collects large
            // responses. Its response tends to exceed HAProxy's buffer, and HAProxy's own rules would miss an error
            // beyond the first buffer.
            if (request.calls.len > 1 and call.method.isChainData()) return .fill;
            // A response is expected to exceed HAProxy's buffer if the last one to a similar call did. Without an
            // earlier one, that is assumed if the last argument is `true`, which requests a block with full
            // transactions.
            const has_transactions = std.mem.endsWith(u8, call.key, ",true]");
            if (store.large_shapes.get(shapeOf(pool, call)) orelse has_transactions) return .fill;
        }
        return .lane;
    }

    /// Report which calls of a batch are cached, so that only the others need go to a node: write 1 for each cached
    /// call and 0 for each other. Write nothing if the batch should stay whole, because calls to the pool's nodes cost
    /// nothing or splitting saves none.
    ///
    /// - `mixed`: the batch has both cacheable and uncacheable calls. It is then split even without hits, because the
    ///   cacheable calls' results are stored only if they are requested separately.
    pub fn split(self: *const Cache, requester: Requester, body: []const u8, mixed: bool, out: *Writer) !void {
        if (body.len > max_request_bytes or keys.bypassesCache(self.policy.form, requester.headers)) return;
        const store = lock();
        defer unlock();
        const pool = store.pools.getPtr(requester.pool) orelse return;
        if (!pool.state.paid or writes.isWriter(requester.pool, requester.client, self.now)) return;
        const miss = missOf(&requester, pool, store.generationOf(pool), .alone, self.now);
        var calls = keys.Calls.of(self.policy, self.scratch, body, &buffers.call_keys) orelse return;
        var found: usize = 0;
        while (calls.next()) |each| {
            const is_cached = if (each) |*call| try self.isFresh(store, &miss, call) else |_| false;
            found += @intFromBool(is_cached);
            try out.writeAll(if (is_cached) "1" else "0");
        }
        if (found == out.end or (found == 0 and !mixed)) out.end = 0;
    }

    fn isFresh(self: *const Cache, store: *storage.Store, miss: *const Miss, call: *const keys.Call) !bool {
        const pool = store.pools.getPtr(miss.pool).?;
        if (call.method.epoch != .none and !pool.epoch.isRunning(self.now)) return false;
        const key = try keyOf(miss, call, miss.scope);
        const entry = store.get(key, miss.generation, miss.head) orelse return false;
        if (self.freshUntil(miss, call, &entry.validity) <= self.now) return false;
        // An entry that may be older than data the client has seen must count as uncached when a batch is split. The
        // batch's cached calls are later looked up together, and one refused entry would send them all to a node.
        const started = entry.validity.read.started;
        const is_exempt = call.method.outlivesHead() and !pool.epoch.isStrict(call.method.epoch);
        return is_exempt or (started >= miss.fence and !self.hasOpenReadAfter(miss, started));
    }

    /// Return the time until which an entry is fresh. State changes only with its node's head, so the TTL of such an
    /// entry restarts whenever that node is seen to be at the same head.
    fn freshUntil(self: *const Cache, miss: *const Miss, call: *const keys.Call, entry: *const storage.Validity) i64 {
        if (entry.fresh_until > self.now or call.method.state == null or call.method.outlivesHead()) {
            return entry.fresh_until;
        }
        defer node_heights.unlock();
        const pool = node_heights.lock(miss.pool) orelse return 0;
        const node = pool.byId(entry.read.node) orelse return 0;
        if (node.has_backends or !node.isUnchangedSince(entry.read, null, self.now)) return 0;
        const since = history.stampAt(self.now -| call.method.cache);
        return if (node.history.headAfter(since, false) == null) 0 else self.now + 1;
    }

    fn hasOpenReadAfter(self: *const Cache, miss: *const Miss, started: u64) bool {
        if (miss.client == 0) return false;
        defer node_heights.unlock();
        const pool = node_heights.lock(miss.pool) orelse return false;
        return node_heights.client(pool, miss.client, self.now).hasOpenReadAfter(started);
    }

    /// Repeat the cache lookup for a request that waits for an identical call in flight, and write its next action.
    pub fn poll(self: *const Cache, miss_line: []const u8, leader_gone: bool, out: *Writer) !void {
        var miss, const text = Miss.parse(miss_line) orelse return;
        const request = self.parse(miss.path, miss.method, text) orelse return;
        const store = lock();
        defer unlock();
        const pool = store.pools.getPtr(miss.pool) orelse return;
        // Check the cache even if the identical request that this one waits for has not finished, because an earlier
        // request may have stored the result meanwhile.
        if (self.serve(store, pool, &miss, request, .hit, out)) {
            pool.stats.coalesced += 1;
            return;
        }
        const waited_ms = self.now - @as(i64, @bitCast(miss.at));
        if (request.calls[0].method.epoch != .none and waited_ms > max_epoch_wait_ms) {
            miss.action = .alone;
            miss.ticket = 0;
        } else if (store.coalescer.pending.contains(miss.key_hash)) {
            _ = self.coalesce(store, &miss, if (leader_gone) miss.ticket else null);
        } else {
            miss.action = .alone;
        }
        try self.writeMiss(store, &miss, request, text, out);
    }

    fn coalesce(self: *const Cache, store: *storage.Store, miss: *Miss, leader_gone: ?u64) Leader {
        const role = store.coalescer.join(store.allocator, miss.key_hash, leader_gone, stampOf(miss.pool, self.now));
        miss.action = if (role.is_leader) .first else .later;
        miss.ticket = role.leader.ticket;
        if (role.is_leader) miss.started = role.leader.started;
        return role.leader;
    }

    /// Let a request wait for `leader`, an identical call in flight, only if the response will be new enough for its
    /// client. Otherwise the request would wait in vain, and take longer than without a cache.
    fn followIfUseful(self: *const Cache, miss: *Miss, request: Request, leader: Leader) void {
        verify(miss.action == .later);
        miss.started = leader.started;
        if (request.outlivesHead() or !self.hasOpenReadAfter(miss, leader.started)) return;
        miss.action = .alone;
        miss.ticket = 0;
    }

    /// Write the response to a request from the cache. Return false, and write nothing, if any of its calls has no
    /// entry that this client may be served.
    fn serve(
        self: *const Cache,
        store: *storage.Store,
        pool: *const storage.Pool,
        miss: *Miss,
        request: Request,
        action: Action,
        out: *Writer,
    ) bool {
        self.writeResponse(store, pool, miss, request, action, out) catch {
            out.end = 0;
            return false;
        };
        return true;
    }

    fn writeResponse(
        self: *const Cache,
        store: *storage.Store,
        pool: *const storage.Pool,
        miss: *Miss,
        request: Request,
        action: Action,
        out: *Writer,
    ) !void {
        // The response's pieces point into cache entries, which only the lock keeps alive.
        verify(locked);
        verify(action == .hit or action == .stale);
        var pieces: std.ArrayList(Piece) = .initBuffer(&buffers.pieces);
        for (request.calls, 0..) |*call, index| {
            const key = try keyOf(miss, call, miss.scope);
            if (request.calls.len == 1) miss.key_hash = coalescingHash(miss, call, key);
            const entry = store.get(key, miss.generation, miss.head) orelse return error.Missing;
            const validity = &entry.validity;
            if (!call.method.outlivesHead() and validity.read.started < miss.fence) return error.Missing;
            buffers.served[index] = validity;
            const valid_until = if (action == .hit) self.freshUntil(miss, call, validity) else validity.stale_until;
            if (valid_until <= self.now) return error.Missing;
            if (self.policy.form != .jsonrpc) {
                pieces.appendAssumeCapacity(.{ .result = entry.value });
                break;
            }
            if (request.is_batch) pieces.appendAssumeCapacity(.{ .text = if (index > 0) "," else "[" });
            pieces.appendSliceAssumeCapacity(&.{
                .{ .text = validity.envelope.start() },
                .{ .text = call.id },
                .{ .text = ",\"result\":" },
                .{ .result = entry.value },
                .{ .text = validity.envelope.end() },
            });
        }
        if (!self.admitEntries(pool.epoch, miss, request, buffers.served[0..request.calls.len])) return error.Missing;
        if (request.is_batch) pieces.appendAssumeCapacity(.{ .text = if (request.calls.len > 0) "]" else "[]" });
        if (self.policy.sized) pieces.appendAssumeCapacity(.{ .text = "\n" });
        var size: usize = 0;
        for (pieces.items) |piece| size += piece.bytes().len;
        try append(out, &.{ action.text(), "|" });
        const compressed = size >= blobs.min_shared_bytes and miss.encoding == .gzip;
        // An HAProxy rule sends small cache hits, and a Lua applet sends compressed or large ones. The applet is also
        // needed if the policy requires a newline at the end of each response, because a rule would escape it.
        if (compressed or size > max_inline_bytes or self.policy.sized) {
            const id = try store.deliveries.begin(store.allocator, pieces.items, compressed, self.now);
            const encoding: responses.Encoding = if (compressed) .gzip else .identity;
            return out.print("@{d}|{d}|{s}", .{ id, size, encoding.text() });
        }
        for (pieces.items) |piece| try append(out, &.{piece.bytes()});
    }

    /// The hash by which identical calls are recognised, so that only one of them goes to a node. Unless the result
    /// outlives the head, the hash includes the pool's height, so that a request never waits for a response about an
    /// older block.
    fn coalescingHash(miss: *const Miss, call: *const keys.Call, key: []const u8) u64 {
        const chain_state = if (call.method.outlivesHead()) 0 else (miss.head << 32) +% miss.fence;
        return std.hash.Wyhash.hash(miss.generation +% chain_state, key);
    }

    /// Monotonic reads: return false if one of these cache entries may be older than what the client has seen.
    /// Otherwise record the entries as seen, and return true.
    fn admitEntries(
        self: *const Cache,
        epoch: Epoch,
        miss: *const Miss,
        request: Request,
        entries: []const *const storage.Validity,
    ) bool {
        if (miss.client == 0) return true;
        defer node_heights.unlock();
        const pool = node_heights.lock(miss.pool) orelse return false;
        const client = node_heights.client(pool, miss.client, self.now);
        for (request.calls, entries) |call, entry| {
            if (!pool.trust.includes(entry.read.node)) {
                // A third party's cached response is served only to clients whose sticky session is on that node. The
                // server id in the cache key does not ensure that: it is the node that last served anyone with the
                // client's API key.
                if (entry.read.node != client.home) return false;
                // A third party's new blocks and reorgs do not invalidate the pool's cache. So its cached response is
                // served only if that node's own head has not changed since.
                const node = pool.byId(client.home) orelse return false;
                const needs_head = !call.method.outlivesHead();
                if (needs_head and !node.isUnchangedSince(entry.read, entry.shown, self.now)) return false;
            }
            if (call.method.outlivesHead() and !epoch.isStrict(call.method.epoch)) continue;
            // For monotonic reads, a cache entry is refused if the client has received a possibly newer response since
            // the entry was fetched. This does not apply if the request has been waiting for that fetch: the two
            // responses were then concurrent, and may arrive in either order.
            const is_awaited = miss.action == .later and miss.started > 0 and entry.read.started >= miss.started;
            if (!is_awaited and client.hasOpenReadAfter(entry.read.started)) return false;
            if (!client.allows(pool, entry.read, headOf(entry.shown), self.now)) return false;
        }
        for (request.calls, entries) |call, entry| {
            if (entry.ends_with_epoch and !epoch.isStrict(call.method.epoch)) {
                // The cached result belongs to the chain's current epoch. So the epoch's first block is recorded as
                // seen by the client, which keeps nodes in the previous epoch from serving that client. A third party's
                // entry needs no such record, because the clients that get it stay with that node.
                if (!pool.trust.includes(entry.read.node)) continue;
                client.floor.advance(pool, .{ .block = .{ .height = epoch.first_height }, .at = entry.read.ended });
                continue;
            }
            // During a fork, even an immutable result, such as a block fetched by its hash, can reveal the winning
            // branch. The client must then get no older cached responses, which may be from the losing one.
            const may_show_reorg = pool.isForked(self.now) and
                entry.shown != null and pool.branches.isWinner(entry.shown.?.block);
            const may_be_newer =
                if (call.method.final) may_show_reorg else !pool.identifies(headOf(entry.shown), self.now);
            const is_open = may_be_newer and client.tracksOpenReads(pool, self.now);
            client.record(pool, entry.read, entry.shown, is_open, self.now);
        }
        return true;
    }

    /// Remember which node has responded to the client, when, and with which block, so that the client is not served
    /// older data afterwards (monotonic reads).
    fn recordResponse(
        self: *const Cache,
        miss: *const Miss,
        call: *const keys.Call,
        response: floors.Read,
        shown: ?floors.Shown,
    ) void {
        if (miss.client == 0) return;
        defer node_heights.unlock();
        const pool = node_heights.lock(miss.pool) orelse return;
        const client = node_heights.client(pool, miss.client, self.now);
        const may_be_newer = !call.method.final and !pool.identifies(headOf(shown), self.now);
        client.record(pool, response, shown, may_be_newer and client.tracksOpenReads(pool, self.now), self.now);
    }

    fn headOf(shown: ?floors.Shown) ?@FieldType(floors.Shown, "block") {
        const named = shown orelse return null;
        return if (named.evidence == .head) named.block else null;
    }

    fn keyOf(miss: *const Miss, call: *const keys.Call, scope: []const u8) ![]const u8 {
        var out: Writer = .fixed(&buffers.key);
        try append(&out, &.{ miss.pool, "|", scope, "|", miss.path, "\n", call.key });
        return out.buffered();
    }

    /// Cache the results in `node`'s response, and release the identical requests that have been waiting for it.
    pub fn storeResponse(
        self: *const Cache,
        node: storage.Node,
        route: Route,
        miss_line: []const u8,
        headers: []const u8,
        body: []const u8,
    ) void {
        const miss, const text = Miss.parse(miss_line) orelse return;
        const request = self.parse(miss.path, miss.method, text) orelse return;
        const encoding = responses.cacheableEncoding(self.policy.form, headers);
        const inflated = if (encoding == .gzip) gzip.inflate(shared.allocator, body, max_response_bytes) else null;
        defer if (inflated) |bytes| shared.allocator.free(bytes);
        const is_plain = encoding == .identity and body.len <= max_response_bytes;
        const plain = inflated orelse if (is_plain) body else "";
        const response: ?responses.Response = .parse(self.policy, self.scratch, plain, request.calls);
        const ended = stampOf(miss.pool, self.now);
        var has_result = false;
        if (response) |*found| for (request.calls) |*call| {
            const item = found.match(call, request.is_batch) orelse continue;
            const result = found.successfulResult(item) orelse continue;
            has_result = true;
            self.storeResult(&miss, node, ended, found, call, item, result) catch {};
        };
        const store = lock();
        defer unlock();
        var hand_over = false;
        if (request.calls.len == 1 and self.policy.form != .rest) {
            const shape = shapeOf(miss.pool, &request.calls[0]);
            const room = @as(usize, @intCast(self.policy.room)) - header_bytes;
            const is_truncated = route == .lane and response == null and body.len > room / 2;
            if (has_result or is_truncated) store.setLarge(shape, is_truncated or plain.len > room);
            // If the response exceeded HAProxy's buffer, it could not be cached. One of the identical requests that
            // wait for it then repeats the call through the Lua filter that collects large responses.
            hand_over = is_truncated and miss.route == .lane;
        }
        store.coalescer.finish(miss.key_hash, miss.ticket, hand_over);
    }

    fn storeResult(
        self: *const Cache,
        miss: *const Miss,
        node: storage.Node,
        ended: u64,
        response: *const responses.Response,
        call: *const keys.Call,
        item: *const json.Value,
        result: *const json.Value,
    ) !void {
        // The result is copied before the lock is taken, because it may have megabytes.
        verify(!locked);
        const is_cacheable = miss.action != .own and call.method.cache != 0;
        const text = if (is_cacheable) responses.compacted(shared.allocator, result) else null;
        const value = if (text) |bytes| try blobs.Blob.create(shared.allocator, bytes) else null;
        const shown = self.shownBy(item, call, miss.path);
        const store = lock();
        defer unlock();
        defer if (value) |blob| blob.release(store.allocator);
        const pool = store.pools.getPtr(miss.pool) orelse return;
        if (!identity.matches(response.document, result, call, pool.chain)) return;
        if (shown) |named| {
            if (!store.learn(miss.pool, node, named, miss.started, self.now)) return;
        }
        const source: floors.Read = .{ .node = node.number(), .started = miss.started, .ended = ended };
        self.recordResponse(miss, call, source, shown);
        const blob = value orelse return;
        if (pool.distrusted.contains(node.number())) return;
        const is_trusted = !pool.has_third_parties or node_heights.isTrusted(miss.pool, node.number());
        if (!is_trusted and !pool.state.sticky) return;
        const may_be_preconfirmed = !call.method.final and shown != null and shown.?.evidence == .claim;
        if ((call.method.state != null or may_be_preconfirmed) and !self.hadHead(pool, miss, node)) return;
        const limits: storage.Limits = .{
            .name = self.policy.name,
            .entries = @intCast(self.policy.answers),
            .bytes = @intCast(self.policy.answer_bytes),
        };
        var ttl_ms = call.method.cache;
        var validity: storage.Validity = .{
            .read = source,
            .shown = shown,
            .generation = miss.generation,
            .head = storage.any_head,
            .fresh_until = 0,
            .stale_until = 0,
            .envelope = response.envelopeOf(item).?,
        };
        if (!call.method.outlivesHead()) {
            validity.head = miss.head;
            // If the method's results contain a block height, do not cache one whose height is missing or below the
            // pool's head, or whose block may be only a preconfirmation.
            if (call.method.height != null) {
                const named = (shown orelse return).block.height;
                if (named < miss.head or (named > pool.head and (is_trusted or may_be_preconfirmed))) return;
                validity.head = named;
            }
            if (pool.state.block_ms > 0) ttl_ms = @min(ttl_ms, pool.state.block_ms);
        }
        validity.fresh_until = self.now + ttl_ms;
        validity.stale_until = validity.fresh_until + call.method.stale * 1000;
        if (call.method.epoch != .none and !self.limitToEpoch(&validity, pool, miss, call)) return;
        // A new cache entry must be valid at the head that the pool had when the request arrived.
        verify(validity.head >= miss.head);
        try store.put(limits, try keyOf(miss, call, if (miss.scope.len == 0) "" else node.id), blob, validity);
        // The responding node has just become that of a client that had none, whose identical calls may be waiting.
        if (std.mem.findNone(u8, miss.scope, "0123456789") == null) return;
        validity.fresh_until = @min(validity.fresh_until, self.now + new_client_ms);
        validity.stale_until = validity.fresh_until;
        try store.put(limits, try keyOf(miss, call, miss.scope), blob, validity);
    }

    /// Limit the lifetime of a new cache entry to its TTL and to the chain's current epoch. Return false if the entry
    /// must not be stored, because its result may be from another epoch or has already expired.
    fn limitToEpoch(
        self: *const Cache,
        validity: *storage.Validity,
        pool: *const storage.Pool,
        miss: *const Miss,
        call: *const keys.Call,
    ) bool {
        if (!pool.epoch.isRunning(self.now)) return false;
        const height = pool.epoch.heightAt(miss.pool, validity.read) orelse return false;
        // The TTL limits how old the data may be, not just how long it is cached. So the TTL starts when the request
        // arrived, and is shortened by the time that the node lags behind the pool's head. A strict entry is
        // measured against its own node instead.
        const is_strict = pool.epoch.isStrict(call.method.epoch);
        const lag_ms = if (is_strict) 0 else std.math.lossyCast(i64, miss.head -| height) *| pool.state.block_ms;
        const age_ms = std.math.lossyCast(i64, height - pool.epoch.first_height) *| pool.state.block_ms;
        var ttl_ms = if (is_strict) @min(call.method.cache, strict_ttl_ms) else call.method.cache;
        if (pool.state.block_ms > 0 and age_ms < epoch_settling_ms) ttl_ms = @min(ttl_ms, epoch_settling_ms);
        const expires = @as(i64, @bitCast(miss.at)) +| ttl_ms -| lag_ms;
        validity.ends_with_epoch = true;
        validity.stale_until = @min(expires, pool.epoch.until);
        validity.fresh_until = @min(expires -| @divFloor(ttl_ms, refresh_divisor), pool.epoch.until);
        return expires > self.now;
    }

    /// Return the height and hash of the block that a call's response `item` mentions, such as a receipt's block; null
    /// if the method's results have no height.
    fn shownBy(self: *const Cache, item: *const json.Value, call: *const keys.Call, path: []const u8) ?floors.Shown {
        const fields = call.method.height orelse return null;
        const at_latest = self.policy.form != .rest or eql(u8, shown_block.blockOfTarget(call.method, path), "head");
        return shown_block.read(rawText(item), fields, shown_block.evidenceOf(call.method, at_latest));
    }

    /// True if the node is known to have had the pool's newest block when the request arrived. Only then may its result
    /// for a state read be cached: a balance does not name its block, so a lagging node's would pass for current.
    fn hadHead(self: *const Cache, pool: *const storage.Pool, miss: *const Miss, node: storage.Node) bool {
        const known = node_heights.heightOf(miss.pool, node.number(), self.now) orelse
            return pool.state.in_sync and miss.head <= pool.state.height;
        return known.height > miss.head or (known.height == miss.head and known.since <= @as(i64, @bitCast(miss.at)));
    }
};

/// Release the identical requests that wait for a request which has ended without a cacheable response. Normally each
/// then goes to a node itself. If the cause was that the client disconnected, only one goes, and the others wait for
/// its response.
pub fn finish(miss_line: []const u8, disconnected: bool) void {
    const miss, _ = Miss.parse(miss_line) orelse return;
    const store = lock();
    defer unlock();
    store.coalescer.finish(miss.key_hash, miss.ticket, disconnected);
}

/// Write the next chunk of a large or compressed cache hit; nothing after its end. Each result is compressed when it is
/// first needed.
pub fn read(id: u64, out: *Writer, now: i64) !void {
    const store = lock();
    defer unlock();
    while (try store.deliveries.read(store.allocator, id, out, now)) |blob| {
        // The response that is being sent holds a reference, which keeps the blob alive without the lock.
        assert(blob.readers > 0);
        unlock();
        const segment = gzip.Segment.of(shared.allocator, blob.text);
        _ = lock();
        const compressed = try segment;
        if (blob.compressed == null) {
            blob.compressed = compressed;
        } else {
            // Another thread has compressed the same cached result while the lock was released, so this copy is not
            // needed.
            store.allocator.free(compressed.blocks);
        }
    }
}
