//! Helpers that the fuzz targets share: a validator with fixed block heights, an allocator, and a report of the code
//! paths reached.

const std = @import("std");
const json = @import("../validation/json.zig");
const Policy = @import("../validation/policy.zig").Policy;
const Validator = @import("../validation/validator.zig").Validator;

extern "c" fn dprintf(fd: c_int, format: [*:0]const u8, ...) c_int;

pub const max_values = 100_000;
/// The height of the simulated chain when an input starts.
pub const head = 5000;

pub var scratch: json.Scratch = undefined;
var decisions: [1 << 22]u8 = undefined;
var memory_buffer: [1 << 26]u8 = undefined;
/// The fuzz targets' allocator. It is reset before each input, so nothing needs to be freed.
pub var memory: std.heap.FixedBufferAllocator = .init(&memory_buffer);

pub fn validator(policy: *const Policy) Validator {
    return .{
        .policy = policy,
        .scratch = &scratch,
        .heights = .{
            .head = head,
            .state = .{ .old = 400, .first = 100 },
            .blocks = .{ .old = 400, .first = 100 },
            .final = head - 64,
            .cacheable = head - 64,
        },
        .out = .{ .buffer = &decisions },
    };
}

/// Print `milestone`, such as "node fault", the first time that it is reached. A test reads the output to check that
/// the fuzzer covers that code path.
pub fn reached(comptime milestone: [:0]const u8) void {
    const once = struct {
        const text = milestone;
        var is_printed = false;
    };
    if (!once.is_printed) _ = dprintf(2, "reached: %s\n", once.text.ptr);
    once.is_printed = true;
}
