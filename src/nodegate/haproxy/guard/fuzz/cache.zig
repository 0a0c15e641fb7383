//! Fuzzes the head cache. The input is a request, a response, and a sequence of steps in which four clients send that
//! request to four nodes, while the chain moves, forks and goes back.

const std = @import("std");
const cache = @import("../cache/lookup.zig");
const decisions = @import("../decision.zig");
const floors = @import("../chain/floors.zig");
const gzip = @import("gzip.zig");
const json = @import("../validation/json.zig");
const node_heights = @import("../chain/node_heights.zig");
const storage = @import("../cache/store.zig");
const support = @import("support.zig");
const writes = @import("../chain/writes.zig");
const Policy = @import("../validation/policy.zig").Policy;
const Writer = std.Io.Writer;
const assert = @import("../assertions.zig").assert;
const startsWith = std.mem.startsWith;

const pool = "pool";
const clients = [_][]const u8{ "10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4" };
/// The simulated nodes. The last one is left out of the simulated probes, so the guard knows it only from responses.
const nodes = [_]storage.Node{
    .{ .id = "1", .server = "a" },
    .{ .id = "2", .server = "b" },
    .{ .id = "3", .server = "c" },
    .{ .id = "4", .server = "d" },
};
/// The request paths to choose from, which give one request several cache keys.
const paths = [_][]const u8{ "/", "/a", "/b", "/head/head/head/head/head/head" };
const max_steps = 48;
const start_ms = 1_000_000;
/// The cache's capacity in entries, small enough to cause evictions.
const max_entries = 3;
const max_bytes = 40_000;

/// What a step of the simulation does. The values must match `Operation` in scripts/fuzz_guard.py.
const Operation = enum(u4) {
    request,
    respond,
    poll,
    abandon,
    wait,
    update_pool,
    probe,
    probe_head,
    announce,
    distrust,
    purge,
    split,
    write,
    _,
};

/// One step of the simulation, decoded from two bytes of input. The meaning of the three boolean options depends on the
/// operation.
const Step = packed struct(u16) {
    operation: Operation,
    client: u2,
    node: u2,
    /// Selects the step's block height, from 2 below to 5 above the simulated chain's initial head.
    offset: u3,
    /// Selects one of four block hashes at the step's height, or a request path.
    variant: u2,
    first_option: bool,
    second_option: bool,
    third_option: bool,

    fn height(self: Step) u64 {
        return support.head - 2 + @as(u64, self.offset);
    }

    fn hash(self: Step) [64]u8 {
        var digits: [64]u8 = @splat('a' + @as(u8, self.variant));
        digits[0] = '1' + @as(u8, self.offset);
        digits[digits.len - 1] = digits[0];
        return digits;
    }
};

/// A client's last request that missed the cache.
///
/// - `line`: the serialised `Miss`, which is needed to store the response.
/// - `epoch`: the simulation's counter of cache invalidations at the time of the miss.
const Pending = struct { line: []const u8 = "", epoch: u64 = 0 };

var output: [cache.max_output_bytes]u8 = undefined;

/// Run one simulation of the cache. `input` is the request headers, the request body (for REST, the method's name), the
/// response headers, the response body and the steps, separated by NUL. In the response, `$N` stands for a height, `$H`
/// for a hash, `$P` for padding.
pub fn run(base: *const Policy, input: []const u8) void {
    var policy = base.*;
    policy.answers = max_entries;
    policy.answer_bytes = max_bytes;
    var parts = std.mem.splitScalar(u8, input, 0);
    var simulation: Simulation = .{
        .subject = .{ .policy = &policy, .scratch = &support.scratch, .now = start_ms },
        .headers = parts.first(),
        .body = parts.next() orelse return,
        .response_headers = parts.next() orelse return,
        .response = parts.next() orelse return,
    };
    if (!isAllowed(&policy, simulation.body)) return;
    simulation.reset();
    var steps = parts.rest();
    for (0..max_steps) |_| {
        if (steps.len < @sizeOf(Step)) break;
        // Errors, such as a full buffer, are ignored, because the cache must still work after them.
        simulation.apply(@bitCast(std.mem.readInt(u16, steps[0..2], .little))) catch {};
        steps = steps[@sizeOf(Step)..];
    }
    simulation.checkNothingIsHeld();
}

/// True if the policy allows the request. In production, no other request reaches the cache.
fn isAllowed(policy: *const Policy, body: []const u8) bool {
    if (policy.form == .rest) return policy.by_name.contains(body);
    var validator = support.validator(policy);
    validator.validateBody(body);
    return decisions.isAllowed(validator.out.buffer[0..validator.out.used]);
}

