//! What is limited per address although the request has an API key: each user of a public key, and guessing a short
//! key.
//!
//! The counters are the guard's (`shared.zig`), because further stick counters would slow down all requests. So each
//! gateway counts for itself. Times are in ms. Nothing here may panic: HAProxy calls it outside `guard.protected`.

const std = @import("std");
const accounts = @import("../accounts.zig");
const clock = @import("../clock.zig");
const contract = @import("../contract.zig");
const decisions = @import("../decision.zig");
const shared = @import("../shared.zig");
const Key = @import("key.zig").Key;
const hash = std.hash.Wyhash.hash;

const minute = 60_000;

/// A sliding window like HAProxy's: the current period, plus the previous one weighted by its remaining overlap.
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

        /// Must follow `total`.
        fn add(self: *@This(), amount: i64) void {
            self.current +|= std.math.lossyCast(u32, amount);
        }
    };
}

/// One address's units with one key, or its wrong guesses.
pub const Usage = struct { short: Window(10_000) = .{}, long: Window(minute) = .{} };

/// The addresses that use a public key.
pub const Users = struct {
    last: u64 = 0,
    last_at: i64 = 0,
    several_until: i64 = 0,

    /// Record a request by this user. True if another one has used the key within the last minute or so.
    fn visit(self: *Users, user: u64, now: i64) bool {
        if (self.last != user and self.last != 0) self.several_until = self.last_at +| minute;
        self.last = user;
        self.last_at = now;
        return now < self.several_until;
    }
};

/// The rule that refuses a request with the public `key`: an address limit, or else `exceeded`, the account's limit
/// that it exceeds. A request that neither refuses is counted for its address.
pub fn admit(key: *const Key, decision: []const u8, limits: decisions.Limits, exceeded: ?[]const u8) ?[]const u8 {
    if (limits.concurrent == decisions.unlimited) return exceeded; // a second trip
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

/// An idle address may exceed its default share, which would otherwise refuse a costly request forever.
fn isExceeded(used: i64, cost: i64, limit: i64) bool {
    return limit > 0 and used > 0 and used +| cost > limit;
}

/// What this trip through HAProxy costs. The relay's calls to nodes come back, and are counted then.
fn unitsOf(decision: []const u8) i64 {
    if (decisions.isRefusedBy(decision, contract.over_limit_rule)) return 0;
    if (decisions.isRefused(decision)) return contract.refused_units;
    const cost = decisions.numberPart(decision, .cost) orelse return 0;
    if (!decisions.isForRelay(decision)) return cost;
    if (!decisions.isFinalized(decision)) return 0;
    return @divFloor(cost + contract.hits_per_unit - 1, contract.hits_per_unit);
}

/// Record an attempt with a key that is short enough to be guessed. False if the address has made `max_wrong` wrong
/// ones within a minute. A ban does not stop guessing, because the right key would pass it.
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
