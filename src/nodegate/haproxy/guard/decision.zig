//! The decision string: writing it, and extracting its parts. The Python module of the same name documents the format.

const std = @import("std");
const policies = @import("policy.zig");
const find = @import("headers.zig").find;
const findLast = @import("headers.zig").findLast;
const eql = @import("json.zig").eql;

/// Sentinel block number: the call refers to a hash, which may be in any block.
pub const any_block = 999_999_999_999_998;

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

/// The parts that HAProxy's rules extract from a decision. Each name is a converter, `lua.nodegate_NAME`.
pub const Part = enum(usize) {
    concurrent = 1,
    budget_10s,
    budget_1m,
    cost,
    timeout,
    count,
    client_10s,
    client_1m,
    all_10s,
    all_1m,
    key,
    reason,
    id,
    call,
    client,
    api_key,
    method,
    class,
    lane,
    account,
    /// The remaining parts are empty unless they apply, because presence is HAProxy's cheapest condition. `plain`: the
    /// key, if the request needs no further rules but those for `cached` and `encoding`. `main`: it also uses the pool's
    /// default lane. `cached`: it is plain and cacheable. `divisible`: it is a batch of reads with cacheable calls.
    /// `repeatable`: it may be retried. `newest`: the newest block that it needs, if some nodes may lack it.
    plain,
    main,
    cached,
    divisible,
    repeatable,
    /// Like `plain`, for a request that needs only the rules for its API key.
    only_keyed,
    newest,
    /// The request is plain, not cacheable, and has no `encoding`.
    ready,
    /// The request may accept br or zstd, which the guard cannot inflate. Absent only if it is known not to.
    encoding,

    pub fn isNumber(self: Part) bool {
        return @backingInt(self) < @backingInt(Part.key);
    }
};

/// Offset and length of each number. The first three are the account's limits. The others, and POLICY/METHOD after
/// them, exist only for allowed requests.
const number_spans = [_][2]usize{ .{ 2, 10 }, .{ 12, 10 }, .{ 22, 10 }, .{ 52, 10 }, .{ 62, 7 }, .{ 69, 4 }, .{ 73, 10 }, .{ 83, 10 }, .{ 93, 10 }, .{ 103, 10 } };
const newest_offset = 36;
const key_offset = 114;

/// True for a batch with both cacheable and uncacheable calls.
pub fn isMixed(decision: []const u8) bool {
    return decision[33] == 'p';
}

/// True if the head cache may serve all calls of an allowed request, which means that none names another block than the latest.
pub fn isCacheable(decision: []const u8) bool {
    return decision[33] == 'h' or decision[33] == 'c' or decision[33] == 'b';
}

/// True for an allowed request that the persistent cache may serve.
pub fn isFinalized(decision: []const u8) bool {
    return decision.len > key_offset and decision[key_offset - 1] == '0';
}

/// The newest block that the request needs if some nodes may lack it, otherwise 0.
pub fn newestOf(decision: []const u8) u64 {
    if (decision.len <= key_offset or decision[0] != 'o') return 0;
    const digits = decision[newest_offset..][0..16];
    return if (eql(digits, "0000000000000000")) 0 else std.fmt.parseInt(u64, digits, 10) catch 0;
}

/// True for an allowed JSON-RPC request. Others have an empty second line.
pub fn hasCallId(decision: []const u8) bool {
    const end = find(decision, @min(key_offset, decision.len), '\n') orelse return false;
    return end + 1 < decision.len and decision[end + 1] != '\n';
}

