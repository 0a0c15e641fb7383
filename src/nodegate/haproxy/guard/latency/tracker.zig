//! Recent response times: by method, for hedge delays, and by node and class, for latency-aware routing.
//! Also the hedge budget.
//!
//! Times are in ms. The caller serialises access.

const std = @import("std");

/// How many responses of a method must be measured before its latency counts as known.
const min_samples = 8;
/// A histogram's counts are halved at this total, so that it follows the last few hundred responses.
const max_samples = 256;
/// The hedge delay is this multiple of the 90th percentile, but at least `min_delay_ms`.
const delay_factor = 2;
const min_delay_ms = 25;
/// The shortest response time, in ms, that counts as a stall and so switches hedging on for later requests. The
/// response must also have taken at least its method's hedge delay.
const min_stall_ms = 100;
/// A response is slow if it took `slow_factor` times the first quartile, plus `slow_margin_ms`. The quartile describes
/// the fast nodes even when a slow one has most of the traffic.
const slow_factor = 3;
const slow_margin_ms = 30;
/// A response that takes this many ms longer than usual counts twice towards its client finding the node slow. One such
/// response must suffice, because the client may make no second call.
const long_delay_ms = 2000;
/// Milliseconds after a client's last measured response during which it has a say in whether the node is slow.
const client_ttl_ms = 30_000;
/// The most entries in the tracker's tables of histograms and of votes. A full table is cleared.
const max_entries = 10_000;

/// The percentage of calls that may be hedged. Each call adds this much to the budget, and a hedged call costs 100.
const hedge_percent = 8;
const hedge_cost = 100;
const max_budget = 10 * hedge_cost;

/// The upper bounds of the buckets: 1 ms to 50 s, each a quarter more than the last.
const bounds = bounds: {
    var all: [45]i64 = undefined;
    var bound: i64 = 1;
    for (&all) |*each| {
        each.* = bound;
        bound += @max(1, @divFloor(bound, 4));
    }
    break :bounds all;
};

const Histogram = struct {
    counts: [bounds.len]u16 = @splat(0),
    total: u16 = 0,

    fn add(self: *Histogram, ms: i64) void {
        var bucket: usize = 0;
        while (bucket < bounds.len - 1 and bounds[bucket] < ms) bucket += 1;
        self.counts[bucket] += 1;
        self.total += 1;
        if (self.total < max_samples) return;
        self.total = 0;
        for (&self.counts) |*count| {
            count.* /= 2;
            self.total += count.*;
        }
    }

    fn percentile(self: *const Histogram, percent: u32) ?i64 {
        if (self.total < min_samples) return null;
        var seen: u32 = 0;
        for (self.counts, bounds) |count, bound| {
            seen += count;
            if (seen * 100 >= percent * self.total) return bound;
        }
        return null;
    }

    fn hedgeDelay(self: *const Histogram) ?i64 {
        return @max(min_delay_ms, delay_factor * (self.percentile(90) orelse return null));
    }
};

/// Requests that should take about the same time: those with one method, and batch sizes within a factor of two.
pub const Kind = struct {
    pool: []const u8,
    method: []const u8,
    calls: u16,

    fn hash(self: Kind) u64 {
        return std.hash.Wyhash.hash(std.hash.Wyhash.hash(@clz(self.calls), self.pool), self.method);
    }
};

/// What a node's clients experience with one class of calls. Each has one vote, so that one client's expensive calls
/// cannot make a node look slow. Clients share the slots by hash.
const Votes = [64]struct {
    /// The client's slow responses minus its fast ones, within ±`max_balance`. Positive if most recent ones were slow.
    balance: i8 = 0,
    /// Milliseconds by which the client's last slow response exceeded the usual time.
    delay: u32 = 0,
    at: i64 = 0,
};
const max_balance = 3;

