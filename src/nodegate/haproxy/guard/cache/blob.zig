//! A reference-counted string, which cache entries share with each other and with the responses that are being sent.

const std = @import("std");
const assert = @import("../assertions.zig").assert;
const verify = @import("../assertions.zig").verify;
const Segment = @import("gzip.zig").Segment;

/// The size from which a cached result is sent without being copied, and keeps its compressed form for reuse.
pub const min_shared_bytes = 2048;

/// A reference-counted string, such as a cached result, with its compressed form. `text` never changes. All other
/// fields need the cache's lock once the blob is shared.
pub const Blob = struct {
    text: []u8,
    compressed: ?Segment = null,
    references: usize = 1,
    /// How many of the references belong to responses that are being sent.
    readers: usize = 0,

    /// Create a blob with one reference. It takes ownership of `text`, also on failure.
    pub fn create(allocator: std.mem.Allocator, text: []u8) !*Blob {
        errdefer allocator.free(text);
        const blob = try allocator.create(Blob);
        blob.* = .{ .text = text };
        return blob;
    }

    /// The bytes that the blob counts towards the cache's memory limits. A large blob counts 1.5 times its length, to
    /// allow for its compressed copy: hex-encoded data compresses to about half.
    pub fn size(self: *const Blob) usize {
        if (self.text.len < min_shared_bytes) return self.text.len;
        return self.text.len + self.text.len / 2;
    }

    pub fn retain(self: *Blob) *Blob {
        verify(self.references > 0);
        self.references += 1;
        return self;
    }

    pub fn release(self: *Blob, allocator: std.mem.Allocator) void {
        // Each response that is being sent (`readers`) must still have a reference after this release. Otherwise the
        // blob could be freed while a client is receiving it.
        assert(self.readers < self.references);
        self.references -= 1;
        if (self.references > 0) return;
        if (self.compressed) |segment| allocator.free(segment.blocks);
        // `rawFree` is cheaper than `free`, which would first overwrite the memory.
        if (self.text.len > 0) allocator.rawFree(self.text, .of(u8), @returnAddress());
        allocator.destroy(self);
    }
};
