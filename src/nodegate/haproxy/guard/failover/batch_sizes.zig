//! Learns which clients' batches have small responses. The guard can check only the beginning of a response for errors
//! and missing data, so a batch with a large response must go through the relay, while one with a small response can
//! skip it. A result's size depends on the call's arguments, so sizes are kept per client and method. Times are in ms.
//!
//! Each HAProxy worker learns by itself, and assumes a large response until it has measured some.

const std = @import("std");
const clock = @import("../clock.zig");
const Table = @import("../table.zig").Table;
const inspected_bytes = @import("../contract.zig").inspected_bytes;

/// How many responses to a client's batches of one method must be measured before the guard may predict that the next
/// is small enough to skip the relay.
const min_samples = 3;
/// Milliseconds for which the largest response to a client's batches is used to predict the size of the next. After
/// this long, a smaller response restarts the measurement.
const memory_ms = 3_600_000;

const Sizes = struct {
    /// The greatest size per call of any recent batch response.
    bytes_per_call: u64 = 0,
    /// When the response with the greatest size per call was measured, in ms.
    at: i64 = 0,
    samples: u8 = 0,
};

/// A group of batches whose responses should be of similar size: they share the pool, the client and the main method.
pub const Batches = struct {
    pool: []const u8,
    client: []const u8,
    method: []const u8,

    fn key(self: Batches) u64 {
        const hash = std.hash.Wyhash.hash;
        return hash(hash(hash(0, self.pool), self.client), self.method);
    }
};

/// The measured size of one batch response.
///
/// - `calls`: the number of calls in the batch.
/// - `bytes`: how much of the response the guard has seen.
/// - `has_results`: the response is complete, successful and without nulls. Otherwise a small size is ignored, since
///   real results may be far longer than errors and nulls.
pub const Sample = struct { calls: u64, bytes: u64, has_results: bool };

var mutex: std.c.pthread_mutex_t = .{};
var known: Table(Sizes, 1 << 14) = std.mem.zeroes(Table(Sizes, 1 << 14));

/// True if the response to a batch with this many calls is expected to be small enough for the guard to inspect in
/// full.
pub fn areSmall(batches: Batches, calls: u64) bool {
    _ = std.c.pthread_mutex_lock(&mutex);
    defer _ = std.c.pthread_mutex_unlock(&mutex);
    const sizes = known.get(batches.key()) orelse return false;
    return sizes.samples >= min_samples and sizes.bytes_per_call *| calls < inspected_bytes;
}

pub fn record(batches: Batches, sample: Sample) void {
    // The guard sees only the beginning of a large response, so the real size is unknown. Each of the batch's calls is
    // then assumed to exceed that limit alone.
    const is_large = sample.bytes >= inspected_bytes;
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
