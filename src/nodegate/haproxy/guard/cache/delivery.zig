//! Sends the cache hits that are compressed, or too large for an HAProxy rule: a Lua applet reads them in chunks. A
//! response holds references to its cached results, so evicting them does not interrupt it. All functions need the
//! cache's lock.

const std = @import("std");
const blobs = @import("blob.zig");
const gzip = @import("gzip.zig");
const assert = @import("../assertions.zig").assert;
const verify = @import("../assertions.zig").verify;
const Allocator = std.mem.Allocator;
const Blob = blobs.Blob;

/// The most memory, in bytes, that cache hits on their way to slow clients may hold. While it is exceeded, large or
/// compressed hits are treated as misses and forwarded to a node.
const max_held_bytes = 128 << 20;
const max_deliveries = 20_000;
/// Milliseconds without progress after which a partly sent cache hit is dropped. The timeout is the only way to free
/// its memory, because HAProxy does not notify the Lua applet when the client disconnects.
const idle_timeout_ms = 60_000;
const sweep_interval_ms = 1000;

/// A piece of a response: a cached result, or the JSON around it, such as the call's id.
pub const Piece = union(enum) {
    text: []const u8,
    result: *Blob,

    pub fn bytes(self: Piece) []const u8 {
        return switch (self) {
            .text => |text| text,
            .result => |blob| blob.text,
        };
    }
};

/// A cache hit that is being sent to its client in chunks.
const Delivery = struct {
    parts: std.ArrayList(*Blob) = .empty,
    /// The index in `parts` at which the next read continues.
    index: usize = 0,
    /// The bytes already read of the current part, in its plain or compressed form.
    offset: usize = 0,
    /// The gzip checksum and length of the parts sent so far; null for an uncompressed response.
    trailer: ?gzip.Trailer,
    started: bool = false,
    read_at: i64,
};

pub const Deliveries = struct {
    open: std.AutoHashMapUnmanaged(u64, Delivery) = .empty,
    last_id: u64 = 0,
    /// The total size of the blobs that are being sent to clients. A blob counts once, however many clients read it.
    held_bytes: usize = 0,
    swept_at: i64 = 0,

    /// Register a cached response, made of `pieces`, to be sent in chunks. Return the id with which `read` fetches
    /// them.
    pub fn begin(self: *Deliveries, allocator: Allocator, pieces: []const Piece, compressed: bool, now: i64) !u64 {
        if (now - self.swept_at >= sweep_interval_ms) self.sweep(allocator, now);
        if (self.held_bytes > max_held_bytes or self.open.count() >= max_deliveries) return error.Full;
        var delivery: Delivery = .{ .trailer = if (compressed) .{} else null, .read_at = now };
        errdefer self.release(allocator, &delivery);
        var copied: std.ArrayList(u8) = .empty;
        defer copied.deinit(allocator);
        for (pieces, 1..) |piece, count| {
            const is_shared = piece == .result and piece.result.text.len >= blobs.min_shared_bytes;
            if (!is_shared) try copied.appendSlice(allocator, piece.bytes());
            if (!is_shared and count < pieces.len) continue;
            try delivery.parts.ensureUnusedCapacity(allocator, 2);
            if (copied.items.len > 0) self.hold(&delivery, try .create(allocator, try copied.toOwnedSlice(allocator)));
            if (is_shared) self.hold(&delivery, piece.result.retain());
        }
        verify(copied.items.len == 0);
        self.last_id += 1;
        try self.open.put(allocator, self.last_id, delivery);
        return self.last_id;
    }

    fn hold(self: *Deliveries, delivery: *Delivery, blob: *Blob) void {
        if (blob.readers == 0) self.held_bytes += blob.size();
        blob.readers += 1;
        verify(blob.readers <= blob.references);
        delivery.parts.appendAssumeCapacity(blob);
    }

    fn release(self: *Deliveries, allocator: Allocator, delivery: *Delivery) void {
        for (delivery.parts.items) |blob| {
            assert(blob.readers > 0);
            blob.readers -= 1;
            if (blob.readers == 0) self.held_bytes -= blob.size();
            blob.release(allocator);
        }
        delivery.parts.deinit(allocator);
    }

    /// Fill `out` with the next bytes of the cache hit `id`; nothing after its end. Normally return null. If the next
    /// part of the response has yet to be compressed, return that part instead: the caller compresses it without
    /// holding the cache's lock, and calls again.
    pub fn read(self: *Deliveries, allocator: Allocator, id: u64, out: *std.Io.Writer, now: i64) !?*Blob {
        const delivery = self.open.getPtr(id) orelse return null;
        delivery.read_at = now;
        if (delivery.trailer != null and !delivery.started) try out.writeAll(gzip.header);
        delivery.started = true;
        for (delivery.parts.items[delivery.index..]) |blob| {
            var bytes = blob.text;
            if (delivery.trailer != null) {
                const segment = blob.compressed orelse return blob;
                verify(segment.length == blob.text.len);
                bytes = segment.blocks;
            }
            const length = @min(bytes.len - delivery.offset, out.unusedCapacityLen());
            try out.writeAll(bytes[delivery.offset..][0..length]);
            delivery.offset += length;
            if (delivery.offset < bytes.len) return null;
            if (delivery.trailer) |*trailer| trailer.add(blob.compressed.?);
            delivery.index += 1;
            delivery.offset = 0;
        }
        verify(delivery.index == delivery.parts.items.len and delivery.offset == 0);
        if (delivery.trailer) |trailer| {
            const bytes = trailer.bytes();
            if (out.unusedCapacityLen() < bytes.len) return null;
            try out.writeAll(&bytes);
        }
        self.release(allocator, delivery);
        _ = self.open.remove(id);
        return null;
    }

    pub fn sweep(self: *Deliveries, allocator: Allocator, now: i64) void {
        self.swept_at = now;
        var each = self.open.iterator();
        while (each.next()) |entry| if (now - entry.value_ptr.read_at > idle_timeout_ms) {
            self.release(allocator, entry.value_ptr);
            self.open.removeByPtr(entry.key_ptr);
        };
        assert(self.open.count() > 0 or self.held_bytes == 0);
        // Removals leave tombstones, which slow every lookup down.
        if (self.open.capacity() > 0) self.open.rehash(std.hash_map.AutoContext(u64){});
    }
};
