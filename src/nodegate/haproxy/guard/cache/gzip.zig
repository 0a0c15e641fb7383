//! gzip (RFC 1952) for the cache. Responses with the same cached result differ in their JSON-RPC id, yet the result
//! should be compressed only once. So the result and the JSON around it are compressed as separate segments, which are
//! concatenated, and whose checksums are combined.

const std = @import("std");
const verify = @import("../assertions.zig").verify;
const flate = std.compress.flate;
const Allocator = std.mem.Allocator;

pub const header = "\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03";
/// The size in bytes from which a piece of a response is compressed. Shorter pieces go into an uncompressed deflate
/// block.
const min_compressed_bytes = 512;
/// The size of the checksum and the length with which a gzip stream ends.
const footer_bytes = 8;
/// Extra room in the output buffer, because the decompressor asks for space before it finds the end of the stream.
const spare_bytes = 512;
/// The header of a deflate block that is neither compressed nor final.
const stored_block = 0;
const empty_final_block = "\x03\x00";
/// The generator polynomial of CRC-32. All polynomials in this file are bit-reversed: the highest bit is the
/// coefficient of x^0.
const generator_polynomial = 0xEDB88320;

/// True if these request headers accept gzip.
pub fn isAccepted(headers: []const u8) bool {
    const name = "accept-encoding:";
    var lines = std.mem.splitScalar(u8, headers, '\n');
    var by_wildcard = false;
    while (lines.next()) |line| {
        if (!std.mem.startsWith(u8, line, name)) continue;
        var codings = std.mem.splitScalar(u8, line[name.len..], ',');
        while (codings.next()) |item| {
            var parts = std.mem.tokenizeAny(u8, item, "; \t\r");
            const coding = parts.next() orelse continue;
            const wanted = std.mem.findNone(u8, parts.next() orelse "1", "qQ=0.") != null;
            if (std.ascii.eqlIgnoreCase(coding, "gzip")) return wanted;
            if (std.mem.eql(u8, coding, "*")) by_wildcard = wanted;
        }
    }
    return by_wildcard;
}

/// Decompress `body`; null if it is damaged, truncated, or longer than `limit` bytes. The caller frees the result.
pub fn inflate(allocator: Allocator, body: []const u8, limit: usize) ?[]u8 {
    if (body.len < header.len + footer_bytes) return null;
    const size = std.mem.readInt(u32, body[body.len - 4 ..][0..4], .little);
    if (size > limit) return null;
    return inflateExactly(allocator, body, size) catch null;
}

fn inflateExactly(allocator: Allocator, body: []const u8, size: usize) ![]u8 {
    const buffer = try allocator.alloc(u8, size + spare_bytes);
    errdefer allocator.free(buffer);
    var input: std.Io.Reader = .fixed(body);
    var out: std.Io.Writer = .fixed(buffer);
    var stream: flate.Decompress = .init(&input, .gzip, &.{});
    const length = try stream.reader.streamRemaining(&out);
    if (length != size) return error.WrongLength;
    return allocator.realloc(buffer, size);
}

/// One compressed piece of a response. Its deflate blocks end at a byte boundary and none is marked final, so that
/// pieces can be concatenated into one gzip stream.
pub const Segment = struct {
    blocks: []u8,
    crc: u32,
    length: usize,

    pub fn of(allocator: Allocator, text: []const u8) !Segment {
        var out: std.Io.Writer.Allocating = try .initCapacity(allocator, 16 + @min(text.len, 65_536));
        defer out.deinit();
        if (text.len < min_compressed_bytes) {
            const length: u16 = @intCast(text.len);
            try out.writer.writeByte(stored_block);
            try out.writer.writeInt(u16, length, .little);
            try out.writer.writeInt(u16, ~length, .little);
            try out.writer.writeAll(text);
        } else {
            const state = try allocator.create(struct { compressor: flate.Compress, window: [flate.max_window_len]u8 });
            defer allocator.destroy(state);
            state.compressor = try .init(&out.writer, &state.window, .raw, .fastest);
            try state.compressor.writer.writeAll(text);
            try state.compressor.writer.flush();
        }
        verify(out.writer.end > 0);
        return .{ .blocks = try out.toOwnedSlice(), .crc = std.hash.Crc32.hash(text), .length = text.len };
    }
};

/// The running CRC-32 and uncompressed length of a gzip stream, which are written at its end.
pub const Trailer = struct {
    crc: u32 = 0,
    length: u32 = 0,

    /// Extend the checksum and the length by a segment. CRCs are linear: appending n bytes multiplies the CRC so far by
    /// x^(8n), modulo the generator polynomial.
    pub fn add(self: *Trailer, segment: Segment) void {
        // Appending one byte multiplies a CRC by the polynomial x^8. The loop raises this factor to the segment's
        // length by repeated squaring.
        var power: u32 = 1 << (31 - 8);
        var rest = segment.length;
        while (rest != 0) : (rest >>= 1) {
            if (rest & 1 != 0) self.crc = multiply(self.crc, power);
            power = multiply(power, power);
        }
        self.crc ^= segment.crc;
        self.length +%= @truncate(segment.length);
    }

    /// The bytes that end the gzip stream: an empty final block, the checksum and the length.
    pub fn bytes(self: Trailer) [10]u8 {
        var out: [10]u8 = empty_final_block.* ++ @as([footer_bytes]u8, @splat(0));
        std.mem.writeInt(u32, out[2..6], self.crc, .little);
        std.mem.writeInt(u32, out[6..10], self.length, .little);
        return out;
    }
};

/// The product of two polynomials, modulo the generator polynomial.
fn multiply(left: u32, right: u32) u32 {
    var product: u32 = 0;
    var factors = left;
    var term = right;
    while (factors != 0) : (factors <<= 1) {
        if (factors >> 31 != 0) product ^= term;
        term = term >> 1 ^ (term & 1) * generator_polynomial;
    }
    return product;
}
