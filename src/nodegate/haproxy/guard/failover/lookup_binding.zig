//! The HAProxy binding for lookups, the calls that ask for one item such as a transaction receipt. It reads the items
//! from a request, and finds other nodes for the items that a response lacks. `config/retries/failover.py` has
//! HAProxy's rules.

const std = @import("std");
const api = @import("../lua.zig");
const blocks = @import("../validation/blocks.zig");
const cache = @import("../cache/lookup.zig");
const classify = @import("classify.zig");
const clock = @import("../clock.zig");
const contract = @import("../contract.zig");
const decisions = @import("../decision.zig");
const failover = @import("binding.zig");
const guard = @import("../guard.zig");
const hash_digits = @import("../chain/block_history.zig").hash_digits;
const haproxy = @import("../internals/converters.zig");
const lookups = @import("lookups.zig");
const recent_hashes = @import("../chain/recent_hashes.zig");
const pools = @import("../pools.zig");
const shared = @import("../shared.zig");
const sightings = @import("sightings.zig");
const Lua = api.Lua;
const Sample = haproxy.Sample;
const toString = api.toString;

threadlocal var request: lookups.Request = undefined;
threadlocal var results: [lookups.max_items]lookups.Result = undefined;
threadlocal var server_ids: [sightings.max_alternatives]u64 = undefined;

fn contextOf(backend: []const u8, decision: []const u8) ?lookups.Context {
    const pool = failover.poolOf(backend);
    const policy = pools.policyOf(pool) orelse return null;
    return .{ .pool = pool, .policy = policy, .decision = decision, .find_recent = recent_hashes.find };
}

/// Extracts the items that a request asks for, such as transaction hashes. If parsing panics, the request is treated as
/// asking for none.
const RequestReader = struct {
    context: lookups.Context,
    /// The part of the request that names the requested items, such as transactions: a REST request's path and query,
    /// or any other request's body.
    text: []const u8,

    /// Return the items, such as transactions, that the request looks up, serialised for HAProxy's variable
    /// `txn.lookups`; empty if there is nothing to track.
    fn read(self: *RequestReader, shape: lookups.Request.Shape) []const u8 {
        request.at = clock.monotonic();
        request.shape = shape;
        request.count = 0;
        if (shape == .write and self.context.policy.form != .command) return request.bytes();
        return if (guard.protected(run, self) and request.count > 0) request.bytes() else "";
    }

    fn run(pointer: *anyopaque) callconv(.c) void {
        const self: *RequestReader = @ptrCast(@alignCast(pointer));
        if (self.context.policy.form == .rest) return lookups.readTarget(self.context, self.text, &request);
        lookups.readBody(self.context, guard.threadScratch(), self.text, &request);
    }
};

