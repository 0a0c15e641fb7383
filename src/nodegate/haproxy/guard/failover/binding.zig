//! The failover's HAProxy binding: classifies each JSON-RPC or REST response, and counts outcomes until the daemon
//! collects them.

const std = @import("std");
const api = @import("../lua.zig");
const batch_calls = @import("batch_calls.zig");
const batch_sizes = @import("batch_sizes.zig");
const classify = @import("classify.zig");
const contract = @import("../contract.zig");
const decisions = @import("../decision.zig");
const error_patterns = @import("error_patterns.zig");
const find = @import("../validation/headers.zig").find;
const guard = @import("../guard.zig");
const haproxy = @import("../internals/converters.zig");
const json = @import("../validation/json.zig");
const lookups = @import("lookups.zig");
const phrases = @import("phrases.zig");
const pools = @import("../pools.zig");
const transactions = @import("transactions.zig");
const Document = @import("../cache/keys.zig").Document;
const Lua = api.Lua;
const Policy = @import("../validation/policy.zig").Policy;
const Sample = haproxy.Sample;
const toString = api.toString;

// ---- Classification

const internal_error = 500;

const Response = struct {
    policy: ?*const Policy,
    decision: []const u8 = "",
    backend: []const u8 = "",
    method: []const u8,
    status: i64,
    /// The body of a JSON-RPC response; null for a REST response, which is classified by its status.
    body: ?[]const u8,
    /// The body of a REST response. It is read only with status 500, to recognise pruned data.
    rest_body: []const u8 = "",
    /// The request's body. It is set only for a batch with a null result, to find the method of each call.
    request: []const u8 = "",
    reading: classify.Reading = .{ .outcome = .ok },
    has_batched_null: bool = false,

    /// Classify the response. If the classifier panics, the response counts as a success, and so reaches the client
    /// unchanged.
    fn read(self: *Response) classify.Reading {
        if (self.body == null) {
            const is_pruned = self.status == internal_error and self.saysPruned(self.rest_body);
            return .{ .outcome = if (is_pruned) .pruned else classify.ofStatus(self.status) };
        }
        _ = guard.protected(run, self);
        return self.reading;
    }

    fn run(context: *anyopaque) callconv(.c) void {
        const self: *Response = @ptrCast(@alignCast(context));
        const table = if (self.policy) |policy| policy.errors else &.{};
        self.reading = classify.read(table, self.status, self.body.?);
        if (self.reading.is_null and self.isNullMissing()) self.reading.outcome = .missing;
        if (self.reading.outcome == .ok and self.isPrunedResult()) {
            self.reading = .{ .outcome = .pruned, .class = .pruned };
        }
        const is_batch = json.eql(decisions.extract(self.decision, .id), contract.batch_id);
        if (!is_batch or self.reading.outcome.isFault()) return;
        const text = classify.decompressed(self.body.?, .all);
        self.has_batched_null = classify.hasNullResult(text);
        self.recordSize(text);
    }

    /// Record the size of a batch's response, to predict whether the response to the client's next batch will be small
    /// enough to skip the relay. `text` is what has arrived of the body.
    fn recordSize(self: *const Response, text: []const u8) void {
        const policy = self.policy orelse return;
        const name = leadMethodOf(self.decision);
        if (!(policy.by_name.get(name) orelse return).isHeldBySize()) return;
        const is_complete = std.mem.endsWith(u8, std.mem.trimEnd(u8, text, " \t\r\n"), "]");
        batch_sizes.record(
            .{ .pool = poolOf(self.backend), .client = decisions.extract(self.decision, .client), .method = name },
            .{
                .calls = std.math.lossyCast(u64, decisions.numberPart(self.decision, .batch_size) orelse 0),
                .bytes = @max(text.len, self.body.?.len),
                .has_results = is_complete and self.reading.outcome == .ok and !self.has_batched_null,
            },
        );
    }

    /// Classify a batch's response that has null results. The methods and arguments in `request`, the batch's body,
    /// determine whether a null means that the node lacks data. This function must not read `self.decision`, because
    /// HAProxy may have reused that buffer when it fetched the request's body.
    fn readNulls(self: *Response, request: []const u8) classify.Reading {
        self.request = request;
        _ = guard.protected(runNulls, self);
        return self.reading;
    }

    fn runNulls(context: *anyopaque) callconv(.c) void {
        const self: *Response = @ptrCast(@alignCast(context));
        const policy = self.policy orelse return;
        const request = Document.parse(guard.threadScratch(), self.request, policy.depth, policy.values) orelse return;
        const text = classify.decompressed(self.body.?, .all);
        if (!batch_calls.hasMissingData(policy, request, text, pools.headOf(poolOf(self.backend)))) return;
        self.reading = .{ .outcome = .missing };
    }

    fn isPrunedResult(self: *const Response) bool {
        if ((self.policy orelse return false).pruned_results == null) return false;
        return self.saysPruned(classify.decompressed(self.body.?, .start));
    }

    fn saysPruned(self: *const Response, body: []const u8) bool {
        const inspected = body[0..@min(body.len, contract.inspected_bytes)];
        return phrases.containsAny(inspected, (self.policy orelse return false).pruned_results);
    }

    /// True if a null result of this call means that the node lacks data which it should have. The policy declares this
    /// per method, as for a block below the head. A null for a transaction or its receipt does not count, since it
    /// nearly always means that the transaction is unknown or pending.
    fn isNullMissing(self: *const Response) bool {
        const policy = self.policy orelse return false;
        const method = policy.by_name.get(self.method) orelse return false;
        return switch (method.null_is_missing orelse return false) {
            .always => true,
            .@"known-block" => !self.mayBeUnknown(),
        };
    }

    /// True if a healthy node may not know the call's block: it is given by hash, or is beyond the pool's head.
    fn mayBeUnknown(self: *const Response) bool {
        const newest = decisions.newestOf(self.decision);
        return newest > 0 and newest > pools.headOf(poolOf(self.backend));
    }
};