pub const Tracker = struct {
    allocator: std.mem.Allocator,
    histograms: std.AutoHashMapUnmanaged(u64, Histogram) = .empty,
    /// The clients' votes on whether a node is slow for a class of calls, keyed by `NODE CLASS` or `NODE CLASS/LANE`.
    votes: std.StringHashMapUnmanaged(Votes) = .empty,
    budgets: std.AutoHashMapUnmanaged(u64, i64) = .empty,

    /// Record a response time of `ms`, and return true if it was so long that hedging should be switched on. `subject`
    /// names the node and the class of the call.
    pub fn record(self: *Tracker, kind: Kind, subject: []const u8, client: []const u8, ms: i64, now: i64) !bool {
        if (self.histograms.count() >= max_entries) self.histograms.clearRetainingCapacity();
        const histogram = (try self.histograms.getOrPutValue(self.allocator, kind.hash(), .{})).value_ptr;
        defer histogram.add(ms);
        const usual = histogram.percentile(25) orelse return false;
        const votes = try self.votesOf(subject);
        const vote = &votes[std.hash.Wyhash.hash(0, client) % votes.len];
        const before = if (now - vote.at > client_ttl_ms) 0 else vote.balance;
        var change: i8 = -1;
        if (ms > slow_factor * usual + slow_margin_ms) {
            vote.delay = std.math.lossyCast(u32, ms - usual);
            change = if (vote.delay >= long_delay_ms) 2 else 1;
        }
        vote.balance = std.math.clamp(before + change, -max_balance, max_balance);
        vote.at = now;
        return ms >= @max(min_stall_ms, histogram.hedgeDelay().?);
    }

    /// The milliseconds after which a request of this kind is unusually slow; null while its latency is unknown.
    pub fn hedgeDelay(self: *const Tracker, kind: Kind) ?i64 {
        return (self.histograms.getPtr(kind.hash()) orelse return null).hedgeDelay();
    }

    /// Credit the pool's hedge budget for a request's calls.
    pub fn earn(self: *Tracker, kind: Kind) !void {
        const budget = try self.budgetOf(kind.pool);
        budget.* = @min(max_budget, budget.* + hedge_percent * @as(i64, kind.calls));
    }

    /// Pay for hedging a request; false if the budget is spent. A batch may leave a debt.
    pub fn spend(self: *Tracker, kind: Kind) !bool {
        const budget = try self.budgetOf(kind.pool);
        if (budget.* < hedge_cost) return false;
        budget.* -= hedge_cost * @as(i64, kind.calls);
        return true;
    }

    /// Write a line `NODE CLASS: CLIENTS DELAY...` for each node and class with recent clients. CLIENTS is their
    /// number. Each client that finds the node slow adds a DELAY in ms.
    pub fn report(self: *const Tracker, out: *std.Io.Writer, now: i64) !void {
        var each = self.votes.iterator();
        while (each.next()) |subject| {
            var clients: usize = 0;
            for (subject.value_ptr) |vote| clients += @intFromBool(now - vote.at <= client_ttl_ms);
            if (clients == 0) continue;
            try out.print("{s}: {d}", .{ subject.key_ptr.*, clients });
            for (subject.value_ptr) |vote| {
                if (now - vote.at <= client_ttl_ms and vote.balance > 1) try out.print(" {d}", .{vote.delay});
            }
            try out.writeByte('\n');
        }
    }

    fn budgetOf(self: *Tracker, pool: []const u8) !*i64 {
        const key = std.hash.Wyhash.hash(0, pool);
        const entry = try self.budgets.getOrPutValue(self.allocator, key, max_budget);
        return entry.value_ptr;
    }

    fn votesOf(self: *Tracker, subject: []const u8) !*Votes {
        if (self.votes.getPtr(subject)) |votes| return votes;
        if (self.votes.count() >= max_entries) {
            var names = self.votes.keyIterator();
            while (names.next()) |name| self.allocator.free(name.*);
            self.votes.clearRetainingCapacity();
        }
        try self.votes.ensureUnusedCapacity(self.allocator, 1);
        const entry = self.votes.getOrPutAssumeCapacity(try self.allocator.dupe(u8, subject));
        entry.value_ptr.* = @splat(.{});
        return entry.value_ptr;
    }
};
