//! Per-pool state inside HAProxy: the active policy, and the chain's head, finalized and pruning heights.

const std = @import("std");
const arguments = @import("validation/arguments.zig");
const api = @import("lua.zig");
const batch_sizes = @import("failover/batch_sizes.zig");
const clock = @import("clock.zig");
const decisions = @import("decision.zig");
const guard = @import("guard.zig");
const recent_hashes = @import("chain/recent_hashes.zig");
const node_heights = @import("chain/node_heights.zig");
const sessions = @import("keys/sessions.zig");
const writes = @import("chain/writes.zig");
const validation = @import("validation/validator.zig");
const Lua = api.Lua;
const address_limits = @import("keys/address_limits.zig");
const admission = @import("cache/admission.zig");
const verify = @import("assertions.zig").verify;
const Policy = @import("validation/policy.zig").Policy;
const allocator = std.heap.page_allocator;

pub const max_decision_bytes = 16_384;
threadlocal var decision_buffer: [max_decision_bytes]u8 = undefined;

/// A pool's state, shared by all threads of this worker.
const Pool = struct {
    /// The index of the pool's policy in the list of policy names.
    policy: u32,
    heights: validation.Heights = .{},
    /// The counter of the seqlock that protects `heights`. A writer must hold the lock of the guard's shared memory.
    sequence: std.atomic.Value(u32) = .init(0),

    fn readHeights(self: *Pool) validation.Heights {
        while (true) {
            const sequence = self.sequence.load(.acquire);
            const found = @as(*volatile validation.Heights, &self.heights).*;
            if (sequence % 2 == 0 and self.sequence.load(.acquire) == sequence) return found;
            std.atomic.spinLoopHint();
        }
    }
};

const max_policies = 1024;
var pools: std.StringHashMapUnmanaged(Pool) = .empty;
var names: std.StringArrayHashMapUnmanaged(void) = .empty;
/// The policies that were loaded at startup, in the order of the list of policy names. Each thread uses these shared
/// copies until it loads a newer version of its own.
var initial: [max_policies]?*guard.LoadedPolicy = @splat(null);
threadlocal var per_thread: [max_policies]?*guard.LoadedPolicy = @splat(null);

const no_policy = guard.policyRefusal("the gateway has no valid policy for this kind of node");

/// This thread's active policy for a pool; null if the pool is unknown or has none.
pub fn policyOf(name: ?[]const u8) ?*const Policy {
    const pool = pools.getPtr(name orelse return null) orelse return null;
    const loaded = activePolicy(pool) orelse return null;
    return &loaded.policy;
}

/// A pool's newest block; -1 if unknown.
pub fn headOf(pool: []const u8) i64 {
    return (pools.getPtr(pool) orelse return -1).readHeights().head;
}

/// The newest block that a pool's persistent cache may serve; -1 if none.
pub fn cacheableOf(pool: []const u8) i64 {
    return (pools.getPtr(pool) orelse return -1).readHeights().cacheable;
}

/// Publish a pool's head, finalized and pruning heights to all threads. The caller must hold the lock of the guard's
/// shared memory.
pub fn setHeights(name: []const u8, heights: validation.Heights) void {
    verify(node_heights.isLocked()); // a seqlock allows only one writer
    const pool = pools.getPtr(name) orelse return;
    _ = pool.sequence.fetchAdd(1, .acq_rel);
    @as(*volatile validation.Heights, &pool.heights).* = heights;
    _ = pool.sequence.fetchAdd(1, .acq_rel);
}

fn activePolicy(pool: *const Pool) ?*const guard.LoadedPolicy {
    return per_thread[pool.policy] orelse initial[pool.policy];
}

/// Validate a request under its pool's policy. The returned decision is in a buffer that this thread reuses.
pub fn validate(pool: []const u8, base: validation.Request) []const u8 {
    const found = pools.getPtr(pool) orelse return no_policy;
    const loaded = activePolicy(found) orelse return no_policy;
    var request = base;
    request.pool = pool;
    request.find_recent = recent_hashes.find;
    request.on_write = addWriter;
    request.is_repeated = admission.isRepeated;
    request.are_small = batch_sizes.areSmall;
    request.admit_guess = address_limits.admitGuess;
    var heights = found.readHeights();
    if (isBatch(request.body)) heights.is_contested = isContested(pool);
    is_write = false;
    const decision = guard.validate(loaded, heights, request, &decision_buffer);
    if (decisions.isPlain(decision)) return decision;
    const now = clock.monotonic();
    sessions.visit(pool, decision, now);
    if (is_write) writes.addWriter(pool, sessions.of(decision), now);
    return decision;
}

