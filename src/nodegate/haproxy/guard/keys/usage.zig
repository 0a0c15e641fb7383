//! Billing and quotas of API keys. A call is billed only if it is served, which `isServed` defines.
//!
//! `charge` admits a request: it holds its calls against the key's quotas (holds.zig), and returns a receipt,
//! `charged:TICKET|KEY|METHOD CALLS UNITS …`. Whoever passes the response to the client, HAProxy or the relay, calls
//! `settle` with it, which ends the hold and adds served calls to the day's counters (counters.zig).

const std = @import("std");
const contract = @import("../contract.zig");
const counters = @import("counters.zig");
const decisions = @import("../decision.zig");
const holding = @import("holds.zig");
const table = @import("table.zig");
const find = @import("../validation/headers.zig").find;
const Amount = holding.Amount;

/// The calls of a batch by method. They travel in the decision, because HAProxy sees only the start of a large body.
pub const Tally = struct {
    entries: [max_methods]Entry = undefined,
    length: usize = 0,

    const Entry = struct { method: []const u8, calls: i64, units: i64 };
    /// Bounds the access log's line. Further methods count as `other`.
    const max_methods = 24;

    pub fn add(self: *Tally, method: []const u8, units: i64) void {
        const entry = self.entryFor(method);
        entry.calls += 1;
        entry.units += units;
    }

    fn entryFor(self: *Tally, method: []const u8) *Entry {
        for (self.entries[0..self.length]) |*each| {
            if (std.mem.eql(u8, each.method, method)) return each;
        }
        if (self.length < max_methods) {
            const name = if (self.length + 1 < max_methods) method else "other";
            self.entries[self.length] = .{ .method = name, .calls = 0, .units = 0 };
            self.length += 1;
        }
        return &self.entries[self.length - 1];
    }

    /// Write the log field `calls`, `METHOD CALLS UNITS …`, if there are several methods.
    pub fn write(self: *const Tally, out: *decisions.Output) void {
        if (self.length < 2) return;
        out.put(label);
        self.writeEntries(out);
    }

    fn writeEntries(self: *const Tally, out: *decisions.Output) void {
        for (self.entries[0..self.length], 0..) |entry, index| {
            if (index > 0) out.put(" ");
            out.put(entry.method);
            out.put(" ");
            out.number(entry.calls);
            out.put(" ");
            out.number(entry.units);
        }
    }

    const label = "\",\"calls\":\"";

    /// The calls of an allowed request; none for a repeat, whose field `calls` is `-`.
    fn read(self: *Tally, decision: []const u8, fields: *const LogFields) !void {
        if (fields.calls) |text| return self.parse(text);
        self.entries[0] = .{
            .method = fields.method,
            .calls = decisions.numberPart(decision, .batch_size) orelse 1,
            .units = decisions.numberPart(decision, .cost) orelse 0,
        };
        self.length = 1;
    }

    fn parse(self: *Tally, text: []const u8) !void {
        var at: usize = 0;
        while (self.length < max_methods) : (self.length += 1) {
            const end = find(text, @min(at, text.len), ' ') orelse return;
            const entry = &self.entries[self.length];
            entry.method = text[at..end];
            at = end + 1;
            entry.calls = try readNumber(text, &at);
            entry.units = try readNumber(text, &at);
        }
    }

    /// The number at `at`, which moves past the following space.
    fn readNumber(text: []const u8, at: *usize) !i64 {
        var number: i64 = 0;
        while (at.* < text.len and text[at.*] != ' ') : (at.* += 1) {
            if (!std.ascii.isDigit(text[at.*]) or number > std.math.maxInt(u40)) return error.Invalid;
            number = 10 * number + (text[at.*] - '0');
        }
        at.* += 1;
        return number;
    }

    fn sum(self: *const Tally) Amount {
        var amount: Amount = .{};
        for (self.entries[0..self.length]) |entry| {
            amount.calls += entry.calls;
            amount.units += entry.units;
        }
        return amount;
    }
};

