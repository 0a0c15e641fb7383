//! The latency tracker's HAProxy binding: converters for the rules of `config/retries/hedging.py` and
//! `config/backend/timeouts.py`.

const std = @import("std");
const api = @import("../lua.zig");
const cache = @import("../cache/lookup.zig");
const clock = @import("../clock.zig");
const decisions = @import("../decision.zig");
const guard = @import("../guard.zig");
const haproxy = @import("../internals/converters.zig");
const node_heights = @import("../chain/node_heights.zig");
const outcomes = @import("../failover/binding.zig");
const pools = @import("../pools.zig");
const sessions = @import("../keys/sessions.zig");
const writes = @import("../chain/writes.zig");
const Store = @import("../cache/store.zig").Store;
const Kind = @import("tracker.zig").Kind;
const Tracker = @import("tracker.zig").Tracker;
const Lua = api.Lua;

/// Milliseconds between two latency measurements in one lane under steady load. After a quiet period, up to 100
/// responses in a row are measured. Not every response is, because a measurement costs 2,000 instructions.
const sample_interval_ms = 10;
const sample_burst_ms = 1000;

/// How many requests get a hedge timer after an unusually slow response. At other times no timers are set, because they
/// need Lua, which costs a third of a request's CPU.
const timers_per_stall = 2000;

/// The age, in ms, from which a request counts as slow. A slow request may get a deadline for its response body, and
/// is counted as a timeout of its node if it ends without a response.
const late_ms = 900;

const max_subject_bytes = 512;

/// The response times of all pools. The head cache's lock protects them, since a hedging decision needs that lock
/// anyway to read the pool's heights.
var tracker: Tracker = .{ .allocator = std.heap.c_allocator };
/// The earliest time, in ms, for the next latency measurement in each lane. Lanes share these slots by hash.
var next_sample_at: [256]std.atomic.Value(i64) = @splat(.init(0));
var timers_left: std.atomic.Value(i64) = .init(0);
threadlocal var digits: [20]u8 = undefined;

/// A request whose latency is measured, parsed from a converter's input `NODE|POOL|START|DECISION`. START is the
/// request's start in ms since the epoch, and DECISION the guard's decision on it.
const Request = struct {
    node: []const u8,
    kind: Kind,
    elapsed: i64,
    decision: []const u8,

    fn parse(input: []const u8) ?Request {
        var fields = std.mem.splitScalar(u8, input, '|');
        const node = fields.first();
        const pool = fields.next() orelse return null;
        const start = std.fmt.parseInt(i64, fields.next() orelse return null, 10) catch return null;
        const decision = fields.rest();
        const batch_size = decisions.numberPart(decision, .batch_size) orelse return null;
        const calls = std.math.cast(u16, batch_size) orelse return null;
        const kind: Kind = .{ .pool = pool, .method = decisions.extract(decision, .method), .calls = calls };
        return .{ .node = node, .kind = kind, .elapsed = clock.sinceEpoch() -| start, .decision = decision };
    }

    fn record(self: Request) !bool {
        const client = decisions.extract(self.decision, .client);
        var buffer: [max_subject_bytes]u8 = undefined;
        const subject = self.printSubject(&buffer) catch return false;
        return tracker.record(self.kind, subject, client, self.elapsed, clock.monotonic());
    }

    /// Format the key under which the request's latency is recorded: `NODE CLASS`, or `NODE CLASS/LANE` if the request
    /// is not in the lane of its method's class.
    fn printSubject(self: Request, buffer: []u8) ![]const u8 {
        const lane = decisions.extract(self.decision, .lane);
        const class = self.className() orelse lane;
        if (std.mem.eql(u8, class, lane)) return std.fmt.bufPrint(buffer, "{s} {s}", .{ self.node, class });
        return std.fmt.bufPrint(buffer, "{s} {s}/{s}", .{ self.node, class, lane });
    }

    fn className(self: Request) ?[]const u8 {
        const policy = pools.policyOf(self.kind.pool) orelse return null;
        const method = policy.by_name.get(self.kind.method) orelse return null;
        return method.class;
    }

    /// True if the client has recently sent a transaction, which only its usual node is sure to know.
    fn isFromWriter(self: Request) bool {
        return writes.isWriter(self.kind.pool, sessions.of(self.decision), clock.monotonic());
    }

    /// True if the client could notice from the response that its node is a block behind or ahead of another, as with
    /// `eth_blockNumber`. Such requests are not hedged while the nodes differ in height.
    fn showsHead(self: Request) bool {
        if (self.kind.calls > 1 or decisions.newestOf(self.decision) > 0) return true;
        const policy = pools.policyOf(self.kind.pool) orelse return true;
        const method = policy.by_name.get(self.kind.method) orelse return true;
        return method.height != null;
    }
};