fn isBatch(body: []const u8) bool {
    return std.mem.startsWith(u8, std.mem.trimStart(u8, body, " \t\r\n"), "[");
}

/// True if the pool's nodes may disagree about a recent reorg. The result is recomputed at each call, because any
/// node's response can change it, and so can the passing of time.
fn isContested(name: []const u8) bool {
    defer node_heights.unlock();
    const pool = node_heights.lock(name) orelse return false;
    return pool.isContested(clock.monotonic());
}

/// Whether the request that this thread is validating is a write, such as a transaction. The flag is read after
/// validation, when the request's API key is known, so that read-your-writes also covers other client addresses with
/// the same key.
threadlocal var is_write = false;

fn addWriter(pool: []const u8, client: []const u8) void {
    is_write = true;
    writes.addWriter(pool, client, clock.monotonic());
}

/// pools("POOL=POLICY,…"): register the pools; false if the list is invalid. Only the first call has an effect.
fn luaPools(lua: *Lua) callconv(.c) c_int {
    if (pools.count() == 0) registerPools(api.toString(lua, 1)) catch return api.pushBoolean(lua, false);
    return api.pushBoolean(lua, true);
}

fn registerPools(list: []const u8) !void {
    var each = std.mem.tokenizeScalar(u8, list, ',');
    while (each.next()) |pair| {
        const equals = std.mem.indexOfScalar(u8, pair, '=') orelse return error.Invalid;
        const policy = try names.getOrPut(allocator, try allocator.dupe(u8, pair[equals + 1 ..]));
        if (policy.index == max_policies) return error.Invalid;
        try pools.put(allocator, try allocator.dupe(u8, pair[0..equals]), .{ .policy = @intCast(policy.index) });
    }
}

/// load(POLICY, SOURCE, AT_START): activate a policy on this thread, or on all at startup; false if it is invalid.
fn luaLoad(lua: *Lua) callconv(.c) c_int {
    const index = names.getIndex(api.toString(lua, 1)) orelse return api.pushBoolean(lua, false);
    const at_start = api.toInteger(lua, 3) != 0;
    if (at_start and initial[index] != null) return api.pushBoolean(lua, true);
    const loaded = guard.load(api.toString(lua, 1), api.toString(lua, 2)) orelse return api.pushBoolean(lua, false);
    if (at_start) {
        initial[index] = loaded;
    } else {
        if (per_thread[index]) |old| guard.guard_free(old);
        per_thread[index] = loaded;
    }
    return api.pushBoolean(lua, true);
}

/// set_heights(POOL, HEIGHTS): set a pool's head, finalized height and pruning boundaries, from the `|`-separated
/// numbers of `encode_heights` in protocol/wire.py. Returns false if the pool is unknown or a number is invalid.
fn luaSetHeights(lua: *Lua) callconv(.c) c_int {
    const name = api.toString(lua, 1);
    if (!pools.contains(name)) return api.pushBoolean(lua, false);
    var numbers: [9]i64 = .{ -1, 0, 0, 0, 0, 0, 0, -1, -1 };
    var fields = std.mem.splitScalar(u8, api.toString(lua, 2), '|');
    for (&numbers) |*each| {
        const field = fields.next() orelse break;
        each.* = std.fmt.parseInt(i64, field, 10) catch return api.pushBoolean(lua, false);
    }
    const heights: validation.Heights = .{
        .head = numbers[0],
        .state = .{ .old = numbers[1], .first = numbers[2] },
        .blocks = .{ .old = numbers[3], .first = numbers[4] },
        .receipts = .{ .old = numbers[5], .first = numbers[6] },
        .final = numbers[7],
        .cacheable = numbers[8],
    };
    if (node_heights.lock(name)) |shared| {
        shared.heights = heights;
        setHeights(name, shared.usableHeights(clock.monotonic()));
    }
    node_heights.unlock();
    return api.pushBoolean(lua, true);
}

/// restore_heights(): after a reload, load each pool's block heights (head, finalized and so on) from the memory shared
/// with the previous worker. They are used until the daemon sends new ones.
fn luaRestoreHeights(_: *Lua) callconv(.c) c_int {
    var names_of_pools = pools.keyIterator();
    while (names_of_pools.next()) |name| {
        defer node_heights.unlock();
        const shared = node_heights.lock(name.*) orelse continue;
        // Marking no block as cacheable makes requests bypass the persistent cache until the daemon next sends the
        // pool's heights. The reloaded configuration may have turned that cache off.
        shared.heights.cacheable = -1;
        setHeights(name.*, shared.heights);
    }
    return 0;
}

