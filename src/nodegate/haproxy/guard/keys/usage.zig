//! Enforces API keys' quotas, and bills calls, which means adding them to their key's usage. Calls that fail because of
//! the gateway or an unavailable node are not billed.
//!
//! When a request arrives, `charge` reserves its calls in the key's quotas (holds.zig). It returns a *receipt*, the
//! string `charged:RESERVATION_ID|KEY|METHOD CALLS UNITS …`. The process that responds to the client, HAProxy or the
//! relay, passes the receipt to `settle`, which releases the reservation and bills the calls (counters.zig).

const std = @import("std");
const contract = @import("../contract.zig");
const counters = @import("counters.zig");
const decisions = @import("../decision.zig");
const holding = @import("holds.zig");
const table = @import("table.zig");
const find = @import("../validation/headers.zig").find;
const Amount = holding.Amount;

/// A request's number of calls and compute units per method, to be added to its API key's usage. For a batch, the guard
/// counts them during validation and writes them into its decision. HAProxy could not count them later, because it sees
/// only the start of a large body.
pub const Tally = struct {
    entries: [max_methods]Entry = undefined,
    length: usize = 0,

    const Entry = struct { method: []const u8, calls: i64, units: i64 };
    /// The most methods that one batch's usage is broken down into, which bounds the length of its access log line.
    /// Further methods are summed up as `other`.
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

    /// Write a batch's usage as the access log field `calls`, with `METHOD CALLS UNITS` for each method. Write nothing
    /// if all calls have the same method.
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

    /// Read a request's calls and compute units per method from the guard's decision. If the gateway is only repeating
    /// a request, the decision has `-` in place of that list. Nothing is read then, so that the API key is not charged
    /// twice.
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

    /// Parse the decimal number at the offset `at`, and advance the offset past the following space.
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

/// The API key's name and the called methods, parsed from the access log fields of the guard's decision in order to
/// count the key's usage.
const LogFields = struct {
    key: []const u8,
    method: []const u8,
    /// A batch's usage, as `METHOD CALLS UNITS` for each method; null if the request has only one method.
    calls: ?[]const u8 = null,

    /// Parse the API key's name and the called methods from the guard's decision, or return null for a request without
    /// an API key.
    fn of(decision: []const u8) ?LogFields {
        var rest = decisions.extract(decision, .call);
        const key = takeValue(&rest, "\"key\":\"") orelse return null;
        if (std.mem.eql(u8, key, "-")) return null;
        const method = takeValue(&rest, "\",\"method\":\"") orelse return null;
        _ = takeValue(&rest, "\",\"class\":\"");
        _ = takeValue(&rest, "\",\"lane\":\"");
        return .{ .key = key, .method = method, .calls = takeValue(&rest, Tally.label) };
    }

    /// Consume `label` and the string value after it from `rest`, up to the closing quote, and return the value. Return
    /// null if `rest` does not start with `label`.
    inline fn takeValue(rest: *[]const u8, comptime label: []const u8) ?[]const u8 {
        const text = rest.*;
        if (!std.mem.startsWith(u8, text, label)) return null;
        const end = find(text, label.len, '"') orelse return null;
        rest.* = text[end..];
        return text[label.len..end];
    }
};

/// The word that starts the result of a quota check if the API key's quota admits the request. Normally the id of the
/// quota reservation, the key's name and the calls follow. The word alone means that the request will not count as
/// usage.
pub const charged = "charged";

/// What is needed to add a request to its API key's usage after the response: the id of its quota reservation, the
/// key's name and the calls.
const Receipt = struct {
    ticket: holding.Ticket,
    key: []const u8,
    tally: []const u8,

    const prefix = charged ++ ":";
    /// The text form of a 64-bit reservation id: 16 letters from `a` to `p`, each for four bits.
    const Letters = @Vector(16, u8);
    const key_start = prefix.len + @sizeOf(Letters) + 1;

    /// Parse `charged:RESERVATION_ID|KEY_NAME|CALLS`, where the last part is optional. Return null for any other text.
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

/// An API key's daily and monthly quotas, and how much of each was used on other gateways or earlier days. Today's
/// usage on this gateway is added at each check.
const Quotas = struct {
    day: Amount,
    month: Amount,
    used_of_day: Amount = .{},
    used_of_month: Amount = .{},

    /// Return the quotas of the named API key on `day`, or null if the key is unknown or has no quota.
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

    /// Return `key-quota-month` or `key-quota-day` if the additional usage `more` would exceed that quota, or else
    /// null.
    ///
    /// - `total`: the key's usage today on this gateway.
    fn exceededBy(self: *const Quotas, more: Amount, total: *const counters.Record) ?[]const u8 {
        const wanted = plus(more, .{
            .calls = @bitCast(@atomicLoad(u64, &total.calls, .seq_cst)),
            .units = @bitCast(@atomicLoad(u64, &total.units, .seq_cst)),
        });
        if (exceeds(plus(wanted, self.used_of_month), self.month)) return "key-quota-month";
        if (exceeds(plus(wanted, self.used_of_day), self.day)) return "key-quota-day";
        return null;
    }

    /// Return `key-quota-month` or `key-quota-day` if that quota is used up, or null if every quota has something left.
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

/// A request's quota reservation expires after twice the request's timeout plus this many seconds. That allows for
/// queueing, and for a second attempt on another node.
const hold_margin_seconds = 30;
/// Seconds until a quota reservation that the relay has taken over expires. This is only a fallback: the relay releases
/// every reservation itself, unless it is killed.
const adopted_seconds = 3600;

/// The number of requests whose usage could not be recorded, and that are not yet reported in HAProxy's log.
pub var uncounted: std.atomic.Value(u64) = .init(0);

/// The lock that protects this process's open files of usage counters and quota reservations, and their directory.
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

/// Set the directory for the files of usage counters and quota reservations, closing any files in the previous one.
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

/// Check a request against its API key's quotas, and reserve its calls until the response. The result is one of:
///
/// - a string that lists the reserved calls, to pass to `settle` after the response;
/// - the name of the exceeded quota, such as `key-quota-day`;
/// - the word `charged` alone if the request may proceed without being counted, because the gateway is only repeating
///   it, or because usage cannot be recorded, as on a full disk;
/// - an empty string if there is nothing to charge, as without a key.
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
    // The calls are reserved before the quota is checked, so that two processes cannot both take its remainder.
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

/// Return the name of the API key's quota that a request exceeds, such as `key-quota-day`, or null. The request's
/// `amount` must already be reserved.
///
/// Another process may finish a call meanwhile: it adds the call to the usage counters, and then releases its
/// reservation. This function reads the reservations before the counters, so it finds that call in at least one of
/// them.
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

/// True if a call with this response counts towards its API key's usage. It does not if the gateway itself generated an
/// error, or if the HTTP status says that the node was unavailable or overloaded.
pub fn isServed(status: i64, is_own_error: bool) bool {
    return switch (status) {
        429, 502, 503, 504 => false,
        else => !is_own_error,
    };
}

/// Finish a request's billing: release its quota reservation and, if it was served, add its calls to the API key's
/// usage. `text` is the string that `charge` returned for the request. Any other text is ignored.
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

/// Take over a request's quota reservation, which this process must then end with `settle`. `text` is the string that
/// `charge` returned for the request. Return false if there is no such reservation.
pub fn adopt(text: []const u8) bool {
    const receipt = Receipt.parse(text) orelse return false;
    lock();
    defer unlock();
    const holds = sharedHolds() catch return false;
    return holds.adopt(receipt.ticket, table.clock() + adopted_seconds);
}

/// Mark a request in flight as free of charge, so that whichever process finishes it adds nothing to the API key's
/// usage. `text` is the string that `charge` returned for the request.
pub fn markVoid(text: []const u8) void {
    const receipt = Receipt.parse(text) orelse return;
    lock();
    defer unlock();
    const holds = sharedHolds() catch return;
    holds.markVoid(receipt.ticket);
}

/// Count one notification of a subscription that `method` has opened. Return false if the API key's quota is used up,
/// in which case the client must not get the notification.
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