/// What billing needs of a decision's log fields. `calls` follows `lane`, if it is there.
const LogFields = struct {
    key: []const u8,
    method: []const u8,
    calls: ?[]const u8 = null,

    /// Null for a request without a key.
    fn of(decision: []const u8) ?LogFields {
        var rest = decisions.extract(decision, .call);
        const key = takeValue(&rest, "\"key\":\"") orelse return null;
        if (std.mem.eql(u8, key, "-")) return null;
        const method = takeValue(&rest, "\",\"method\":\"") orelse return null;
        _ = takeValue(&rest, "\",\"class\":\"");
        _ = takeValue(&rest, "\",\"lane\":\"");
        return .{ .key = key, .method = method, .calls = takeValue(&rest, Tally.label) };
    }

    /// The string after `label`, if `rest` starts with that. `rest` then starts at its closing quote.
    inline fn takeValue(rest: *[]const u8, comptime label: []const u8) ?[]const u8 {
        const text = rest.*;
        if (!std.mem.startsWith(u8, text, label)) return null;
        const end = find(text, label.len, '"') orelse return null;
        rest.* = text[end..];
        return text[label.len..end];
    }
};

/// The result for a request that needs no receipt, and the start of every receipt.
pub const charged = "charged";

const Receipt = struct {
    ticket: holding.Ticket,
    key: []const u8,
    tally: []const u8,

    const prefix = charged ++ ":";
    /// The ticket is written as letters, one for four bits.
    const Letters = @Vector(16, u8);
    const key_start = prefix.len + @sizeOf(Letters) + 1;

    /// The tally may be missing.
    fn parse(text: []const u8) ?Receipt {
        if (text.len <= key_start or !std.mem.startsWith(u8, text, prefix)) return null;
        const letters: Letters = text[prefix.len..][0..16].*;
        const halves: @Vector(2, u64) = @bitCast((letters -% @as(Letters, @splat('a'))) & @as(Letters, @splat(15)));
        const key_end = find(text, key_start, '|') orelse text.len;
        return .{
            .ticket = halves[0] | halves[1] << 4,
            .key = text[key_start..key_end],
            .tally = text[@min(key_end + 1, text.len)..],
        };
    }

    fn write(out: *decisions.Output, ticket: holding.Ticket, key: []const u8, tally: *const Tally) void {
        const nibbles: Letters = @bitCast(@Vector(2, u64){ ticket, ticket >> 4 });
        const letters: [16]u8 = (nibbles & @as(Letters, @splat(15))) + @as(Letters, @splat('a'));
        out.put(prefix ++ letters ++ "|");
        out.put(key);
        out.put("|");
        tally.writeEntries(out);
    }
};

/// A key's quotas, and what is used of them outside this gateway's counters for today.
const Quotas = struct {
    day: Amount,
    month: Amount,
    used_of_day: Amount = .{},
    used_of_month: Amount = .{},

    /// Null if the key has none.
    fn of(name: []const u8, day: i64) ?Quotas {
        const keys = table.current() orelse return null;
        const key = keys.by_name.get(name) orelse return null;
        if (key.calls_per_day | key.calls_per_month | key.units_per_day | key.units_per_month == 0) return null;
        var quotas: Quotas = .{
            .day = .{ .calls = key.calls_per_day, .units = key.units_per_day },
            .month = .{ .calls = key.calls_per_month, .units = key.units_per_month },
        };
        if (day == keys.day) quotas.used_of_day = .{ .calls = key.other_calls_of_day, .units = key.other_units_of_day };
        if (day < keys.next_month) {
            quotas.used_of_month = .{ .calls = key.other_calls_of_month, .units = key.other_units_of_month };
        }
        return quotas;
    }

    /// The rule of the quota that `more` would exceed on top of today's `total`.
    fn exceededBy(self: *const Quotas, more: Amount, total: *const counters.Record) ?[]const u8 {
        const wanted = plus(more, .{
            .calls = @bitCast(@atomicLoad(u64, &total.calls, .seq_cst)),
            .units = @bitCast(@atomicLoad(u64, &total.units, .seq_cst)),
        });
        if (exceeds(plus(wanted, self.used_of_month), self.month)) return "key-quota-month";
        if (exceeds(plus(wanted, self.used_of_day), self.day)) return "key-quota-day";
        return null;
    }

    /// The rule of a quota of which nothing is left.
    fn exhausted(self: *const Quotas, total: *const counters.Record) ?[]const u8 {
        return self.exceededBy(.{ .calls = 1, .units = 1 }, total);
    }

    fn exceeds(amount: Amount, quota: Amount) bool {
        return (quota.calls > 0 and amount.calls > quota.calls) or (quota.units > 0 and amount.units > quota.units);
    }

    fn plus(a: Amount, b: Amount) Amount {
        return .{ .calls = a.calls +| b.calls, .units = a.units +| b.units };
    }
};