pub fn extract(decision: []const u8, comptime part: Part) []const u8 {
    const allowed = decision.len > key_offset and decision[0] == 'o';
    const needs_relay = allowed and decision[1] == 's';
    const is_plain = allowed and !needs_relay and decision[1] != 'a';
    if (comptime part.isNumber()) {
        const start, const length = comptime number_spans[@backingInt(part) - 1];
        return if (allowed or (decision.len > 32 and start < 32)) decision[start..][0..length] else "";
    }
    switch (part) {
        .plain => if (!is_plain) return "",
        .main => return if (allowed and decision[1] == 'k') decision[0..2] else "",
        .cached => return if (is_plain and decision[33] != '0' and !isMixed(decision)) decision[33..34] else "",
        .divisible => return if (allowed and decision[32] == '1' and (decision[33] == 'b' or isMixed(decision))) decision[33..34] else "",
        .only_keyed => if (!allowed or decision[1] != 'a' or (decision[34] != 'k' and decision[34] != 'b')) return "",
        .ready => return if (is_plain and decision[34] == '0' and extract(decision, .cached).len == 0) decision[0..2] else "",
        .encoding => return if ((is_plain and decision[34] == '0') or (allowed and decision[34] == 'k')) "" else decision[0..@min(2, decision.len)],
        .repeatable => return if (allowed and decision[32] == '1') decision[32..33] else "",
        // The relay receives the request and chooses the lanes.
        .lane => if (needs_relay) return "-",
        .newest => return if (newestOf(decision) > 0) decision[newest_offset..][0..16] else "",
        else => {},
    }
    if (part == .account) return decision[if (findLast(decision, '\n')) |end| end + 1 else decision.len..];
    var end = find(decision, if (allowed) key_offset else 0, '\n') orelse decision.len;
    if (part == .key or part == .plain or part == .only_keyed) return if (allowed) decision[key_offset..end] else "-";
    if (part == .reason) {
        var fields = std.mem.splitScalar(u8, decision[0..end], '|');
        for (0..5) |_| _ = fields.next();
        return fields.rest();
    }
    // A single line is not a decision; it holds only the log fields.
    if (end == decision.len) return if (part == .call) decision else "";
    const lines: usize = switch (part) {
        .id => 1,
        .client => 3,
        else => 2,
    };
    var line: []const u8 = "";
    for (0..lines) |_| {
        const start = @min(end + 1, decision.len);
        end = find(decision, start, '\n') orelse decision.len;
        line = decision[start..end];
    }
    if (part == .id) return if (line.len == 0) "null" else line;
    if (part == .call or part == .client) return line;
    var start: usize = 0;
    for (labels[0 .. 1 + @backingInt(part) - @backingInt(Part.api_key)]) |label| {
        start = (find(line, start, '"') orelse return "-") + label.len;
    }
    return line[start .. find(line, start, '"') orelse return "-"];
}

/// The prefix of each log field's value, starting at the previous value's closing quote.
const labels = [_][]const u8{ "\"key\":\"", "\",\"method\":\"", "\",\"class\":\"", "\",\"lane\":\"" };

/// A numeric part, or null if the decision lacks it.
pub fn numberPart(decision: []const u8, comptime part: Part) ?i64 {
    const digits = extract(decision, part);
    const length = comptime number_spans[@backingInt(part) - 1][1];
    if (digits.len != length) return null;
    // The guard wrote these digits. Eight at a time: adjacent digits, pairs and fours are combined in one register.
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

/// The account's limits and the request's cost.
pub const Limits = struct {
    max: [3]i64,
    cost: i64,

    pub fn of(decision: []const u8) Limits {
        var limits: Limits = .{ .max = undefined, .cost = @max(1, numberPart(decision, .cost) orelse 0) };
        inline for (&limits.max, [_]Part{ .concurrent, .budget_10s, .budget_1m }) |*max, part| max.* = numberPart(decision, part) orelse 0;
        return limits;
    }

    /// The rule that refuses the request, given the account's usage. The concurrency in `used[0]` includes this request.
    pub fn exceeded(self: Limits, used: [3]i64) ?[]const u8 {
        if (used[0] > self.max[0]) return "concurrent";
        if (used[1] + self.cost > self.max[1]) return "budget-10s";
        return if (used[2] + self.cost > self.max[2]) "budget-1m" else null;
    }
};

/// Fair queuing: the ms by which a request is deprioritised, given its account's units in the last 10 s (null if not
/// counted). The delay is logarithmic so that a busy client's later requests do not overtake its earlier ones.
pub fn queueDelay(units: ?i64) i64 {
    const used: u64 = @intCast(@max(0, units orelse trusted_units));
    return 2000 * @as(i64, 64 - @clz(used));
}

/// Assumed units per 10 s of trusted clients, which are not counted: more than a wallet, less than an indexer.
const trusted_units = 1000;
