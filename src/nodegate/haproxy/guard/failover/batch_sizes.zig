//! Which clients' batches are known to have small responses. A lane inspects those whole, so the relay need not hold
//! them. A result's size depends on the call's arguments, so it is learnt per client and method. Times are in ms.
//!
//! Each worker of HAProxy learns by itself. What it does not know, it holds.

const std = @import("std");
const clock = @import("../clock.zig");
const Table = @import("../table.zig").Table;
const inspected_bytes = @import("../contract.zig").inspected_bytes;

/// Responses that must have been small before one is expected to be.
const min_samples = 3;
/// How long the largest response counts.
const memory_ms = 3_600_000;

const Sizes = struct {
    /// The most that a response has had per call, and when.
    bytes_per_call: u64 = 0,
    at: i64 = 0,
    samples: u8 = 0,
};

/// The batches that `client` sends to `pool`, whose dearest call has this `method`.
pub const Batches = struct {
    pool: []const u8,
    client: []const u8,
    method: []const u8,

    fn key(self: Batches) u64 {
        const hash = std.hash.Wyhash.hash;
        return hash(hash(hash(0, self.pool), self.client), self.method);
    }
};

/// A response to `calls` calls, of which a lane has seen `bytes`. Unless it `has_results`, the next may be far longer.
pub const Sample = struct { calls: u64, bytes: u64, has_results: bool };

var mutex: std.c.pthread_mutex_t = .{};
var known: Table(Sizes, 1 << 14) = std.mem.zeroes(Table(Sizes, 1 << 14));

/// True if the response to the next of these batches, with this many `calls`, is expected to be inspected whole.
pub fn areSmall(batches: Batches, calls: u64) bool {
    _ = std.c.pthread_mutex_lock(&mutex);
    defer _ = std.c.pthread_mutex_unlock(&mutex);
    const sizes = known.get(batches.key()) orelse return false;
    return sizes.samples >= min_samples and sizes.bytes_per_call *| calls < inspected_bytes;
}

pub fn record(batches: Batches, sample: Sample) void {
    const is_large = sample.bytes >= inspected_bytes; // its real size is unknown
    if (sample.calls == 0 or !(is_large or sample.has_results)) return;
    const bytes_per_call = if (is_large) inspected_bytes else sample.bytes / sample.calls + 1;
    const now = clock.monotonic();
    _ = std.c.pthread_mutex_lock(&mutex);
    defer _ = std.c.pthread_mutex_unlock(&mutex);
    const sizes = known.getOrAdd(batches.key(), now);
    if (bytes_per_call < sizes.bytes_per_call and now -| sizes.at > memory_ms) sizes.* = .{};
    if (bytes_per_call >= sizes.bytes_per_call) {
        sizes.bytes_per_call = bytes_per_call;
        sizes.at = now;
    }
    sizes.samples +|= 1;
}
