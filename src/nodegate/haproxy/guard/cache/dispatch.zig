//! Runs each cache operation so that a Zig panic aborts only that operation, and not HAProxy. Also exports the
//! operations as a C API for tests.

const std = @import("std");
const storage = @import("store.zig");
const cache = @import("lookup.zig");
const Epoch = @import("epochs.zig").Epoch;
const guard = @import("../guard.zig");
const recent_hashes = @import("../chain/recent_hashes.zig");
const policies = @import("../validation/policy.zig");
const writes = @import("../chain/writes.zig");
const parseFields = @import("miss.zig").parseFields;
const Writer = std.Io.Writer;

pub const Operation = struct {
    now: i64 = 0,
    out: *Writer,
    kind: union(enum) {
        lookup: struct { policy: *const policies.Policy, requester: cache.Requester, body: []const u8 },
        split: struct { policy: *const policies.Policy, requester: cache.Requester, body: []const u8, mixed: bool },
        poll: struct { policy: *const policies.Policy, miss_line: []const u8, leader_gone: bool },
        store_response: struct {
            policy: *const policies.Policy,
            node: storage.Node,
            route: cache.Route,
            miss_line: []const u8,
            headers: []const u8,
            body: []const u8,
        },
        end: struct { miss_line: []const u8, disconnected: bool },
        update_pool: struct { pool: []const u8, state: storage.PoolState },
        set_trust: struct { pool: []const u8, chain: u64, distrusted: []const u8 },
        set_epoch: struct { pool: []const u8, epoch: Epoch },
        read: u64,
        announce: struct { pool: []const u8, block: storage.Announcement },
        purge: struct { method: []const u8, text: []const u8 },
        list,
        stats,
    },

    fn run(context: *anyopaque) callconv(.c) void {
        const self: *Operation = @ptrCast(@alignCast(context));
        self.dispatch() catch {
            self.out.end = 0;
        };
    }

    fn dispatch(self: *Operation) !void {
        switch (self.kind) {
            .lookup => |args| try self.cacheFor(args.policy).lookup(args.requester, args.body, self.out),
            .split => |args| try self.cacheFor(args.policy).split(args.requester, args.body, args.mixed, self.out),
            .poll => |args| try self.cacheFor(args.policy).poll(args.miss_line, args.leader_gone, self.out),
            .store_response => |args| {
                const subject = self.cacheFor(args.policy);
                subject.storeResponse(args.node, args.route, args.miss_line, args.headers, args.body);
            },
            .end => |args| cache.finish(args.miss_line, args.disconnected),
            .read => |id| try cache.read(id, self.out, self.now),
            else => try self.dispatchToStore(),
        }
    }

    fn dispatchToStore(self: *Operation) !void {
        const store = cache.lock();
        defer cache.unlock();
        switch (self.kind) {
            .update_pool => |args| try store.updatePool(args.pool, args.state, self.now),
            .set_trust => |args| try store.setTrust(args.pool, args.chain, args.distrusted, self.now),
            .set_epoch => |args| store.setEpoch(args.pool, args.epoch),
            .announce => |args| {
                store.announce(args.pool, args.block, self.now);
                recent_hashes.add(args.pool, args.block.hashes, self.now);
            },
            .purge => |args| try self.out.print("{d}", .{store.purge(args.method, args.text)}),
            .list => try writeEntries(store, self.out),
            .stats => try writeStats(store, self.out),
            else => unreachable,
        }
    }

    fn cacheFor(self: *const Operation, policy: *const policies.Policy) cache.Cache {
        return .{ .policy = policy, .scratch = guard.threadScratch(), .now = self.now };
    }

    /// Run the operation and return its output; empty after a panic.
    pub fn execute(self: *Operation) []const u8 {
        return if (guard.protected(run, self)) self.out.buffered() else "";
    }
};

fn writeEntries(store: *storage.Store, out: *Writer) !void {
    var entries = store.iterator();
    while (entries.next()) |entry| try out.print("{s} {s} {d}\n", .{ entry.pool(), entry.method(), entry.size() });
}

fn writeStats(store: *const storage.Store, out: *Writer) !void {
    var pools = store.pools.iterator();
    while (pools.next()) |pool| {
        const stats = pool.value_ptr.stats;
        try out.print("{s} {d} {d} {d} {d} {d}\n", .{
            pool.key_ptr.*,
            stats.hits,
            stats.misses,
            stats.coalesced,
            stats.entries,
            stats.bytes,
        });
    }
}

