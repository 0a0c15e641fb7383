//! The libFuzzer target: feeds arbitrary input to the validator and the cache, under each policy in the file $POLICIES.
//! A panic is a finding. `make fuzz` builds and runs it (scripts/fuzz_guard.py).

const std = @import("std");
const json = @import("json.zig");
const policies = @import("policy.zig");
const batches = @import("batches.zig");
const cache = @import("cache/lookup.zig");
const Validator = @import("validator.zig").Validator;
const allocator = std.heap.page_allocator;
const startsWith = std.mem.startsWith;

extern "c" fn getenv(name: [*:0]const u8) ?[*:0]const u8;
extern "c" fn fopen(path: [*:0]const u8, mode: [*:0]const u8) ?*anyopaque;
extern "c" fn fread(into: [*]u8, size: usize, count: usize, file: *anyopaque) usize;
extern "c" fn dprintf(fd: c_int, format: [*:0]const u8, ...) c_int;

// Zig does not register its coverage counters with libFuzzer.
extern fn __sanitizer_cov_8bit_counters_init(start: *u8, stop: *u8) void;
extern var __start___sancov_cntrs: u8;
extern var __stop___sancov_cntrs: u8;

const max_values = 100_000;
var loaded: std.ArrayList(policies.Policy) = .empty;
var scratch: json.Scratch = undefined;
var out: [1 << 22]u8 = undefined;
var store_memory: [1 << 24]u8 = undefined;
var has_hit: [3]bool = @splat(false);

/// Load the policies, which are separated by empty lines.
export fn LLVMFuzzerInitialize(_: *c_int, _: *[*][*:0]u8) c_int {
    __sanitizer_cov_8bit_counters_init(&__start___sancov_cntrs, &__stop___sancov_cntrs);
    const file = fopen(getenv("POLICIES") orelse @panic("POLICIES is not set"), "r") orelse @panic("no such file");
    const buffer = allocator.alloc(u8, 1 << 24) catch unreachable;
    const length = fread(buffer.ptr, 1, buffer.len, file);
    var sources = std.mem.splitSequence(u8, std.mem.trimEnd(u8, buffer[0..length], "\n"), "\n\n");
    while (sources.next()) |source| loaded.append(allocator, policies.load(allocator, "policy", source) catch @panic("invalid policy")) catch unreachable;
    scratch = json.Scratch.init(max_values) catch unreachable;
    return 0;
}

/// The first byte selects the policy. The low two bits of the second select the input: a body, a body's calls, a request
/// (`METHOD TARGET`, a newline, headers, an empty line, the body), or an exchange for `fuzzCache`.
export fn LLVMFuzzerTestOneInput(data: [*]const u8, size: usize) c_int {
    if (size < 2) return 0;
    const policy = &loaded.items[data[0] % loaded.items.len];
    const input = data[2..size];
    var validator: Validator = .{ .policy = policy, .scratch = &scratch, .heights = .{ .head = 5000, .state = .{ .old = 400, .first = 100 }, .blocks = .{ .old = 400, .first = 100 } }, .out = .{ .buffer = &out } };
    const mode: u2 = @truncate(data[1]);
    switch (mode) {
        0 => validator.validateBody(input),
        1 => batches.calls(&validator, .{ .body = input }),
        2 => {
            const line = std.mem.indexOfScalar(u8, input, '\n') orelse return 0;
            const space = std.mem.indexOfScalar(u8, input[0..line], ' ') orelse return 0;
            const end = if (std.mem.indexOf(u8, input, "\r\n\r\n")) |found| found + 4 else input.len;
            validator.validateRequest(.{ .verb = input[0..space], .target = input[space + 1 .. line], .headers = input[@min(end, line + 1)..end], .body = input[end..], .peer = .fromV4(.{ 10, 1, 2, 3 }) });
        },
        3 => fuzzCache(&validator, data[1] >> 2, input) catch {},
    }
    if (validator.out.used == 0 and (mode == 0 or mode == 2)) @panic("no decision"); // an empty batch has no calls
    return 0;
}