/// Extract the pool's name from the name of an HAProxy backend, which is `pool_POOL` or `pool_POOL:LANE`.
pub fn poolOf(backend: []const u8) []const u8 {
    return std.mem.sliceTo(backend["pool_".len..], ':');
}

/// The HTTP status with which the gateway itself refuses a request that would exceed a provider's limits. It must match
/// `REFUSED` in providers/quotas.py.
const held_back = 425;

/// The method name for a response's entry in the per-node statistics: the request's method, or `batch`. Empty if the
/// response must be neither classified nor counted: the call was the gateway's own, or the gateway refused it to stay
/// within a provider's limits.
fn methodOf(decision: []const u8, status: i64) []const u8 {
    const lead = leadMethodOf(decision);
    if (status == held_back or lead.len == 0) return "";
    return if (decisions.numberPart(decision, .batch_size) == 1) lead else "batch";
}

/// The request's method name, from the guard's decision. A batch is represented by one of its methods, the one whose
/// class (such as `read` or `heavy`) ranks highest in the policy. Empty for the gateway's own calls.
fn leadMethodOf(decision: []const u8) []const u8 {
    const policy_and_method = decisions.extract(decision, .key);
    const slash = find(policy_and_method, 0, '/') orelse return "";
    return if (slash == 0) "" else policy_and_method[slash + 1 ..];
}

/// A response's classification for the C API, mirroring `nodegate.model.node_errors.Classification`. Absent
/// numbers are -1.
const Classification = extern struct {
    outcome: [*:0]const u8,
    class: ?[*:0]const u8,
    entry: i64,
    limit: i64,
    suggested_blocks: i64,
    is_throttling: bool,
};

