//! Fuzzes the code that scans a node's response to classify its errors and to find the block that it names.

const std = @import("std");
const classify = @import("../failover/classify.zig");
const error_patterns = @import("../failover/error_patterns.zig");
const gzip = @import("gzip.zig");
const shown_block = @import("../chain/shown_block.zig");
const support = @import("support.zig");
const Policy = @import("../validation/policy.zig").Policy;
const assert = @import("../assertions.zig").assert;

/// The longest body for which the fuzzer asserts that compressing it does not change its classification. Longer bodies
/// may differ, because the guard decompresses only this many bytes of a single call's response.
const max_compared_bytes = 2048;

/// Fuzz error classification and block detection with one response. `input` is the HTTP status in two bytes,
/// big-endian, and then the body.
pub fn run(policy: *const Policy, input: []const u8) void {
    if (input.len < 2) return;
    const status = std.mem.readInt(u16, input[0..2], .big);
    const body = input[2..];
    const reading = classify.read(policy.errors, status, body);
    checkReading(reading);

    const is_json = std.mem.startsWith(u8, body, "{") or std.mem.startsWith(u8, body, "[");
    if (is_json and body.len <= max_compared_bytes) {
        const compressed = gzip.compress(&.{body}) catch return;
        const same = classify.read(policy.errors, status, compressed);
        assert(same.outcome == reading.outcome);
        assert(same.class == reading.class);
        assert(same.needs_more == reading.needs_more);
        assert(same.is_throttling == reading.is_throttling);
    }

    const text = classify.decompressed(body, .all);
    _ = shown_block.readBatch(text, support.head);
    const method = &policy.methods[status % policy.methods.len];
    if (method.height) |fields| _ = shown_block.read(text, fields, shown_block.evidenceOf(method, true));
}

fn checkReading(reading: classify.Reading) void {
    if (reading.outcome.isFault() and reading.match != null) support.reached("node fault");
    if (reading.match) |match| {
        if (match.numbers.suggestedBlocks() != null) support.reached("suggested range");
    }
    if (reading.unmatched) |failure| {
        // The description of an unrecognised error must be one line, `CODE|MESSAGE|DATA`, because the daemon parses it.
        const description = error_patterns.describe(failure);
        for (description) |char| assert(std.ascii.isPrint(char));
        assert(std.mem.count(u8, description, "|") == 2);
        support.reached("unmatched error");
    }
}