/// A function that implements one of the HAProxy converters for latency and hedging. It runs under the head cache's
/// lock, and returns the converter's numeric result, or null if there is none.
const Operation = fn (Request, *const Store) error{OutOfMemory}!?i64;

fn recordResponse(request: Request, _: *const Store) error{OutOfMemory}!?i64 {
    if (try request.record()) timers_left.store(timers_per_stall, .monotonic);
    return null;
}

/// The milliseconds after which to hedge the request. Null, for no hedge, if calls cost money, if the nodes differ in
/// height and the response could reveal that, or if the usual latency is unknown. As a side effect, the request is
/// credited to the budget that limits hedges to a percentage of calls.
fn timerFor(request: Request, store: *const Store) error{OutOfMemory}!?i64 {
    _ = timers_left.fetchSub(1, .monotonic);
    try tracker.earn(request.kind);
    if (store.pools.getPtr(request.kind.pool)) |pool| {
        const is_level = pool.state.in_sync and pool.head <= pool.state.height;
        if (pool.state.paid or (!is_level and request.showsHead())) return null;
    }
    return tracker.hedgeDelay(request.kind);
}

/// Return 1 if the request is to be hedged now, and otherwise null. A hedge is charged to the pool's budget for hedges.
/// The time waited so far is recorded as the first node's latency, so that hedging does not hide a slow node.
fn startHedge(request: Request, _: *const Store) error{OutOfMemory}!?i64 {
    const delay = tracker.hedgeDelay(request.kind) orelse return null;
    if (request.elapsed < delay or request.isFromWriter()) return null;
    timers_left.store(timers_per_stall, .monotonic);
    if (!try tracker.spend(request.kind)) return null;
    _ = try request.record();
    return 1;
}

/// A function that maps an HAProxy converter's input to its output. An empty output means that the converter yields no
/// sample.
const Function = fn ([]const u8) []const u8;

fn locked(comptime operation: Operation) Function {
    return struct {
        input: []const u8,
        result: ?i64 = null,

        fn run(context: *anyopaque) callconv(.c) void {
            const self: *@This() = @ptrCast(@alignCast(context));
            const request = Request.parse(self.input) orelse return;
            const store = cache.lock();
            defer cache.unlock();
            self.result = operation(request, store) catch null;
        }

        fn call(input: []const u8) []const u8 {
            var task: @This() = .{ .input = input };
            _ = guard.protected(run, &task);
            return std.fmt.bufPrint(&digits, "{d}", .{task.result orelse return ""}) catch "";
        }
    }.call;
}

/// Return "1" if the latency of the current response in this HAProxy backend should be measured, else "". No lock is
/// needed, since a race between threads causes at worst one extra measurement.
fn isSampled(backend: []const u8) []const u8 {
    const slot = &next_sample_at[std.hash.Wyhash.hash(0, backend) % next_sample_at.len];
    const now = clock.monotonic();
    const next = slot.load(.monotonic);
    if (now < next) return "";
    slot.store(@max(next, now - sample_burst_ms) + sample_interval_ms, .monotonic);
    return "1";
}