/// C API: classify a JSON-RPC response. The request is not available, so a null result is judged on the assumption that
/// the requested block exists.
export fn guard_classify(
    loaded: *const guard.LoadedPolicy,
    method: guard.String,
    status: i64,
    body: guard.String,
    out: *Classification,
) void {
    var response: Response = .{
        .policy = &loaded.policy,
        .method = method.slice(),
        .status = status,
        .body = body.slice(),
    };
    const reading = response.read();
    out.* = .{
        .outcome = @tagName(reading.outcome),
        .class = null,
        .entry = -1,
        .limit = -1,
        .suggested_blocks = -1,
        .is_throttling = reading.is_throttling,
    };
    if (reading.class) |class| out.class = @tagName(class);
    const match = reading.match orelse return;
    out.entry = match.entry.index;
    out.limit = match.numbers.limit orelse -1;
    out.suggested_blocks = match.numbers.suggestedBlocks() orelse -1;
}

/// The arguments and result of a scan of a response for missing data, bundled so that a panic in the scan can be
/// caught.
const CallCheck = struct {
    policy: *const Policy,
    method: []const u8 = "",
    text: []const u8,
    result: bool = false,

    fn mayLack(context: *anyopaque) callconv(.c) void {
        const self: *CallCheck = @ptrCast(@alignCast(context));
        self.result = batch_calls.mayLack(self.policy, self.text);
    }

    fn isMiss(context: *anyopaque) callconv(.c) void {
        const self: *CallCheck = @ptrCast(@alignCast(context));
        const method = self.policy.by_name.get(self.method) orelse return;
        const found = lookups.resultOfCall(self.policy, method, 200, self.text);
        self.result = method.lookup and (found.isMissing() or found == .pending);
    }
};

/// C API: true if a batch's response may contain an error, or a null, unconfirmed or pruned result.
export fn guard_may_lack(loaded: *const guard.LoadedPolicy, text: guard.String) bool {
    var check: CallCheck = .{ .policy = &loaded.policy, .text = text.slice() };
    return guard.protected(CallCheck.mayLack, &check) and check.result;
}

/// C API: true if the response says that the requested item, such as a transaction, is unknown or not in a block yet.
export fn guard_is_miss(loaded: *const guard.LoadedPolicy, method: guard.String, response: guard.String) bool {
    var check: CallCheck = .{ .policy = &loaded.policy, .method = method.slice(), .text = response.slice() };
    return guard.protected(CallCheck.isMiss, &check) and check.result;
}

/// C API: classify a REST response by its HTTP status, and return the outcome's name, such as `ok` or `internal`.
export fn guard_classify_status(status: i64) [*:0]const u8 {
    return @tagName(classify.ofStatus(status));
}

// ---- Counters

const max_counters = 50_000;
/// The label that takes the place of an outcome in the counters of unrecognised errors. Errors without an entry in the
/// policy's error table are counted by message, so that an operator can add entries for them.
const unmatched = "unmatched";
/// The most distinct messages of unrecognised node errors that are counted. The limit is low, because clients can
/// provoke arbitrary messages.
const max_unmatched_texts = 500;
threadlocal var key_buffer: [1024]u8 = undefined;
const allocator = std.heap.c_allocator;

var mutex: std.c.pthread_mutex_t = .{};
/// The number of responses since the daemon last collected the counts, by `BACKEND SERVER OUTCOME SUBJECT`. The subject
/// is a method or the message of an unrecognised error.
var counters: std.StringHashMapUnmanaged(u64) = .empty;
var unmatched_texts: usize = 0;

