//! Decides which state reads, such as a request for an account's balance, may enter the head cache. Most are never
//! repeated, and caching a call costs a quarter more CPU than forwarding it. So a call is cacheable only when it is
//! repeated, as with the doorkeeper filter of the TinyLFU cache algorithm.

const std = @import("std");
const max_call_bytes = @import("keys.zig").max_call_bytes;

/// A hash table with the fingerprints of recent state reads, which are cached only when they are repeated. Threads
/// share it without a lock, because an overwritten fingerprint only delays caching until the next repetition.
var recent: [1 << 16]std.atomic.Value(u32) = @splat(.init(0));

/// Remember a state read, and return whether the same call was seen recently, which makes it worth caching. `params` is
/// its JSON arguments as the client has sent them.
pub fn isRepeated(method: []const u8, params: []const u8) bool {
    if (params.len > max_call_bytes) return false;
    const hash = std.hash.Wyhash.hash(method.len, params);
    const slot = &recent[hash % recent.len];
    const fingerprint: u32 = @intCast(hash >> 32);
    if (slot.load(.monotonic) == fingerprint) return true;
    slot.store(fingerprint, .monotonic);
    return false;
}
