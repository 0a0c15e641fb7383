//! Fuzzes the cache's gzip: arbitrary input as a node's compressed body, and as a result that is compressed in parts.

const std = @import("std");
const gzip = @import("../cache/gzip.zig");
const support = @import("support.zig");
const assert = @import("../assertions.zig").assert;

const max_inflated_bytes = 1 << 16;

/// Decompress the input as an arbitrary body, and check that it survives compression in two segments. The first byte
/// selects where the text is cut.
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

/// A gzip stream with one segment for each text.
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

/// The text of a stream that the guard has written. Like a client, this insists on the right checksum.
pub fn decompress(stream: []const u8) []const u8 {
    const text = gzip.inflate(std.heap.c_allocator, stream, 1 << 24) orelse @panic("invalid gzip stream");
    defer std.heap.c_allocator.free(text);
    const checksum = std.mem.readInt(u32, stream[stream.len - 8 ..][0..4], .little);
    assert(checksum == std.hash.Crc32.hash(text));
    return support.memory.allocator().dupe(u8, text) catch @panic("no memory");
}