/// Determines which of the requested items, such as transaction receipts, a node's response contains, and where to
/// retry for the others. A panic while reading the response is caught, and means no retry.
const ResponseReader = struct {
    context: lookups.Context,
    server: i64,
    status: i64,
    body: []const u8,
    /// More of the body may arrive.
    is_partial: bool = false,
    needs_more: bool = false,
    /// The client could use this response even though a retry may improve on it, as with a transaction that is still
    /// pending. A retry's response replaces it only if that is more complete.
    has_usable_results: bool = false,
    /// The node has not found a requested item, such as a transaction, that may be old: no client has submitted it
    /// through this gateway lately. The node may then have pruned it. Computed only if the caller passes the output
    /// array `grades`.
    lacks_old_item: bool = false,
    /// The response lacks a requested item, and the policy says to ask the nodes for their heads before choosing one
    /// for a retry. A node may have the item in a new block that the guard has not heard of.
    needs_heads: bool = false,
    /// The response lacks a requested item that was submitted a moment ago, and the policy says to wait for it.
    lacks_sent_item: bool = false,
    /// An optional output with one entry per requested item: whether it is missing, pending, possibly preconfirmed or
    /// complete.
    grades: ?[]sightings.Grade = null,

    /// Remember which of the requested items, such as transactions, the responding node has found. Return the server
    /// ids on which to retry for the others, or null if more of the body is needed first.
    fn alternatives(self: *ResponseReader) ?[]const u64 {
        if (!guard.protected(run, self)) return &.{};
        if (self.needs_more) return null;
        const own_results = results[0..request.count];
        const may_be_behind = for (own_results) |result| {
            if (result != .found and result != .unknown) break true;
        } else false;
        const is_paid = may_be_behind and isPaid(self.context.pool);
        defer shared.unlock();
        const state = shared.lock() orelse return &.{};
        const response: sightings.Response = .{
            .state = state,
            .pool = state.pool(self.context.pool),
            .server = std.math.cast(u32, self.server) orelse return &.{},
            .request = &request,
            .results = own_results,
            .is_paid = is_paid,
            .now = clock.monotonic(),
        };
        self.acceptEmptySearches(response);
        response.record();
        if (self.grades) |grades| {
            for (grades[0..request.count], own_results) |*grade, result| grade.* = response.gradeOf(result);
            self.lacks_old_item = response.lacksOldItem();
        }
        // A batch that reads pending state is not retried elsewhere: only the client's usual node is sure to count the
        // client's transactions in a pending nonce.
        const reads_pending = request.shape == .batch and decisions.newestOf(self.context.decision) == blocks.pending;
        if (!may_be_behind or reads_pending) return &.{};
        self.needs_heads = self.comparesHeads() and !is_paid and response.pool.nodes().len > 1;
        self.lacks_sent_item = self.context.policy.await_writes and for (request.all(), own_results) |item, result| {
            if (result == .not_found and sightings.isAwaited(state, item, response.now)) break true;
        } else false;
        self.has_usable_results = response.hasUsableResults();
        return response.alternatives(&server_ids);
    }

    /// Leave a search without matches out of the retry, unless the node's lag may explain it. Unlike other misses, such
    /// a result is usually right, and a search is expensive.
    fn acceptEmptySearches(self: *const ResponseReader, response: sightings.Response) void {
        for (request.all(), results[0..request.count]) |item, *result| {
            if (result.* != .not_found) continue;
            const method = self.context.methodOf(&request, item) orelse continue;
            if (method.lookup or method.search_height == null) continue;
            if (!response.isBehindAt(decisions.newestOf(self.context.decision))) result.* = .unknown;
        }
    }

    /// True if a call's result is missing or unconfirmed, and the policy (`compare_heads`) says to handle that by
    /// asking the nodes for their heads and retrying on the highest.
    fn comparesHeads(self: *const ResponseReader) bool {
        for (request.all(), results[0..request.count]) |item, result| {
            const method = self.context.methodOf(&request, item) orelse continue;
            if (method.compare_heads and result != .found and result != .unknown) return true;
        }
        return false;
    }

    fn run(pointer: *anyopaque) callconv(.c) void {
        const self: *ResponseReader = @ptrCast(@alignCast(pointer));
        const is_whole_read = lookups.needsMore(self.context, &request, classify.decompressed(self.body, .start));
        self.needs_more = is_whole_read and self.is_partial and self.body.len < contract.inspected_bytes;
        if (self.needs_more) return;
        const body = classify.decompressed(self.body, if (is_whole_read) .all else .start);
        if (request.shape != .write) {
            return lookups.readResponse(self.context, &request, self.status, body, results[0..request.count]);
        }
        lookups.readCreated(self.context, self.status, body, &request);
        @memset(results[0..request.count], .found);
        if (request.count > 0) markAsNew(self.context.pool, body);
    }
};

/// Read-your-writes: mark the hash of the EVM transaction in `response`, which a client has just sent, as new. This
/// keeps calls for the hash from being routed to the nodes that keep old receipts, as calls for unknown hashes may be.
/// Those nodes need not include the one that took the transaction.
fn markAsNew(pool: []const u8, response: []const u8) void {
    _, const result = std.mem.cut(u8, response, "\"result\"") orelse return;
    _, const hash = std.mem.cut(u8, result, "\"0x") orelse return;
    if (hash.len < hash_digits) return;
    recent_hashes.add(pool, hash[0..hash_digits], clock.monotonic());
}

fn isPaid(pool: []const u8) bool {
    const store = cache.lock();
    defer cache.unlock();
    const found = store.pools.getPtr(pool) orelse return false;
    return found.state.paid;
}

// ---- Native converters

pub fn register() !void {
    try haproxy.addConverter("nodegate_lookups", readRequest, 0);
    try haproxy.addTypedConverter("nodegate_alternatives", readResponse, .{ .takes_number = true });
}

/// Converter: serialise the items that the current request asks for, such as transaction hashes. HAProxy keeps them in
/// `txn.lookups`, so that the guard can check the response for missing ones. The input is the guard's decision. There
/// is no sample if the request neither asks for such items nor creates them.
///
/// The input is in one of HAProxy's two alternating scratch buffers. It needs no copy: of the later fetches, only that
/// of the body uses a scratch buffer, and it gets the other one.
fn readRequest(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    const decision = sample.bytes();
    if (!haproxy.fetch(.be_name, sample)) return 0;
    const context = contextOf(sample.bytes(), decision) orelse return 0;
    const shape = context.shape() orelse return 0;
    const source: haproxy.FetchName = if (context.policy.form == .rest) .pathq else .@"req.body";
    const text = if (haproxy.fetch(source, sample)) sample.bytes() else "";
    var reader: RequestReader = .{ .context = context, .text = text };
    const value = reader.read(shape);
    haproxy.setString(sample, value);
    return @intFromBool(value.len > 0);
}

