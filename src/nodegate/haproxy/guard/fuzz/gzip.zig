//! Fuzzes the head cache's gzip code. Each input is decompressed as if a node had sent it, and is also compressed and
//! decompressed again.

const std = @import("std");
const gzip = @import("../cache/gzip.zig");
const support = @import("support.zig");
const assert = @import("../assertions.zig").assert;

const max_inflated_bytes = 1 << 16;

/// Fuzz gzip with one input. First decompress it as if a node had sent it. Then split it in two, compress the parts
/// separately into one gzip stream, and assert that this decompresses to the original. The input's first byte selects
/// where to split.
pub fn run(input: []const u8) void {
    if (input.len == 0) return;
    const text = input[1..];
    _ = gzip.isAccepted(text);
    if (gzip.inflate(support.memory.allocator(), text, max_inflated_bytes)) |inflated| {
        assert(inflated.len <= max_inflated_bytes);
        support.reached("inflated body");
    }
    const cut = text.len * input[0] / std.math.maxInt(u8);
    const stream = compress(&.{ text[0..cut], text[cut..] }) catch return;
    assert(std.mem.eql(u8, decompress(stream), text));
}

/// Compress each string separately, and join the results into one gzip stream, as the head cache does with the parts of
/// a response.
pub fn compress(texts: []const []const u8) ![]const u8 {
    const allocator = support.memory.allocator();
    var stream: std.ArrayList(u8) = .empty;
    var trailer: gzip.Trailer = .{};
    try stream.appendSlice(allocator, gzip.header);
    for (texts) |text| {
        const segment = try gzip.Segment.of(allocator, text);
        try stream.appendSlice(allocator, segment.blocks);
        trailer.add(segment);
    }
    try stream.appendSlice(allocator, &trailer.bytes());
    return stream.items;
}

/// Decompress a gzip stream that the guard has written. Panic if it is invalid or has a wrong checksum, since a client
/// would reject it.
pub fn decompress(stream: []const u8) []const u8 {
    const text = gzip.inflate(std.heap.c_allocator, stream, 1 << 24) orelse @panic("invalid gzip stream");
    defer std.heap.c_allocator.free(text);
    const checksum = std.mem.readInt(u32, stream[stream.len - 8 ..][0..4], .little);
    assert(checksum == std.hash.Crc32.hash(text));
    return support.memory.allocator().dupe(u8, text) catch @panic("no memory");
}