fn executeInto(out: [*]u8, capacity: usize, now: i64, kind: @FieldType(Operation, "kind")) usize {
    var text: Writer = .fixed(out[0..capacity]);
    var operation: Operation = .{ .now = now, .out = &text, .kind = kind };
    return operation.execute().len;
}

fn executeSilently(now: i64, kind: @FieldType(Operation, "kind")) void {
    var none: [0]u8 = undefined;
    _ = executeInto(&none, 0, now, kind);
}

/// C API: look a request up in the cache, write the cached response or the instruction for a miss to `out`, and return
/// its length. `requester` has the fields of `Requester`, separated by `|`.
export fn cache_lookup(
    loaded: *const guard.LoadedPolicy,
    requester: guard.String,
    body: guard.String,
    now: i64,
    out: [*]u8,
    capacity: usize,
) usize {
    const parsed = parseFields(cache.Requester, requester.slice()) orelse return 0;
    return executeInto(out, capacity, now, .{ .lookup = .{
        .policy = &loaded.policy,
        .requester = parsed,
        .body = body.slice(),
    } });
}

export fn cache_split(
    loaded: *const guard.LoadedPolicy,
    requester: guard.String,
    body: guard.String,
    mixed: bool,
    now: i64,
    out: [*]u8,
    capacity: usize,
) usize {
    const parsed = parseFields(cache.Requester, requester.slice()) orelse return 0;
    return executeInto(out, capacity, now, .{ .split = .{
        .policy = &loaded.policy,
        .requester = parsed,
        .body = body.slice(),
        .mixed = mixed,
    } });
}

export fn cache_add_writer(pool: guard.String, client: guard.String, now: i64) void {
    writes.addWriter(pool.slice(), client.slice(), now);
}

export fn cache_poll(
    loaded: *const guard.LoadedPolicy,
    miss_line: guard.String,
    leader_gone: bool,
    now: i64,
    out: [*]u8,
    capacity: usize,
) usize {
    return executeInto(out, capacity, now, .{ .poll = .{
        .policy = &loaded.policy,
        .miss_line = miss_line.slice(),
        .leader_gone = leader_gone,
    } });
}

export fn cache_store(
    loaded: *const guard.LoadedPolicy,
    node: guard.String,
    server: guard.String,
    filled: bool,
    miss_line: guard.String,
    headers: guard.String,
    body: guard.String,
    now: i64,
) void {
    executeSilently(now, .{ .store_response = .{
        .policy = &loaded.policy,
        .node = .{ .id = node.slice(), .server = server.slice() },
        .route = if (filled) .fill else .lane,
        .miss_line = miss_line.slice(),
        .headers = headers.slice(),
        .body = body.slice(),
    } });
}

export fn cache_end(miss_line: guard.String, disconnected: bool) void {
    executeSilently(0, .{ .end = .{ .miss_line = miss_line.slice(), .disconnected = disconnected } });
}

export fn cache_update_pool(pool: guard.String, state: *const storage.PoolState, now: i64) void {
    executeSilently(now, .{ .update_pool = .{ .pool = pool.slice(), .state = state.* } });
}

/// C API: record that subscribers are about to receive block `height`, so that the cache serves nothing older. `node`
/// and `server` are the id and name of the HAProxy server that has supplied the block.
export fn cache_announce(pool: guard.String, height: u64, node: guard.String, server: guard.String, now: i64) void {
    const block: storage.Announcement = .{
        .height = height,
        .node = .{ .id = node.slice(), .server = server.slice() },
    };
    executeSilently(now, .{ .announce = .{ .pool = pool.slice(), .block = block } });
}

export fn cache_set_trust(pool: guard.String, chain: u64, distrusted: guard.String, now: i64) void {
    executeSilently(now, .{ .set_trust = .{
        .pool = pool.slice(),
        .chain = chain,
        .distrusted = distrusted.slice(),
    } });
}

export fn cache_set_epoch(pool: guard.String, epoch: *const Epoch) void {
    executeSilently(0, .{ .set_epoch = .{ .pool = pool.slice(), .epoch = epoch.* } });
}

export fn cache_read(id: u64, now: i64, out: [*]u8, capacity: usize) usize {
    return executeInto(out, capacity, now, .{ .read = id });
}

export fn cache_purge(method: guard.String, text: guard.String, out: [*]u8, capacity: usize) usize {
    return executeInto(out, capacity, 0, .{ .purge = .{ .method = method.slice(), .text = text.slice() } });
}

/// C API: return the number of Zig panics that the guard has caught and not yet reported.
export fn guard_panics() u64 {
    return guard.panics.load(.monotonic);
}
