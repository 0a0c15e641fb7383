//! The guard's decision on a request: a string from which HAProxy's rules read whether the request is allowed, what it
//! costs and where it goes. This file writes it and extracts its parts. `contract/decision.py` documents the format.

const std = @import("std");
const contract = @import("contract.zig");
const policies = @import("validation/policy.zig");
const find = @import("validation/headers.zig").find;
const findLast = @import("validation/headers.zig").findLast;
const eql = @import("validation/json.zig").eql;
const fields = contract.fields;

pub const any_block = contract.any_block;

/// A boolean field of the guard's decision on a request, written as the character `0` or `1`.
pub const Flag = enum(u8) {
    no = '0',
    yes = '1',

    pub inline fn of(is_set: bool) Flag {
        return if (is_set) .yes else .no;
    }
};

/// How strongly a request needs a trusted node, from the weakest need to the strongest. It mirrors `TrustNeed` in
/// contract/decision.py.
pub const TrustNeed = enum {
    none,
    preferred,
    only,

    /// The JSON fragment that introduces the access log field `trust`, which the guard writes into its decision on a
    /// request.
    pub const label = "\",\"trust\":\"";

    pub inline fn max(self: TrustNeed, other: TrustNeed) TrustNeed {
        return if (@backingInt(other) > @backingInt(self)) other else self;
    }
};

/// Writes text to a fixed buffer, and drops what does not fit.
pub const Output = struct {
    buffer: []u8,
    used: usize = 0,

    /// Append `text`, truncated if the buffer is full. Inlined, so that constants are copied without a call.
    pub inline fn put(self: *Output, text: []const u8) void {
        const free = self.buffer[self.used..];
        if (text.len > free.len) return self.fill(text);
        @memcpy(free[0..text.len], text);
        self.used += text.len;
    }

    noinline fn fill(self: *Output, text: []const u8) void {
        @memcpy(self.buffer[self.used..], text[0 .. self.buffer.len - self.used]);
        self.used = self.buffer.len;
    }

    pub inline fn fixed(self: *Output, comptime width: usize, value: i64) void {
        self.put(&policies.fixed(width, value));
    }

    pub fn number(self: *Output, value: i64) void {
        var digits: [20]u8 = undefined;
        var at = digits.len;
        var rest = @abs(value);
        while (true) {
            at -= 1;
            digits[at] = '0' + @as(u8, @intCast(rest % 10));
            rest /= 10;
            if (rest == 0) break;
        }
        if (value < 0) self.put("-");
        self.put(digits[at..]);
    }
};

pub const Part = contract.Part;

/// True if this field of the guard's decision on a request is a fixed-width number, such as the request's cost.
pub fn isNumber(part: Part) bool {
    return @backingInt(part) < @backingInt(Part.key);
}

const key_offset = fields.key.start;
/// The byte offset in a decision string just after the client's concurrency and rate limits. From here on, the format
/// differs between allowed and refused requests.
const limits_end = fields.idempotent.start;

inline fn span(decision: []const u8, comptime field: contract.Span) *const [field.length]u8 {
    return decision[field.start..][0..field.length];
}

inline fn isCachedFor(decision: []const u8, comptime value: contract.CachedFor) bool {
    return decision[fields.cached_for.start] == @backingInt(value);
}

inline fn needsRules(decision: []const u8, comptime value: contract.Rules) bool {
    return decision[fields.rules.start] == @backingInt(value);
}

/// True if the decision on an allowed request starts with this outcome's two-letter code, such as `ok`. Only the second
/// letter is compared, because the codes of allowed requests all begin with `o`.
inline fn hasOutcome(decision: []const u8, comptime outcome: contract.Outcome) bool {
    return decision[1] == comptime outcome.letters()[1];
}

pub inline fn isAllowed(decision: []const u8) bool {
    return decision.len > key_offset and decision[0] == comptime contract.Outcome.allowed.letters()[0];
}

pub fn isRefused(decision: []const u8) bool {
    return std.mem.startsWith(u8, decision, &comptime contract.Outcome.refused.letters());
}

pub fn isRefusedBy(decision: []const u8, comptime rule: []const u8) bool {
    return std.mem.startsWith(u8, decision[@min(limits_end, decision.len)..], "|" ++ rule ++ "|");
}

/// True if the request is allowed, and the decision routes it to the relay instead of directly to a node.
pub fn isForRelay(decision: []const u8) bool {
    return isAllowed(decision) and hasOutcome(decision, .fan_out);
}

/// True for an allowed request that needs neither the relay nor HAProxy's optional rules, such as those for API keys
/// and per-method rate limits. Callers use this as a cheap proof that the request has no API key.
pub inline fn isPlain(decision: []const u8) bool {
    return isAllowed(decision) and !hasOutcome(decision, .fan_out) and !hasOutcome(decision, .extra_rules);
}

