//! Tracks recent response times. Those per method determine when a request is hedged, and those per node and class of
//! methods reveal slow nodes. It also keeps the budget that limits hedges to a percentage of calls.
//!
//! Times are in ms. The caller serialises access.

const std = @import("std");

/// How many responses of a method must be measured before its latency counts as known.
const min_samples = 8;
/// The number of samples at which a latency histogram's counts are halved, so that it reflects the last few hundred
/// responses.
const max_samples = 256;
/// A request is hedged once it has taken this multiple of its method's 90th-percentile latency, but never before 25 ms.
const delay_factor = 2;
const min_delay_ms = 25;
/// The shortest response time, in ms, that switches hedging on. To save CPU, hedging is off until some response has
/// taken at least this long, and also long enough that it would have been hedged.
const min_stall_ms = 100;
/// A response counts as slow if it takes longer than this multiple of its method's usual latency, plus a fixed margin.
/// The usual latency is the 25th percentile, which reflects the fast nodes even when a slow one has most of the
/// traffic.
const slow_factor = 3;
const slow_margin_ms = 30;
/// The delay beyond the usual latency, in ms, from which one response counts as two slow ones. It normally takes two
/// slow responses before a node counts as slow for a client, but a client that has waited this long may make no second
/// call.
const long_delay_ms = 2000;
/// Milliseconds after a client's last measured response from a node during which that client still counts when the
/// gateway judges whether the node is slow.
const client_ttl_ms = 30_000;
/// The most entries in each of two tables: the latency histograms by method, and the clients' slow responses by node. A
/// full table is cleared.
const max_entries = 10_000;

/// The percentage of calls that may be hedged. It is enforced by a token bucket per pool: each call adds this many
/// tokens, and a hedged call takes 100.
const hedge_percent = 8;
const hedge_cost = 100;
const max_budget = 10 * hedge_cost;

/// The upper bounds of a latency histogram's buckets: 1 ms to 50 s, each a quarter more than the last.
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

    /// The response time, in ms, above which a response counts as slow; null while there are too few samples.
    fn slowLimit(self: *const Histogram) ?i64 {
        return slow_factor * (self.percentile(25) orelse return null) + slow_margin_ms;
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

/// For one node and class of methods, whether each client finds the node slow. Each client has one vote, so that one
/// client's expensive calls cannot make a node look slow. Clients are hashed into the 64 slots.
const Votes = [64]struct {
    /// The number of slow responses that the client has had from the node, minus the fast ones. It is clamped to ±3, so
    /// that it reflects recent responses. From 2 on, the client counts as finding the node slow.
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
        const histogram = try self.histogramOf(kind.hash());
        defer histogram.add(ms);
        const usual = histogram.percentile(25) orelse return false;
        const votes = try self.votesOf(subject);
        const vote = &votes[std.hash.Wyhash.hash(0, client) % votes.len];
        const before = if (now - vote.at > client_ttl_ms) 0 else vote.balance;
        var change: i8 = -1;
        if (ms > histogram.slowLimit().?) {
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

    /// Add tokens for a request's calls to the pool's token bucket, which limits hedges to a percentage of calls.
    pub fn earn(self: *Tracker, kind: Kind) !void {
        const budget = try self.budgetOf(kind.pool);
        budget.* = @min(max_budget, budget.* + hedge_percent * @as(i64, kind.calls));
    }

    /// Take the tokens for hedging a request from the pool's token bucket. Return false, which forbids the hedge, if
    /// there are too few for one call. A batch pays for all its calls, even if that makes the balance negative.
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

    fn histogramOf(self: *Tracker, key: u64) !*Histogram {
        if (self.histograms.count() >= max_entries) self.histograms.clearRetainingCapacity();
        return (try self.histograms.getOrPutValue(self.allocator, key, .{})).value_ptr;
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