/// Run one exchange through an empty cache: miss, coalesce, store, look up again, purge. The input is the request headers,
/// request body (for REST, the method's name), response headers and response body, separated by NUL. `flags` vary the pool.
fn fuzzCache(validator: *Validator, flags: u8, input: []const u8) !void {
    const policy = validator.policy;
    var parts = std.mem.splitScalar(u8, input, 0);
    const headers, const body, const response_headers = .{ parts.first(), parts.next() orelse return, parts.next() orelse return };
    if (policy.form != .rest) {
        validator.validateBody(body);
        if (out[0] != 'o') return; // only allowed requests reach the cache
    } else if (!policy.by_name.contains(body)) return;

    var memory: std.heap.FixedBufferAllocator = .init(&store_memory);
    const store = cache.lock();
    cache.unlock(); // there is only one thread
    store.* = .{ .allocator = memory.allocator() };
    try store.updatePool("pool", .{ .generation = 1, .height = 5000, .max_lead = 8, .block_ms = 1000, .in_sync = flags & 1 == 0, .sticky = flags & 2 != 0, .paid = true }, 0);
    const requester: cache.Requester = .{ .last_server = if (flags & 4 == 0) "1" else "0", .client = "10.1.2.3", .pool = "pool", .method = if (policy.form == .rest) body else "", .headers = headers };
    var subject: cache.Cache = .{ .policy = policy, .scratch = &scratch, .now = 0 };

    var miss_buffer: [cache.max_output_bytes]u8 = undefined;
    var miss: std.Io.Writer = .fixed(&miss_buffer);
    try subject.lookup(requester, body, &miss);
    if (isHit(miss.buffered())) @panic("hit in an empty cache");
    var result: std.Io.Writer = .fixed(&out);
    try subject.poll(miss.buffered(), false, &result);
    subject.storeResponse(.{ .id = "1", .server = "node" }, .lane, miss.buffered(), response_headers, parts.rest());
    cache.finish(miss.buffered(), false);

    if (flags & 8 != 0) subject.now = 1500; // head-dependent entries are stale by now
    result.end = 0;
    try subject.split(requester, body, true, &result);
    result.end = 0;
    try subject.lookup(requester, body, &result);
    if (isHit(result.buffered())) try checkHit(policy.form, result.buffered()["hit--|".len..], subject.now);

    _ = store.purge("", "");
    result.end = 0;
    try subject.lookup(requester, body, &result);
    if (isHit(result.buffered())) @panic("hit after a purge");
}

fn isHit(result: []const u8) bool {
    return startsWith(u8, result, "hit--|") or startsWith(u8, result, "stale|");
}

/// A cached response must be valid JSON. The first hit of each form is printed, so that tests see that the cache is reached.
fn checkHit(form: policies.Form, hit: []const u8, now: i64) !void {
    var response = hit;
    if (startsWith(u8, hit, "@")) {
        var fields = std.mem.splitScalar(u8, hit[1..], '|');
        const id, const is_compressed = .{ try std.fmt.parseInt(u64, fields.first(), 10), std.mem.endsWith(u8, hit, "gzip") };
        var delivered: std.Io.Writer = .fixed(&out);
        try cache.read(id, &delivered, now);
        if (is_compressed) return;
        response = delivered.buffered();
    }
    var reason: json.Reason = .{};
    var scanner: json.Scanner = .{ .text = response, .scratch = &scratch, .reason = &reason, .depth = 128, .max_values = max_values };
    _ = scanner.parse() catch @panic("a cached response is not JSON");
    if (!has_hit[@backingInt(form)]) _ = dprintf(2, "cache hit: %s\n", @tagName(form).ptr);
    has_hit[@backingInt(form)] = true;
}