/// True for a batch in which the head cache may serve some calls, but not all.
pub fn isMixed(decision: []const u8) bool {
    return isCachedFor(decision, .some);
}

/// True if every call of an allowed request is eligible for the head cache.
pub fn isCacheable(decision: []const u8) bool {
    return isCachedFor(decision, .head) or isCachedFor(decision, .chain) or isCachedFor(decision, .calls);
}

/// True for a request that the persistent cache may serve.
pub fn isFinalized(decision: []const u8) bool {
    return eql(extract(decision, .route), @tagName(contract.Route.finalized));
}

/// Return the height of the newest block that the request asks for, if some of the pool's nodes may still lack that
/// block. Otherwise return 0. Some values are markers instead of heights: see `NEWEST_BLOCK` in contract/decision.py.
pub fn newestOf(decision: []const u8) u64 {
    if (!isAllowed(decision)) return 0;
    const digits: []const u8 = span(decision, fields.newest_block);
    return if (eql(digits, "0000000000000000")) 0 else std.fmt.parseInt(u64, digits, 10) catch 0;
}

/// Return the text of a decision before and after the number in its access log field `"cost":N`, so that the caller can
/// insert another cost.
pub inline fn aroundLoggedCost(decision: []const u8) ?struct { []const u8, []const u8 } {
    const call = extract(decision, .call);
    const end = @intFromPtr(call.ptr) - @intFromPtr(decision.ptr) + call.len;
    const colon = std.mem.lastIndexOfScalar(u8, decision[0..end], ':') orelse return null;
    return .{ decision[0 .. colon + 1], decision[end..] };
}

/// True if an allowed request is JSON-RPC, as opposed to REST for example. Only then does the guard's decision carry a
/// call id.
pub fn hasCallId(decision: []const u8) bool {
    const end = find(decision, @min(key_offset, decision.len), '\n') orelse return false;
    return end + 1 < decision.len and decision[end + 1] != '\n';
}

/// Return one field of the guard's decision on a request, such as its cost or lane. `Part` in contract/decision.py
/// describes the fields.
pub fn extract(decision: []const u8, comptime part: Part) []const u8 {
    const allowed = isAllowed(decision);
    const needs_relay = allowed and hasOutcome(decision, .fan_out);
    const is_plain = isPlain(decision);
    if (comptime isNumber(part)) {
        const field = @field(fields, @tagName(part));
        return if (allowed or (decision.len > limits_end and field.start < limits_end)) span(decision, field) else "";
    }
    const is_idempotent = allowed and decision[fields.idempotent.start] == @backingInt(Flag.yes);
    switch (part) {
        .plain => if (!is_plain) return "",
        .main => return if (allowed and hasOutcome(decision, .allowed)) decision[0..2] else "",
        .cached => {
            const is_cached = is_plain and !isCachedFor(decision, .nothing) and !isMixed(decision);
            return if (is_cached) span(decision, fields.cached_for) else "";
        },
        .splittable => {
            const has_cacheable_calls = is_idempotent and (isCachedFor(decision, .calls) or isMixed(decision));
            return if (has_cacheable_calls) span(decision, fields.cached_for) else "";
        },
        .only_keyed => {
            if (!allowed or !hasOutcome(decision, .extra_rules)) return "";
            if (!needsRules(decision, .key) and !needsRules(decision, .key_and_encoding)) return "";
        },
        .ready => {
            const is_ready = is_plain and needsRules(decision, .by_outcome) and extract(decision, .cached).len == 0;
            return if (is_ready) decision[0..2] else "";
        },
        .encoding => {
            const is_known = (is_plain and needsRules(decision, .by_outcome)) or
                (allowed and needsRules(decision, .key));
            return if (is_known) "" else decision[0..@min(2, decision.len)];
        },
        .idempotent => return if (is_idempotent) span(decision, fields.idempotent) else "",
        // A request for the relay has no lane yet, because the relay chooses the lanes for its calls.
        .lane => if (needs_relay) return "-",
        .newest => return if (newestOf(decision) > 0) span(decision, fields.newest_block) else "",
        else => {},
    }
    if (part == .account) return decision[if (findLast(decision, '\n')) |end| end + 1 else decision.len..];
    var end = find(decision, if (allowed) key_offset else 0, '\n') orelse decision.len;
    if (part == .key or part == .plain or part == .only_keyed) return if (allowed) decision[key_offset..end] else "-";
    if (part == .reason) {
        var refusal = std.mem.splitScalar(u8, decision[0..end], '|');
        for (0..fields_before_reason) |_| _ = refusal.next();
        return refusal.rest();
    }
    // The guard's decision normally has several lines, one of which holds the access log fields. Input without a
    // newline is taken to be that line alone, so fields from the other lines are empty.
    if (end == decision.len) return if (part == .call) decision else "";
    const lines: usize = switch (part) {
        .id => 1,
        .client => 3,
        .route => 4,
        else => 2,
    };
    var line: []const u8 = "";
    for (0..lines) |_| {
        const start = @min(end + 1, decision.len);
        end = find(decision, start, '\n') orelse decision.len;
        line = decision[start..end];
    }
    if (part == .id) return if (line.len == 0) "null" else line;
    if (part == .call or part == .client or part == .route) return line;
    if (part == .trust) {
        const label_start = std.mem.indexOf(u8, line, TrustNeed.label) orelse return "";
        return std.mem.sliceTo(line[label_start + TrustNeed.label.len ..], '"');
    }
    var start: usize = 0;
    for (labels[0 .. 1 + @backingInt(part) - @backingInt(Part.api_key)]) |label| {
        start = (find(line, start, '"') orelse return "-") + label.len;
    }
    return line[start .. find(line, start, '"') orelse return "-"];
}

