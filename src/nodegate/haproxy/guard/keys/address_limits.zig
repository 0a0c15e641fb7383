//! Per-address limits for requests with an API key: a rate limit for each user of a public key (one that is published,
//! as in a web page), and a limit on attempts to guess a short key.
//!
//! The counters are in the guard's shared memory, because more HAProxy stick counters would slow down all requests. So
//! they are not shared between the gateways of a cluster. Times are in ms. Nothing here may panic, because the panic
//! would not be caught and would end HAProxy.

const std = @import("std");
const accounts = @import("../accounts.zig");
const clock = @import("../clock.zig");
const contract = @import("../contract.zig");
const decisions = @import("../decision.zig");
const shared = @import("../shared.zig");
const Key = @import("key.zig").Key;
const hash = std.hash.Wyhash.hash;

const minute = 60_000;

/// A sliding-window counter over `period` ms. As in HAProxy, its value is the current period's count, plus the previous
/// period's weighted by its remaining overlap.
fn Window(comptime period: i64) type {
    return struct {
        start: i64 = 0,
        current: u32 = 0,
        previous: u32 = 0,

        fn total(self: *@This(), now: i64) i64 {
            const elapsed = now -| self.start;
            if (elapsed >= 2 * period) {
                self.* = .{ .start = now };
            } else if (elapsed >= period) {
                const ended = self.current;
                self.* = .{ .start = self.start + period, .previous = ended };
            }
            const overlap = period - std.math.clamp(now -| self.start, 0, period);
            return self.current + @divFloor(self.previous * overlap, period);
        }

        /// Add `amount` to the current period. Call `total` first, which moves the window to the present.
        fn add(self: *@This(), amount: i64) void {
            self.current +|= std.math.lossyCast(u32, amount);
        }
    };
}

/// One client address's sliding-window counters over 10 seconds and one minute. They count the compute units that it
/// has spent with one API key. A separate instance counts the address's wrong guesses of keys.
pub const Usage = struct { short: Window(10_000) = .{}, long: Window(minute) = .{} };

/// Tracks whether more than one client address is currently using a public API key (one that is published, as in a web
/// page).
pub const Users = struct {
    /// A hash that identifies the client address which last used the API key; 0 before the first request.
    last: u64 = 0,
    last_at: i64 = 0,
    /// The time in ms until which the key counts as having several users.
    several_until: i64 = 0,

    /// Record a request from the client address with the hash `user`. Return true if another address has used the same
    /// API key within the last minute or so.
    fn visit(self: *Users, user: u64, now: i64) bool {
        if (self.last != user and self.last != 0) self.several_until = self.last_at +| minute;
        self.last = user;
        self.last_at = now;
        return now < self.several_until;
    }
};

/// Apply the per-address rate limits of an API key that many users share. Return the name of the exceeded limit, or
/// else count the request and return null. If the key sets no such limits, each address may use half of the key's rate
/// while other addresses are active too.
///
/// - `exceeded`: the name of a limit of the whole key that the request exceeds, if any. It is returned unless the
///   address exceeds its own limit too.
pub fn admit(key: *const Key, decision: []const u8, limits: decisions.Limits, exceeded: ?[]const u8) ?[]const u8 {
    // A request may pass through HAProxy a second time, for example to fetch a response for the head cache. It must not
    // be counted again. The second pass is recognised by having no concurrency limit.
    if (limits.concurrent == decisions.unlimited) return exceeded;
    const user = hash(0, accounts.keyClientId(decision));
    const now = clock.monotonic();
    defer shared.unlock();
    const state = shared.lock() orelse return exceeded;
    var per_10s = key.address_per_10s;
    var per_1m = key.address_per_1m;
    if (!key.hasAddressLimit() and state.key_users.getOrAdd(hash(0, key.name), now).visit(user, now)) {
        per_10s = @divFloor(limits.per_10s + 1, 2);
        per_1m = @divFloor(limits.per_1m + 1, 2);
    }
    const usage = state.address_usage.getOrAdd(user, now);
    if (isExceeded(usage.short.total(now), limits.cost, per_10s)) return "address-10s";
    if (isExceeded(usage.long.total(now), limits.cost, per_1m)) return "address-1m";
    if (exceeded != null) return exceeded;
    const units = unitsOf(decision);
    usage.short.add(units);
    usage.long.add(units);
    return null;
}

/// True if `cost` would take an address over its rate limit (0: none). An address without recent usage always passes,
/// or a request that costs more than the limit would be refused forever.
fn isExceeded(used: i64, cost: i64, limit: i64) bool {
    return limit > 0 and used > 0 and used +| cost > limit;
}

/// Return the compute units to count against the client's address for a request: normally the request's cost.
///
/// A request that goes to the relay counts as 0, because the relay's calls to nodes pass through HAProxy again and are
/// counted then. But a request for the persistent cache may cause no such calls, so it counts at the reduced price of a
/// cache hit.
fn unitsOf(decision: []const u8) i64 {
    if (decisions.isRefusedBy(decision, contract.over_limit_rule)) return 0;
    if (decisions.isRefused(decision)) return contract.refused_units;
    const cost = decisions.numberPart(decision, .cost) orelse return 0;
    if (!decisions.isForRelay(decision)) return cost;
    if (!decisions.isFinalized(decision)) return 0;
    return @divFloor(cost + contract.hits_per_unit - 1, contract.hits_per_unit);
}

/// Limit brute-force guessing of short API keys: record one attempt, and return whether it may proceed. Once a client
/// address has sent `max_wrong` wrong keys within a minute, even a correct key is refused. Banning the address would
/// not stop the guessing, because a correct key bypasses an address's ban.
pub fn admitGuess(network: []const u8, is_wrong: bool, max_wrong: i64) bool {
    const now = clock.monotonic();
    defer shared.unlock();
    const state = shared.lock() orelse return true;
    const guesser = hash(1, network);
    if (!is_wrong and state.address_usage.get(guesser) == null) return true;
    const guesses = &state.address_usage.getOrAdd(guesser, now).long;
    const is_admitted = guesses.total(now) < max_wrong;
    if (is_wrong) guesses.add(1);
    return is_admitted;
}