/// Converter: yield a sample if the current response lacks a requested item, such as a transaction receipt, that
/// another node may have. The input is the HTTP status. HAProxy is made to wait until enough of the body has arrived.
fn readResponse(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    const status = sample.value.number;
    if (!request.restore(haproxy.variable(sample, contract.variables.lookups) orelse return 0)) return 0;
    const decision = haproxy.variable(sample, contract.variables.decision) orelse return 0;
    if (!haproxy.fetch(.be_name, sample)) return 0;
    var context = contextOf(sample.bytes(), decision) orelse return 0;
    if (request.shape == .batch) context.is_diverted = isDiverted(sample);
    if (!haproxy.fetch(.srv_id, sample)) return 0;
    const server = sample.value.number;
    if (!haproxy.fetch(.@"res.body", sample)) return 0;
    var reader: ResponseReader = .{
        .context = context,
        .server = server,
        .status = status,
        .body = sample.bytes(),
        .is_partial = sample.flags & haproxy.may_change != 0,
    };
    const ids = reader.alternatives() orelse return 0;
    // Setting the sample also ends HAProxy's wait for more of the body.
    haproxy.setString(sample, "retry");
    return @intFromBool(ids.len > 0 or reader.needs_heads or reader.lacks_sent_item);
}

fn isDiverted(sample: *Sample) bool {
    const next_server = haproxy.variable(sample, contract.variables.next_server) orelse return false;
    return haproxy.fetch(.srv_name, sample) and !std.mem.eql(u8, next_server, sample.bytes());
}

// ---- Lua

/// alternatives(BACKEND, DECISION, LOOKUPS, SERVER_ID, STATUS, BODY, IS_DIVERTED): find other nodes for the requested
/// items, such as transaction receipts, that a response lacks. LOOKUPS is the serialised list of requested items.
/// Return:
///
/// - the server ids to retry on, most promising first and separated by spaces;
/// - whether the client could use this response, as with a pending transaction;
/// - a digit per item, from 0 for a missing result to 3 for a complete one;
/// - whether a missing item may be old, because nobody has submitted it through this gateway lately;
/// - whether the nodes must be asked for their heads before a retry;
/// - whether a missing item was submitted a moment ago, so that the call should wait for it.
fn luaAlternatives(lua: *Lua) callconv(.c) c_int {
    var context = contextOf(toString(lua, 1), toString(lua, 2)) orelse return api.pushString(lua, "");
    context.is_diverted = api.toBoolean(lua, 7);
    if (!request.restore(toString(lua, 3))) return api.pushString(lua, "");
    var grades: [lookups.max_items]sightings.Grade = @splat(.complete);
    var reader: ResponseReader = .{
        .context = context,
        .grades = &grades,
        .server = api.toInteger(lua, 4),
        .status = api.toInteger(lua, 5),
        .body = toString(lua, 6),
    };
    var buffer: [sightings.max_alternatives * 21]u8 = undefined;
    var words: std.Io.Writer = .fixed(&buffer);
    for (reader.alternatives() orelse &.{}) |id| words.print("{d} ", .{id}) catch break;
    var pushed = api.pushString(lua, words.buffered());
    pushed += api.pushBoolean(lua, reader.has_usable_results);
    pushed += api.pushString(lua, std.mem.sliceAsBytes(grades[0..request.count]));
    pushed += api.pushBoolean(lua, reader.lacks_old_item);
    pushed += api.pushBoolean(lua, reader.needs_heads);
    return pushed + api.pushBoolean(lua, reader.lacks_sent_item);
}

/// is_just_sent(LOOKUPS): true if every item that a request looks up, such as a transaction, was recently submitted
/// through this gateway. The second result has a digit per item, which is 1 if it was submitted a moment ago.
fn luaIsJustSent(lua: *Lua) callconv(.c) c_int {
    if (!request.restore(toString(lua, 1))) return 0;
    var awaited: [lookups.max_items]u8 = @splat('0');
    const is_just_sent = isJustSent(&awaited);
    return api.pushBoolean(lua, is_just_sent) + api.pushString(lua, awaited[0..request.count]);
}

fn isJustSent(awaited: []u8) bool {
    defer shared.unlock();
    const state = shared.lock() orelse return false;
    const now = clock.monotonic();
    for (request.all(), 0..) |item, index| awaited[index] += @intFromBool(sightings.isAwaited(state, item, now));
    return sightings.isJustSent(state, &request, now);
}

pub const functions = .{
    .{ "alternatives", luaAlternatives },
    .{ "is_just_sent", luaIsJustSent },
};
