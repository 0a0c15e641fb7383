//! Cache admission for state reads. Most are unique, such as one account's balance, and caching one costs a quarter
//! more CPU than forwarding it. So a call is cacheable only from its second sighting on, like TinyLFU's doorkeeper.

const std = @import("std");
const max_call_bytes = @import("keys.zig").max_call_bytes;

/// Fingerprints of recent calls. Threads share them without a lock: a lost one only delays admission.
var recent: [1 << 16]std.atomic.Value(u32) = @splat(.init(0));

/// Record a call, and return whether it was seen before. `params` is its arguments as sent.
pub fn isRepeated(method: []const u8, params: []const u8) bool {
    if (params.len > max_call_bytes) return false;
    const hash = std.hash.Wyhash.hash(method.len, params);
    const slot = &recent[hash % recent.len];
    const fingerprint: u32 = @intCast(hash >> 32);
    if (slot.load(.monotonic) == fingerprint) return true;
    slot.store(fingerprint, .monotonic);
    return false;
}