fn hasTimers(_: []const u8) []const u8 {
    return if (timers_left.load(.monotonic) > 0) "1" else "";
}

/// Record which server has taken a client's transaction. `input` is `SERVER_ID|CLIENT|POOL`.
fn recordWrite(input: []const u8) []const u8 {
    var fields = std.mem.splitScalar(u8, input, '|');
    const server = std.fmt.parseInt(u64, fields.first(), 10) catch return "";
    const client = fields.next() orelse return "";
    writes.setServer(client, fields.rest(), server, clock.monotonic());
    return "";
}

/// The id of the trusted server that has just taken a client's transaction, or empty. `input` is `CLIENT|POOL`.
fn lastWrite(input: []const u8) []const u8 {
    const client, const pool = std.mem.cutScalar(u8, input, '|') orelse return "";
    const server = writes.serverOf(client, pool, clock.monotonic()) orelse return "";
    // A client is not pinned to a third party that took its transaction. Otherwise a client that sends transactions
    // often could stay with that node for ever.
    if (!node_heights.isTrusted(pool, server)) return "";
    return std.fmt.bufPrint(&digits, "{d}", .{server}) catch "";
}

/// Return "1" if the request has taken long enough (900 ms) to count as slow, else "". `input` is its arrival, in ms
/// since the epoch.
fn isLate(input: []const u8) []const u8 {
    const arrival = std.fmt.parseInt(i64, input, 10) catch return "";
    return if (clock.sinceEpoch() -| arrival >= late_ms) "1" else "";
}

/// Count a timeout against the node of a request that has ended without a response. Requests that lasted under 900 ms
/// are ignored, because a client that disconnects so soon does not prove the node slow.
fn countTimeout(input: []const u8) []const u8 {
    const request = Request.parse(input) orelse return "";
    if (request.elapsed >= late_ms) outcomes.countTimeout(request.kind.pool, request.node, request.decision);
    return "";
}

const converters = .{
    .{ "is_late", isLate },
    .{ "count_timeout", countTimeout },
    .{ "record_write", recordWrite },
    .{ "last_write", lastWrite },
    .{ "sampled", isSampled },
    .{ "record_latency", locked(recordResponse) },
    .{ "has_timers", hasTimers },
    .{ "hedge_delay", locked(timerFor) },
    .{ "start_hedge", locked(startHedge) },
};

fn Bound(comptime function: Function) type {
    return struct {
        fn converter(_: ?*const anyopaque, sample: *haproxy.Sample, _: ?*anyopaque) callconv(.c) c_int {
            const found = function(sample.bytes());
            haproxy.setString(sample, found);
            // HAProxy treats a string with a buffer size of 0 as read-only.
            sample.value.text.size = 0;
            return @intFromBool(found.len > 0);
        }

        fn lua(state: *Lua) callconv(.c) c_int {
            const found = function(api.toString(state, 1));
            return if (found.len > 0) api.pushString(state, found) else 0;
        }
    };
}

pub fn register() !void {
    inline for (converters) |each| try haproxy.addConverter("nodegate_" ++ each[0], Bound(each[1]).converter, 0);
}

/// slow_clients(): return how many clients find each node slow, in the format of `Tracker.report`.
fn luaSlowClients(lua: *Lua) callconv(.c) c_int {
    var lines: std.Io.Writer.Allocating = .init(std.heap.c_allocator);
    defer lines.deinit();
    _ = cache.lock();
    tracker.report(&lines.writer, clock.monotonic()) catch lines.clearRetainingCapacity();
    cache.unlock();
    return api.pushString(lua, lines.written());
}

pub const functions = .{
    .{ "record_write", Bound(recordWrite).lua },
    .{ "last_write", Bound(lastWrite).lua },
    .{ "slow_clients", luaSlowClients },
};