/// form(POOL): the request format that the pool's policy expects, such as `rest`, or nil if the pool has no policy.
fn luaForm(lua: *Lua) callconv(.c) c_int {
    const policy = policyOf(api.toString(lua, 1)) orelse return 0;
    const name = @tagName(policy.form);
    return api.pushString(lua, name);
}

const RangeTask = struct {
    policy: *const Policy,
    heights: validation.Heights,
    call: []const u8,
    length: i64 = 0,

    fn run(context: *anyopaque) callconv(.c) void {
        const self: *RangeTask = @ptrCast(@alignCast(context));
        var validator: validation.Validator = .{
            .policy = self.policy,
            .scratch = guard.threadScratch(),
            .heights = self.heights,
            .out = .{ .buffer = &decision_buffer },
        };
        self.length = arguments.rangeLengthOfCall(&validator, self.call) catch 0;
    }
};

/// range_blocks(POOL, CALL): the number of blocks in a call's block range, counting both ends. It is 1 if the call has
/// no range, or an unknown one.
fn luaRangeBlocks(lua: *Lua) callconv(.c) c_int {
    const pool = pools.getPtr(api.toString(lua, 1)) orelse return api.pushInteger(lua, 1);
    const loaded = activePolicy(pool) orelse return api.pushInteger(lua, 1);
    var task: RangeTask = .{ .policy = &loaded.policy, .heights = pool.readHeights(), .call = api.toString(lua, 2) };
    _ = guard.protected(RangeTask.run, &task);
    return api.pushInteger(lua, task.length + 1);
}

threadlocal var heights_buffer: [10 * 21]u8 = undefined;

/// Format a pool's block heights (head, pruning boundaries, finalized, newest cacheable) as `|`-separated numbers. A
/// flag follows them: 1 if the pool's nodes may disagree about a recent reorg, or else 0. The slice is valid until this
/// thread's next call.
pub fn formatHeights(name: []const u8) []const u8 {
    const heights: validation.Heights = if (pools.getPtr(name)) |pool| pool.readHeights() else .{};
    return std.fmt.bufPrint(&heights_buffer, "{d}|{d}|{d}|{d}|{d}|{d}|{d}|{d}|{d}|{d}", .{
        heights.head,
        heights.state.old,
        heights.state.first,
        heights.blocks.old,
        heights.blocks.first,
        heights.receipts.old,
        heights.receipts.first,
        heights.final,
        heights.cacheable,
        @intFromBool(isContested(name)),
    }) catch "";
}

/// get_heights(POOL): return the pool's head, finalized and pruning heights as `|`-separated numbers. See
/// `formatHeights`.
fn luaGetHeights(lua: *Lua) callconv(.c) c_int {
    return api.pushString(lua, formatHeights(api.toString(lua, 1)));
}

/// Buffer size for the decisions on a batch of 1000 calls.
const max_calls_bytes = 1000 * 4096;

/// calls(POOL, BODY): validate each call of a batch, and return their decisions in the format of `batches.calls`. The
/// client's address and API key are not considered.
fn luaCalls(lua: *Lua) callconv(.c) c_int {
    const found = pools.getPtr(api.toString(lua, 1)) orelse return 0;
    const loaded = activePolicy(found) orelse return 0;
    const buffer = allocator.rawAlloc(max_calls_bytes, .@"1", @returnAddress()) orelse return 0;
    defer allocator.rawFree(buffer[0..max_calls_bytes], .@"1", @returnAddress());
    const request: validation.Request = .{
        .body = api.toString(lua, 2),
        .pool = api.toString(lua, 1),
        .find_recent = recent_hashes.find,
    };
    const result = guard.calls(loaded, found.readHeights(), request, buffer[0..max_calls_bytes]);
    return api.pushString(lua, result);
}

pub const functions = .{
    .{ "pools", luaPools },
    .{ "load", luaLoad },
    .{ "set_heights", luaSetHeights },
    .{ "restore_heights", luaRestoreHeights },
    .{ "get_heights", luaGetHeights },
    .{ "form", luaForm },
    .{ "range_blocks", luaRangeBlocks },
    .{ "calls", luaCalls },
    .{ "unfinalized", recent_hashes.luaUnfinalized },
};