/// Increment a response counter. `parts` is the backend, the server, the outcome, and the method or error message. Once
/// there are 50,000 counters, no new ones are created; that happens only if the daemon has not collected them for long.
fn count(parts: [4][]const u8) void {
    var out: decisions.Output = .{ .buffer = &key_buffer };
    inline for (parts, 0..) |part, index| {
        if (index > 0) out.put(" ");
        out.put(part);
    }
    const key = key_buffer[0..out.used];
    _ = std.c.pthread_mutex_lock(&mutex);
    defer _ = std.c.pthread_mutex_unlock(&mutex);
    if (counters.getPtr(key)) |number| {
        number.* +|= 1;
        return;
    }
    const is_text = std.mem.eql(u8, parts[2], unmatched);
    if (counters.count() >= max_counters or (is_text and unmatched_texts >= max_unmatched_texts)) return;
    unmatched_texts += @intFromBool(is_text);
    const owned = allocator.dupe(u8, key) catch return;
    counters.put(allocator, owned, 1) catch allocator.free(owned);
}

/// Count a timeout of a client's request at `server`. Whatever the request's lane, it is counted under the HAProxy
/// backend `pool_POOL`, which has all servers.
pub fn countTimeout(pool: []const u8, server: []const u8, decision: []const u8) void {
    const method = methodOf(decision, 0);
    if (method.len == 0) return;
    var buffer: [256]u8 = undefined;
    count(.{ std.fmt.bufPrint(&buffer, "pool_{s}", .{pool}) catch return, server, "timeout", method });
}

// ---- The native converter

threadlocal var method_buffer: [128]u8 = undefined;

pub fn register() !void {
    try haproxy.addTypedConverter("nodegate_inspect", inspect, .{ .takes_number = true });
}

/// Converter: classify and count the current response, whose status is the input. It yields a sample if the response is
/// a success or the client's mistake. It yields none if the node may be at fault, so that HAProxy's rules consider a
/// retry, or while more of the body is needed.
///
/// The guard's decision on the request is read into one of HAProxy's two alternating scratch buffers. The decision
/// needs no copy: of the later fetches, only that of the body uses a scratch buffer, and it gets the other one.
fn inspect(_: ?*const anyopaque, sample: *Sample, _: ?*anyopaque) callconv(.c) c_int {
    const status = sample.value.number;
    const decision = haproxy.variable(sample, contract.variables.decision) orelse return 1;
    var method = methodOf(decision, status);
    if (method.len == 0) return 1;
    if (!haproxy.fetch(.be_name, sample)) return 0;
    const backend = sample.bytes();
    if (!haproxy.fetch(.srv_name, sample)) return 0;
    const server = sample.bytes();
    const is_rpc = decisions.hasCallId(decision);
    const has_body = (is_rpc or status == internal_error) and haproxy.fetch(.@"res.body", sample);
    if (is_rpc and !has_body) return 0;
    var response: Response = .{
        .policy = pools.policyOf(poolOf(backend)),
        .decision = decision,
        .backend = backend,
        .method = method,
        .status = status,
        .body = if (is_rpc) sample.bytes() else null,
        .rest_body = if (has_body) sample.bytes() else "",
    };
    var reading = response.read();
    const may_grow = reading.needs_more and sample.flags & haproxy.may_change != 0;
    // Returning no sample makes HAProxy wait for more of the body. The guard does so only up to a fixed size. HAProxy
    // may report that more data can arrive even when its buffer is full, and would then wait in vain.
    if (may_grow and response.body.?.len < contract.inspected_bytes) return 0;
    if (response.has_batched_null) {
        // Fetching the request overwrites the buffer that `method` points into, so the name is copied first.
        method = method_buffer[0..@min(method.len, method_buffer.len)];
        @memcpy(method_buffer[0..method.len], response.method[0..method.len]);
        if (haproxy.variable(sample, contract.variables.resend)) |request| reading = response.readNulls(request);
    }
    count(.{ backend, server, @tagName(reading.outcome), method });
    if (reading.unmatched) |failure| count(.{ backend, server, unmatched, error_patterns.describe(failure) });
    haproxy.setString(sample, @tagName(reading.outcome));
    return @intFromBool(!reading.outcome.isFault());
}

// ---- Lua