/// Seconds that a hold lasts beyond twice its request's timeout, which covers the queue and a hedged request.
const hold_margin_seconds = 30;
/// Seconds that the relay may keep a hold. It ends every hold itself, unless it is killed.
const adopted_seconds = 3600;

/// Requests that could not be counted, and are not yet reported in HAProxy's log.
pub var uncounted: std.atomic.Value(u64) = .init(0);

/// Protects the variables below.
var mutex: std.c.pthread_mutex_t = .{};
threadlocal var locked = false;
var directory: []const u8 = "";
var open_day: ?counters.Day = null;
var open_holds: ?holding.Holds = null;

fn lock() void {
    _ = std.c.pthread_mutex_lock(&mutex);
    locked = true;
}

pub fn unlock() void {
    if (!locked) return;
    locked = false;
    _ = std.c.pthread_mutex_unlock(&mutex);
}

/// Keep the files in this directory.
pub fn countIn(path: []const u8) void {
    lock();
    defer unlock();
    if (std.mem.eql(u8, path, directory)) return;
    std.heap.c_allocator.free(directory);
    directory = std.heap.c_allocator.dupe(u8, path) catch "";
    closeDay();
    if (open_holds) |*old| old.deinit();
    open_holds = null;
}

fn closeDay() void {
    if (open_day) |*old| old.deinit();
    open_day = null;
}

fn dayOf(now: i64) i64 {
    return @divFloor(now, std.time.s_per_day);
}

fn countersAt(now: i64) !*counters.Day {
    if (directory.len == 0) return error.Storage;
    if (open_day == null or open_day.?.number != dayOf(now)) {
        closeDay();
        open_day = try .init(directory, dayOf(now));
    }
    return &open_day.?;
}

fn sharedHolds() !*holding.Holds {
    if (directory.len == 0) return error.Storage;
    if (open_holds == null) open_holds = try .init(directory);
    return &open_holds.?;
}

pub const max_receipt_bytes = 4096;
threadlocal var receipt_buffer: [max_receipt_bytes]u8 = undefined;

/// Admit a request within its key's quotas. Returns a receipt or `charged`, or the rule that refuses it, or nothing if
/// there is nothing to charge. A request that cannot be counted, as on a full disk, is served.
pub fn charge(decision: []const u8) []const u8 {
    const is_upgrade = std.mem.startsWith(u8, decision, comptime &contract.Outcome.upgrade.letters());
    if (!decisions.isAllowed(decision) and !is_upgrade) return "";
    const fields = LogFields.of(decision) orelse return "";
    lock();
    defer unlock();
    if (is_upgrade) return (exhaustedQuota(fields.key, table.clock()) catch null) orelse "";
    return hold(decision, &fields) catch {
        _ = uncounted.fetchAdd(1, .monotonic);
        return charged;
    };
}

fn hold(decision: []const u8, fields: *const LogFields) ![]const u8 {
    var tally: Tally = .{};
    try tally.read(decision, fields);
    if (tally.length == 0) return charged;
    const amount = tally.sum();
    const now = table.clock();
    const timeout = @divFloor(decisions.numberPart(decision, .timeout) orelse 0, std.time.ms_per_s);
    const holds = try sharedHolds();
    const key_hash = holding.hashOf(fields.key);
    // Holding comes before checking, so that two processes cannot both take the rest of a quota.
    const ticket = try holds.take(key_hash, amount, now, now + 2 * timeout + hold_margin_seconds);
    errdefer holds.release(ticket);
    if (try refusal(holds, fields.key, key_hash, amount, now)) |rule| {
        holds.release(ticket);
        return rule;
    }
    var out: decisions.Output = .{ .buffer = &receipt_buffer };
    Receipt.write(&out, ticket, fields.key, &tally);
    return receipt_buffer[0..out.used];
}