/// The cache's store, unlocked, which is safe because the fuzzer has only one thread.
fn store() *storage.Store {
    defer cache.unlock();
    return cache.lock();
}

const Simulation = struct {
    subject: cache.Cache,
    headers: []const u8,
    body: []const u8,
    response_headers: []const u8,
    response: []const u8,
    pending: [clients.len]Pending = @splat(.{}),
    generation: u64 = 1,
    /// A counter that rises whenever all cache entries become invalid. The fuzzer asserts that there is no cache hit
    /// afterwards, until a request that started after the invalidation has had its response.
    epoch: u64 = 1,
    filled_epoch: u64 = 0,

    /// Clear the cache and all other state that the previous fuzz input has left, so that a crash can be reproduced
    /// from one input alone.
    fn reset(self: *Simulation) void {
        store().* = .{ .allocator = support.memory.allocator() };
        for (clients) |client| writes.addWriter(pool, client, 0);
        defer node_heights.unlock();
        const state = node_heights.lock(pool).?;
        state.* = .{};
        for (clients) |client| node_heights.client(state, floors.keyOf(pool, client), self.subject.now).* = .{};
    }

    fn apply(self: *Simulation, step: Step) !void {
        const now = self.subject.now;
        const pending = &self.pending[step.client];
        var out: Writer = .fixed(&output);
        switch (step.operation) {
            .request => {
                try self.subject.lookup(try self.requester(step), self.body, &out);
                if (isHit(out.buffered())) assert(self.filled_epoch == self.epoch);
                try self.receive(step, out.buffered(), self.epoch);
            },
            .respond => try self.respond(step),
            .poll => {
                try self.subject.poll(pending.line, step.first_option, &out);
                try self.receive(step, out.buffered(), pending.epoch);
            },
            .abandon => cache.finish(pending.line, step.first_option),
            .wait => self.subject.now += @as(i64, 1) << (2 * @as(u6, step.offset) + step.variant),
            .update_pool => try self.updatePool(step),
            .probe => try self.probe(step),
            .probe_head => {
                const started = now - step.client;
                try out.print("{s},{d},{d},{s}", .{ nodes[step.node].id, step.height(), started, &step.hash() });
                try node_heights.updateHeads(pool, out.buffered(), !step.first_option, 0, now);
            },
            .announce => store().announce(pool, .{
                .height = step.height(),
                .node = if (step.third_option) .{ .id = "", .server = "" } else nodes[step.node],
                .hashes = &step.hash(),
                .is_reorg = step.first_option,
                .addresses = if (step.second_option) clients[step.client] else null,
            }, now),
            .distrust => {
                const distrusted = if (step.first_option) "" else nodes[step.node].id;
                try store().setTrust(pool, step.variant, distrusted, now);
            },
            .purge => {
                _ = store().purge("", "");
                assert(store().entries.count() == 0);
                self.epoch += 1;
            },
            .split => try self.subject.split(try self.requester(step), self.body, step.third_option, &out),
            .write => writes.addWriter(pool, clients[step.client], now),
            _ => {},
        }
    }

    fn requester(self: *const Simulation, step: Step) !cache.Requester {
        const encoding = if (step.first_option) "accept-encoding: gzip\r\n" else "";
        return .{
            .last_server = if (step.second_option) nodes[step.node].id else "0",
            .client = clients[step.client],
            .pool = pool,
            .method = if (self.subject.policy.form == .rest) self.body else "",
            .path = paths[step.variant],
            .headers = try std.mem.concat(support.memory.allocator(), u8, &.{ encoding, self.headers }),
        };
    }

    /// Handle the output of a cache lookup: check a hit, or remember a miss for the client's later steps.
    fn receive(self: *Simulation, step: Step, action: []const u8, epoch: u64) !void {
        if (isHit(action)) return self.checkHit(step, action["hit--|".len..]);
        if (startsWith(u8, action, "later|")) support.reached("coalesced request");
        self.pending[step.client] = .{ .line = try support.memory.allocator().dupe(u8, action), .epoch = epoch };
    }

    fn respond(self: *Simulation, step: Step) !void {
        const pending = self.pending[step.client];
        var headers = self.response_headers;
        var body = try expand(self.response, step);
        if (step.first_option) {
            headers = try std.mem.concat(support.memory.allocator(), u8, &.{ "content-encoding: gzip\r\n", headers });
            body = try gzip.compress(&.{body});
        }
        if (step.third_option) body = body[0 .. body.len / 2];
        self.filled_epoch = @max(self.filled_epoch, pending.epoch);
        const route: cache.Route = if (step.second_option) .fill else .lane;
        self.subject.storeResponse(nodes[step.node], route, pending.line, headers, body);
    }

    fn updatePool(self: *Simulation, step: Step) !void {
        if (step.third_option) {
            self.generation += 1;
            self.epoch += 1;
        }
        try store().updatePool(pool, .{
            .generation = self.generation,
            .height = step.height(),
            .max_lead = 4,
            .block_ms = @as(i64, step.variant) * 1000,
            .in_sync = !step.first_option,
            .sticky = step.second_option,
            .paid = true,
        }, self.subject.now);
    }

    /// Simulate the daemon sending the probed heights of up to three nodes, of which one may be a block behind.
    fn probe(self: *const Simulation, step: Step) !void {
        var report: Writer = .fixed(&output);
        const height = step.height();
        try report.print("{d},1000,{d},{d},{d}", .{ height, height - 1, height - 1, @intFromBool(!step.first_option) });
        for (nodes[step.client .. nodes.len - 1], step.client..) |node, index| {
            try report.print("|{s},{d},1,{s}", .{ node.id, height - @intFromBool(index == step.node), node.server });
        }
        try node_heights.update(pool, report.buffered(), self.subject.now);
    }

    /// Assert that a cache hit is valid JSON, whatever the node has sent.
    fn checkHit(self: *const Simulation, step: Step, hit: []const u8) !void {
        const is_delivery = startsWith(u8, hit, "@");
        const is_client_gone = step.third_option;
        if (is_delivery and is_client_gone) return;
        const response = if (is_delivery) try self.download(hit["@".len..], step) else hit;
        var reason: json.Reason = .{};
        var scanner: json.Scanner = .{
            .text = response,
            .scratch = &support.scratch,
            .reason = &reason,
            .depth = 128,
            .max_values = support.max_values,
        };
        _ = scanner.parse() catch @panic("a cached response is not JSON");
        switch (self.subject.policy.form) {
            inline else => |form| support.reached("cache hit: " ++ @tagName(form)),
        }
    }

    /// Read a large or compressed cache hit in chunks, and return the decompressed body. `delivery` is
    /// `ID|BYTES|ENCODING`.
    fn download(self: *const Simulation, delivery: []const u8, step: Step) ![]const u8 {
        var fields = std.mem.splitScalar(u8, delivery, '|');
        const id = std.fmt.parseInt(u64, fields.first(), 10) catch unreachable;
        const size = std.fmt.parseInt(usize, fields.next().?, 10) catch unreachable;
        const is_compressed = std.mem.eql(u8, fields.rest(), "gzip");
        var received: std.ArrayList(u8) = .empty;
        var buffer: [4096]u8 = undefined;
        while (true) {
            var chunk: Writer = .fixed(buffer[0 .. buffer.len >> step.offset]);
            try cache.read(id, &chunk, self.subject.now);
            if (chunk.end == 0) break;
            try received.appendSlice(support.memory.allocator(), chunk.buffered());
        }
        const text = if (is_compressed) gzip.decompress(received.items) else received.items;
        assert(text.len == size);
        if (is_compressed) support.reached("compressed delivery");
        return text;
    }

    /// Assert that partly sent cache hits expire, and release all their memory.
    fn checkNothingIsHeld(self: *const Simulation) void {
        const deliveries = &store().deliveries;
        deliveries.sweep(support.memory.allocator(), self.subject.now + std.time.ms_per_hour);
        assert(deliveries.open.count() == 0);
        assert(deliveries.held_bytes == 0);
    }
};

fn isHit(action: []const u8) bool {
    return startsWith(u8, action, "hit--|") or startsWith(u8, action, "stale|");
}

/// Fill in a response template for this step: `$N` becomes a height, `$H` a hash and `$P` padding.
fn expand(template: []const u8, step: Step) ![]const u8 {
    const max_response_bytes = 32 * 1024;
    const padding_bytes = 3000;
    var out: Writer = .fixed(try support.memory.allocator().alloc(u8, max_response_bytes));
    var parts = std.mem.splitScalar(u8, template, '$');
    try out.writeAll(parts.first());
    while (parts.next()) |part| {
        if (part.len == 0) continue;
        switch (part[0]) {
            'N' => try out.print("{d}", .{step.height()}),
            'H' => try out.print("0x{s}", .{&step.hash()}),
            'P' => try out.splatByteAll('f', padding_bytes),
            else => {},
        }
        try out.writeAll(part[1..]);
    }
    return out.buffered();
}