/// classify(DECISION, BACKEND, STATUS, BODY, REQUEST): classify a node's response. Return the outcome, the method to
/// count it under, whether more of the body is needed, whether the result is null, and the description of an
/// unrecognised error.
fn luaClassify(lua: *Lua) callconv(.c) c_int {
    const decision = toString(lua, 1);
    const backend = toString(lua, 2);
    const status = api.toInteger(lua, 3);
    const method = methodOf(decision, status);
    if (method.len == 0) return 0;
    var response: Response = .{
        .policy = pools.policyOf(poolOf(backend)),
        .decision = decision,
        .backend = backend,
        .method = method,
        .status = status,
        .body = if (decisions.hasCallId(decision)) toString(lua, 4) else null,
        .rest_body = toString(lua, 4),
    };
    var reading = response.read();
    if (response.has_batched_null) reading = response.readNulls(toString(lua, 5));
    var pushed = api.pushString(lua, @tagName(reading.outcome));
    pushed += api.pushString(lua, method);
    pushed += api.pushBoolean(lua, reading.needs_more);
    pushed += api.pushBoolean(lua, reading.is_null);
    if (reading.unmatched) |failure| pushed += api.pushString(lua, error_patterns.describe(failure));
    return pushed;
}

/// has_result(BODY): true if the response has a result for at least one call; false after a panic.
fn luaHasResult(lua: *Lua) callconv(.c) c_int {
    const Search = struct {
        body: []const u8,
        found: bool = false,

        fn run(context: *anyopaque) callconv(.c) void {
            const self: *@This() = @ptrCast(@alignCast(context));
            self.found = classify.hasResult(self.body);
        }
    };
    var search: Search = .{ .body = toString(lua, 1) };
    _ = guard.protected(Search.run, &search);
    return api.pushBoolean(lua, search.found);
}

/// error_class(POOL, STATUS, BODY): return the category of a response's error according to the pool's policy, such as
/// `rate-limit`, or "" if there is no error. The second result is true if the error means that a provider is throttling
/// the gateway.
fn luaErrorClass(lua: *Lua) callconv(.c) c_int {
    var response: Response = .{
        .policy = pools.policyOf(toString(lua, 1)),
        .method = "",
        .status = api.toInteger(lua, 2),
        .body = toString(lua, 3),
    };
    const reading = response.read();
    const class = if (reading.class) |known| @tagName(known) else "";
    return api.pushString(lua, class) + api.pushBoolean(lua, reading.is_throttling);
}

/// count(BACKEND, SERVER, OUTCOME, SUBJECT): increment a response counter. SUBJECT is a method or the message of an
/// unrecognised error.
fn luaCount(lua: *Lua) callconv(.c) c_int {
    count(.{ toString(lua, 1), toString(lua, 2), toString(lua, 3), toString(lua, 4) });
    return 0;
}

/// take_counts(): return a line `COUNT KEY` for each response counter, and reset all counters.
fn luaTakeCounts(lua: *Lua) callconv(.c) c_int {
    _ = std.c.pthread_mutex_lock(&mutex);
    var taken = counters.move();
    unmatched_texts = 0;
    _ = std.c.pthread_mutex_unlock(&mutex);
    defer taken.deinit(allocator);
    var lines: std.Io.Writer.Allocating = .init(allocator);
    defer lines.deinit();
    var each = taken.iterator();
    while (each.next()) |entry| {
        lines.writer.print("{d} {s}\n", .{ entry.value_ptr.*, entry.key_ptr.* }) catch {};
        allocator.free(entry.key_ptr.*);
    }
    return api.pushString(lua, lines.written());
}

pub const functions = .{
    .{ "classify", luaClassify },
    .{ "error_class", luaErrorClass },
    .{ "has_result", luaHasResult },
    .{ "count", luaCount },
    .{ "take_counts", luaTakeCounts },
} ++ transactions.functions;
