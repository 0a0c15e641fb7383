//! Defines an API key's permissions and limits, and an index that finds a key by its secret. Both serve for keys that a
//! policy declares, and for those that `nodegate keys` manages.

const std = @import("std");
const compare = @import("../validation/compare.zig");
const Glob = @import("../validation/policy.zig").Glob;

/// An API key's permissions, rate limits and quotas. Times are seconds since the epoch. A limit, quota or time of 0
/// means that none is set.
pub const Key = struct {
    source: enum { policy, store },
    name: []const u8,
    /// The methods that the key may call; null allows all.
    methods: ?[]const []const u8 = null,
    pools: []const []const u8 = &.{},
    origins: []const Glob = &.{},
    quorum: i64 = 1,
    revoked: i64 = 0,
    expires: i64 = 0,
    has_plan: i64 = 0,
    trusted_only: i64 = 0,
    /// The time at which the key's previous secret stops working after a rotation.
    previous_expires: i64 = 0,

    /// The key's rate limit in compute units per 10 seconds. The policy's limits apply to a key without its own.
    per_10s: i64 = 0,
    per_1m: i64 = 0,
    /// The rate limit for each client address that uses the key, in compute units per 10 seconds.
    address_per_10s: i64 = 0,
    address_per_1m: i64 = 0,

    calls_per_day: i64 = 0,
    calls_per_month: i64 = 0,
    units_per_day: i64 = 0,
    units_per_month: i64 = 0,
    /// The key's calls that count against its daily quota but are not in this gateway's usage file, such as calls to
    /// other gateways. The number applies only on the day on which the daemon wrote it.
    other_calls_of_day: i64 = 0,
    /// The key's calls this month that are not in this gateway's usage file for today: those of earlier days and of
    /// other gateways.
    other_calls_of_month: i64 = 0,
    other_units_of_day: i64 = 0,
    other_units_of_month: i64 = 0,

    pub fn hasRateLimit(self: *const Key) bool {
        return self.per_10s > 0 or self.per_1m > 0;
    }

    pub fn hasAddressLimit(self: *const Key) bool {
        return self.address_per_10s > 0 or self.address_per_1m > 0;
    }

    /// True for a key that is published, as in a web page, and so has many users who must not harm each other.
    pub fn isPublic(self: *const Key) bool {
        return self.origins.len > 0 or self.hasAddressLimit();
    }

    /// True if all addresses that use this key count as one client, and so share one ban and one limit of
    /// subscriptions. That applies to a key that has a customer's plan and is not public.
    pub fn isOneClient(self: *const Key) bool {
        return self.has_plan != 0 and !self.isPublic();
    }

    fn allowsPool(self: *const Key, pool: []const u8) bool {
        for (self.pools) |name| if (std.mem.eql(u8, name, pool)) return true;
        return self.pools.len == 0;
    }
};

/// The result of looking up a secret: the API key, and whether the secret is the one from before the key's rotation.
pub const Match = struct {
    key: *const Key,
    is_previous: bool = false,

    /// Check whether the API key may be used now for this pool and origin. Return null if so, or else the reason's
    /// name, such as `key-revoked`. An empty `pool` is not checked.
    pub fn refusal(self: Match, pool: []const u8, origin: ?[]const u8) ?[]const u8 {
        const key = self.key;
        if (key.revoked != 0) return "key-revoked";
        if (key.expires != 0 and clock() >= key.expires) return "key-expired";
        if (self.is_previous and clock() >= key.previous_expires) return "key-expired";
        if (pool.len > 0 and !key.allowsPool(pool)) return "key-pool";
        if (key.origins.len == 0) return null;
        if (!compare.matchesAnyGlob(key.origins, origin orelse return "key-origin", true)) return "key-origin";
        return null;
    }
};

/// Return the wall-clock time in seconds since the epoch.
pub fn clock() i64 {
    var time: std.c.timespec = undefined;
    _ = std.c.clock_gettime(.REALTIME, &time);
    return time.sec;
}

const Digest = [32]u8;

/// A lookup table of API keys by the SHA-256 digests of their secrets.
pub const Index = struct {
    by_digest: std.HashMapUnmanaged(Digest, Match, Context, 80) = .empty,

    const Context = struct {
        pub fn hash(_: Context, digest: Digest) u64 {
            return std.mem.readInt(u64, digest[0..8], .little);
        }

        pub fn eql(_: Context, a: Digest, b: Digest) bool {
            return std.mem.eql(u8, &a, &b);
        }
    };

    pub fn isEmpty(self: *const Index) bool {
        return self.by_digest.count() == 0;
    }

    pub fn add(
        self: *Index,
        memory: std.mem.Allocator,
        hex: []const u8,
        match: Match,
    ) error{ Invalid, OutOfMemory }!void {
        var digest: Digest = undefined;
        if (hex.len != 2 * digest.len) return error.Invalid;
        _ = std.fmt.hexToBytes(&digest, hex) catch return error.Invalid;
        try self.by_digest.put(memory, digest, match);
    }

    pub fn find(self: *const Index, secret: []const u8) ?Match {
        if (self.isEmpty()) return null;
        const padded = CachedDigest.pad(secret) orelse return self.by_digest.get(digestOf(secret));
        const slot = CachedDigest.slotOf(secret);
        if (slot.has(padded)) return self.by_digest.get(slot.digest);
        const digest = digestOf(secret);
        const match = self.by_digest.get(digest) orelse return null;
        slot.* = .{ .secret = padded, .digest = digest };
        return match;
    }
};

fn digestOf(secret: []const u8) Digest {
    var digest: Digest = undefined;
    std.crypto.hash.sha2.Sha256.hash(secret, &digest, .{});
    return digest;
}

/// An entry in the per-thread cache of valid secrets' SHA-256 digests. The cache exists because hashing takes more
/// instructions than all other handling of an API key.
const CachedDigest = struct {
    secret: Padded,
    digest: Digest,

    /// A secret padded with zeros to a fixed size. The last byte is the secret's length plus one, so that even an empty
    /// secret differs from an unused, all-zero cache entry.
    const Padded = [48]u8;
    const capacity = 32_768;
    threadlocal var slots: ?*[capacity]CachedDigest = null;

    /// Pad a secret to the fixed size of a cache entry, or return null if it is too long.
    fn pad(secret: []const u8) ?Padded {
        var padded: Padded = @splat(0);
        if (secret.len >= padded.len) return null;
        @memcpy(padded[0..secret.len], secret);
        padded[padded.len - 1] = @intCast(secret.len + 1);
        return padded;
    }

    fn slotOf(secret: []const u8) *CachedDigest {
        if (slots == null) {
            const memory = std.c.calloc(capacity, @sizeOf(CachedDigest)) orelse @panic("no memory");
            slots = @ptrCast(@alignCast(memory));
        }
        return &slots.?[std.hash.Wyhash.hash(0, secret) % capacity];
    }

    fn has(self: *const CachedDigest, secret: Padded) bool {
        const Words = [@sizeOf(Padded) / 8]u64;
        const remembered = std.mem.bytesToValue(Words, &self.secret);
        return std.crypto.timing_safe.eql(Words, remembered, std.mem.bytesToValue(Words, &secret));
    }
};
