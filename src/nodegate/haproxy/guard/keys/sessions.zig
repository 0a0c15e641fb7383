//! Assigns requests to sessions, within which reads are consistent. A session's requests share a sticky node, and see
//! each other's blocks and writes.
//!
//! A session's id is normally the client's address. If several addresses use one non-public API key, they share the
//! session `key:NAME` instead. But a *crowded* key, which has very many addresses, goes back to one session per
//! address: it is probably built into an app, and one node could not serve all its users.
//!
//! Times are in ms. The functions lock the guard's shared memory. They must not panic, because the panic would not be
//! caught and would end HAProxy.

const std = @import("std");
const accounts = @import("../accounts.zig");
const contract = @import("../contract.zig");
const decisions = @import("../decision.zig");
const floors = @import("../chain/floors.zig");
const shared = @import("../shared.zig");
const hash = std.hash.Wyhash.hash;

/// The period in ms over which an API key's distinct client addresses are counted.
const window_ms = 60_000;
/// Milliseconds without a request after which the addresses that have used an API key are forgotten.
const idle_ms = 10 * window_ms;
/// Milliseconds for which an API key with too many client addresses must stay within the limit before its addresses
/// share one sticky session again. The time is long, because each switch between shared and separate sessions forgets
/// which blocks the key's users have seen.
const crowded_ms = 60 * window_ms;
const max_address_bytes = 45;

/// How many client addresses use an API key: one, several that share a sticky session, or too many to share one.
const Spread = enum(u8) { one, several, crowded };

/// Tracks the client addresses that use one API key, to decide whether they share a sticky session.
pub const Addresses = struct {
    spread: Spread = .one,
    first: [max_address_bytes]u8 = @splat(0),
    last_at: i64 = 0,
    crowded_at: i64 = 0,
    /// A bitmap of the hashes of the client addresses that have used the API key in the current minute. It serves to
    /// count distinct addresses, and collisions make that count about 5 % too low.
    seen: [16]u64 = @splat(0),
    count: u16 = 0,
    window_start: i64 = 0,

    fn firstAddress(self: *const Addresses) []const u8 {
        return std.mem.sliceTo(&self.first, 0);
    }

    fn add(self: *Addresses, address: []const u8, now: i64) void {
        const has_calmed = self.spread == .crowded and now -| self.crowded_at > crowded_ms;
        if (self.count == 0 or now -| self.last_at > idle_ms or has_calmed) {
            self.* = .{};
            @memcpy(self.first[0..address.len], address);
        }
        self.last_at = now;
        if (self.spread == .one and !std.mem.eql(u8, address, self.firstAddress())) self.spread = .several;
        if (self.countWith(address, now) > contract.max_session_addresses) {
            self.spread = .crowded;
            self.crowded_at = now;
        }
    }

    fn countWith(self: *Addresses, address: []const u8, now: i64) u16 {
        if (now -| self.window_start > window_ms) {
            self.window_start = now;
            self.seen = @splat(0);
            self.count = 0;
        }
        const digest = hash(0, address);
        const word = &self.seen[(digest >> 6) % self.seen.len];
        const bit = @as(u64, 1) << @as(u6, @truncate(digest));
        if (word.* & bit == 0) self.count +|= 1;
        word.* |= bit;
        return self.count;
    }
};

/// Record that a request's client address has used its API key, so that the key's addresses can share a sticky session.
/// Keys that are published for many users, as in a web page, are ignored.
pub fn visit(pool: []const u8, decision: []const u8, now: i64) void {
    const key = accounts.privateKeyId(decision) orelse return;
    const address = decisions.extract(decision, .client);
    if (address.len > max_address_bytes) return;
    defer shared.unlock();
    const state = shared.lock() orelse return;
    const addresses = state.key_addresses.getOrAdd(hash(0, key), now);
    const had_one = addresses.spread == .one;
    addresses.add(address, now);
    if (!had_one or addresses.spread != .several) return;
    // A second client address has just used the API key, so its addresses now share one session. To keep the first
    // address's reads consistent, the session inherits its recent writes and the newest block that it has seen.
    const from = floors.keyOf(pool, addresses.firstAddress());
    const to = floors.keyOf(pool, key);
    state.clients.copy(from, to, now);
    state.writes.copy(from, to, now);
}

/// Return the request's session id: `key:NAME` if its API key's addresses share a session, or else the client's
/// address.
pub fn of(decision: []const u8) []const u8 {
    return ofKey(decision) orelse decisions.extract(decision, .client);
}

/// Return the session id `key:NAME` if several addresses share the session of the request's API key, or else null.
pub fn ofKey(decision: []const u8) ?[]const u8 {
    const key = accounts.privateKeyId(decision) orelse return null;
    return if (spreadOf(key) == .several) key else null;
}

/// Return `key:NAME`, the id of the sticky session that the addresses of a request's API key share, or will share once
/// a second address uses the key. Return null if the request has no key, or if the key is public or has too many
/// addresses to share a session.
pub fn uncrowdedKey(decision: []const u8) ?[]const u8 {
    const key = accounts.privateKeyId(decision) orelse return null;
    return if (spreadOf(key) == .crowded) null else key;
}

fn spreadOf(key: []const u8) Spread {
    defer shared.unlock();
    const state = shared.lock() orelse return .one;
    return (state.key_addresses.get(hash(0, key)) orelse return .one).spread;
}