/// The rule that refuses `amount`, which is among the key's holds. These are read before the counters, because `settle`
/// changes them in the opposite order.
fn refusal(holds: *holding.Holds, key: []const u8, key_hash: u64, amount: Amount, now: i64) !?[]const u8 {
    const quotas = Quotas.of(key, dayOf(now)) orelse return null;
    const total = (try (try countersAt(now)).accountOf(key)).total.?;
    if (quotas.exceededBy(holds.estimate(key_hash), total) == null) return null;
    if (Quotas.exceeds(amount, quotas.day) or Quotas.exceeds(amount, quotas.month)) return "key-quota-size";
    return quotas.exceededBy(amount, total) orelse quotas.exceededBy(holds.exact(key_hash, now), total);
}

fn exhaustedQuota(key: []const u8, now: i64) !?[]const u8 {
    const quotas = Quotas.of(key, dayOf(now)) orelse return null;
    return quotas.exhausted((try (try countersAt(now)).accountOf(key)).total.?);
}

/// The one rule for billing: a call is served if its client gets a response that is not an error of the gateway's own,
/// and whose status does not say that the node was unavailable or overloaded.
pub fn isServed(status: i64, is_own_error: bool) bool {
    return switch (status) {
        429, 502, 503, 504 => false,
        else => !is_own_error,
    };
}

/// End a receipt's hold, and bill its calls if they were served. Any other text is ignored.
pub fn settle(text: []const u8, pool: []const u8, is_served: bool) void {
    const receipt = Receipt.parse(text) orelse return;
    lock();
    defer unlock();
    const holds = sharedHolds() catch return;
    defer holds.release(receipt.ticket);
    if (!is_served or holds.isVoid(receipt.ticket)) return;
    bill(receipt, pool) catch {
        _ = uncounted.fetchAdd(1, .monotonic);
    };
}

fn bill(receipt: Receipt, pool: []const u8) !void {
    var tally: Tally = .{};
    try tally.parse(receipt.tally);
    const day = try countersAt(table.clock());
    const account = try day.accountOf(receipt.key);
    for (tally.entries[0..tally.length]) |entry| {
        (try day.recordOf(account, pool, entry.method)).add(entry.calls, entry.units);
        account.total.?.add(entry.calls, entry.units);
    }
}

/// Make this process responsible for settling a receipt. False if it is not that of a request in flight.
pub fn adopt(text: []const u8) bool {
    const receipt = Receipt.parse(text) orelse return false;
    lock();
    defer unlock();
    const holds = sharedHolds() catch return false;
    return holds.adopt(receipt.ticket, table.clock() + adopted_seconds);
}

/// Keep a receipt that another process will settle from being billed.
pub fn markVoid(text: []const u8) void {
    const receipt = Receipt.parse(text) orelse return;
    lock();
    defer unlock();
    const holds = sharedHolds() catch return;
    holds.markVoid(receipt.ticket);
}

/// Count a notification for a subscription that `method` has opened. False if the key is exhausted and must not get it.
pub fn countNotification(key: []const u8, pool: []const u8, method: []const u8) bool {
    lock();
    defer unlock();
    const now = table.clock();
    if ((exhaustedQuota(key, now) catch null) != null) return false;
    var name: [counters.max_name_bytes]u8 = undefined;
    var out: decisions.Output = .{ .buffer = &name };
    out.put(&.{counters.notifications_mark});
    out.put(method);
    const day = countersAt(now) catch return true;
    const account = day.accountOf(key) catch return true;
    const record = day.recordOf(account, pool, name[0..out.used]) catch return true;
    record.add(0, 1);
    return true;
}