/// The number of `|`-separated fields that precede the error message in the guard's decision to refuse a request. They
/// include the violated rule, the HTTP status, the method and the error code.
const fields_before_reason = 5;

/// The JSON text before the values of the first four access log fields in a decision, in order.
const labels = [_][]const u8{ "\"key\":\"", "\",\"method\":\"", "\",\"class\":\"", "\",\"lane\":\"" };

/// Parse a numeric field of the guard's decision on a request, such as its cost. Return null if the field is absent.
pub fn numberPart(decision: []const u8, comptime part: Part) ?i64 {
    const digits = extract(decision, part);
    const length = @field(fields, @tagName(part)).length;
    if (digits.len != length) return null;
    // The digits need no validation, because the guard wrote them. The last eight are parsed at once in one register
    // (SWAR), by combining adjacent digits, then pairs, then fours.
    const leading = length % 8;
    var number: u64 = 0;
    inline for (digits[0..leading]) |digit| number = number *% 10 +% (digit & 15);
    if (length < 8) return @bitCast(number);
    var eight = std.mem.readInt(u64, digits[leading..][0..8], .little) & 0x0F0F0F0F0F0F0F0F;
    eight = (eight *% 10 +% (eight >> 8)) & 0x00FF00FF00FF00FF;
    eight = (eight *% 100 +% (eight >> 16)) & 0x0000FFFF0000FFFF;
    eight = (eight *% 10_000 +% (eight >> 32)) & 0xFFFFFFFF;
    return @bitCast(number *% 100_000_000 +% eight);
}

/// The number that the guard gives HAProxy as a client's rate or concurrency limit to mean "unlimited".
pub const unlimited = 9_999_999_999;

/// A client's current usage: its requests in flight, including this one, and its compute units in each time window.
pub const Usage = struct { concurrent: i64 = 0, units_10s: i64 = 0, units_1m: i64 = 0 };

/// A client's concurrency and rate limits, and the request's cost in compute units, as a decision states them.
pub const Limits = struct {
    concurrent: i64,
    per_10s: i64,
    per_1m: i64,
    cost: i64,

    pub inline fn of(decision: []const u8) Limits {
        return .{
            .concurrent = numberPart(decision, .concurrent) orelse 0,
            .per_10s = numberPart(decision, .budget_10s) orelse 0,
            .per_1m = numberPart(decision, .budget_1m) orelse 0,
            .cost = @max(1, numberPart(decision, .cost) orelse 0),
        };
    }

    /// Return the name of the limit that the request would exceed at this usage, or null if it fits.
    pub inline fn exceeded(self: Limits, used: Usage) ?[]const u8 {
        if (used.concurrent > self.concurrent) return "concurrent";
        if (used.units_10s +| self.cost > self.per_10s) return "budget-10s";
        if (used.units_1m +| self.cost > self.per_1m) return "budget-1m";
        return null;
    }
};

/// Return the ms that HAProxy adds to a request's arrival time when it orders its queue, so that light clients go
/// before heavy ones. The delay rises by 2 s whenever the client's usage doubles. With such coarse steps, one client's
/// requests mostly get the same delay, and so stay in order.
///
/// - `units`: the compute units that the client has spent in the last 10 s; null for a client exempt from limits.
pub fn queueDelay(units: ?i64) i64 {
    const used: u64 = @intCast(@max(0, units orelse trusted_units));
    return 2000 * @as(i64, 64 - @clz(used));
}

/// The compute units per 10 s that fair queuing assumes for exempt clients, whose usage is not counted. It is more than
/// a wallet uses, and less than an indexer.
const trusted_units = 1000;
