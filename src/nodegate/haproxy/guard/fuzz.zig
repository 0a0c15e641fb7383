//! The libFuzzer target: feeds arbitrary input to one part of the guard, under one of the policies in the file
//! $POLICIES. A panic, which includes a failed assertion, is a finding. `make fuzz` builds and runs it
//! (scripts/fuzz_guard.py).

const std = @import("std");
const batches = @import("validation/batches.zig");
const cache = @import("fuzz/cache.zig");
const errors = @import("fuzz/errors.zig");
const gzip = @import("fuzz/gzip.zig");
const json = @import("validation/json.zig");
const policies = @import("validation/policy.zig");
const support = @import("fuzz/support.zig");
const Validator = @import("validation/validator.zig").Validator;
const allocator = std.heap.page_allocator;
const assert = @import("assertions.zig").assert;

comptime {
    assert(@import("assertions.zig").is_fuzzing);
}

extern "c" fn getenv(name: [*:0]const u8) ?[*:0]const u8;
extern "c" fn fopen(path: [*:0]const u8, mode: [*:0]const u8) ?*anyopaque;
extern "c" fn fread(into: [*]u8, size: usize, count: usize, file: *anyopaque) usize;

// These symbols serve to register the coverage counters with libFuzzer, which Zig does not do itself.
extern fn __sanitizer_cov_8bit_counters_init(start: *u8, stop: *u8) void;
extern var __start___sancov_cntrs: u8;
extern var __stop___sancov_cntrs: u8;

var loaded: std.ArrayList(policies.Policy) = .empty;

/// Set up the fuzzer, and load the policies from the file $POLICIES, in which empty lines separate them.
export fn LLVMFuzzerInitialize(_: *c_int, _: *[*][*:0]u8) c_int {
    __sanitizer_cov_8bit_counters_init(&__start___sancov_cntrs, &__stop___sancov_cntrs);
    const file = fopen(getenv("POLICIES") orelse @panic("POLICIES is not set"), "r") orelse @panic("no such file");
    const buffer = allocator.alloc(u8, 1 << 24) catch unreachable;
    const length = fread(buffer.ptr, 1, buffer.len, file);
    var sources = std.mem.splitSequence(u8, std.mem.trimEnd(u8, buffer[0..length], "\n"), "\n\n");
    while (sources.next()) |source| {
        const policy = policies.load(allocator, "policy", source) catch @panic("invalid policy");
        loaded.append(allocator, policy) catch unreachable;
    }
    support.scratch = json.Scratch.init(support.max_values) catch unreachable;
    return 0;
}

/// The part of the guard that gets a fuzz input. It must match `Target` in scripts/fuzz_guard.py.
const Target = enum { body, calls, request, cache, errors, gzip };

/// Run one fuzz input. Its first byte selects the policy, and its second the `Target`, which gets the rest.
export fn LLVMFuzzerTestOneInput(data: [*]const u8, size: usize) c_int {
    if (size < 2) return 0;
    const policy = &loaded.items[data[0] % loaded.items.len];
    const targets = std.enums.values(Target);
    const input = data[2..size];
    var validator = support.validator(policy);
    support.memory.reset();
    switch (targets[data[1] % targets.len]) {
        .body => {
            validator.validateBody(input);
            assert(validator.out.used > 0);
        },
        .calls => batches.calls(&validator, .{ .body = input }),
        .request => validateRequest(&validator, input),
        .cache => cache.run(policy, input),
        .errors => errors.run(policy, input),
        .gzip => gzip.run(input),
    }
    return 0;
}

/// Validate a fuzz input as an HTTP request: `METHOD TARGET`, a newline, headers, an empty line, and the body.
fn validateRequest(validator: *Validator, input: []const u8) void {
    const line = std.mem.findScalar(u8, input, '\n') orelse return;
    const verb, const target = std.mem.cutScalar(u8, input[0..line], ' ') orelse return;
    const empty_line = "\r\n\r\n";
    const end = if (std.mem.find(u8, input, empty_line)) |found| found + empty_line.len else input.len;
    validator.validateRequest(.{
        .verb = verb,
        .target = target,
        .headers = input[@min(end, line + 1)..end],
        .body = input[end..],
        .peer = .fromV4(.{ 10, 1, 2, 3 }),
    });
    assert(validator.out.used > 0);
}
