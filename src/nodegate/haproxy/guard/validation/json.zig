//! Strict JSON parser: refuses any input that two nodes could parse differently. It does not copy values: strings are
//! slices of the body, and all values are stored in document order in one array whose length the policy limits.

const std = @import("std");
const assert = @import("../assertions.zig").assert;
const is_fuzzing = @import("../assertions.zig").is_fuzzing;
const verify = @import("../assertions.zig").verify;

pub const Error = error{Refused};
pub const max_integer: i64 = 1 << 53;
pub const max_path_bytes = 2048;
const max_number_bytes = 32;
const max_exponent_digits = 2;
/// The length in characters of -2**53, the lowest integer that all nodes parse exactly. Any integer of this length fits
/// into an i64.
const max_integer_bytes = 17;

/// The bits of a UTF-16 code unit that identify it as a high or a low surrogate. Surrogates are valid only as a pair: a
/// high one, then a low one.
const surrogate_mask = 0xFC00;
const high_surrogate = 0xD800;
const low_surrogate = 0xDC00;

/// The reason for refusing a request: the name of the violated firewall rule, and the detail to insert into its error
/// message.
pub const Reason = struct {
    rule: []const u8 = "policy",
    detail: Detail = .none,

    pub const Detail = union(enum) { none, number: u64, text: []const u8, argument: [2][]const u8 };

    pub fn refuse(self: *Reason, rule: []const u8, detail: Detail) Error {
        self.* = .{ .rule = rule, .detail = detail };
        return error.Refused;
    }
};

pub const Kind = enum(u8) { null, true, false, integer, inexact, large, string, escaped, array, object };

/// One parsed JSON value. A container's items follow it directly in the array of values.
pub const Value = struct {
    kind: Kind,
    count: u32 = 0,
    /// The index, in the flat array of parsed JSON values, that follows this value and all its descendants: its next
    /// sibling, if it has one.
    next: u32 = 0,
    number: i64 = 0,
    /// The value's source text. A string without escapes has its quotes removed.
    text: []const u8 = "",
    /// The field name, if the value is in an object.
    name: []const u8 = "",

    pub inline fn is(self: *const Value, text: anytype) bool {
        return self.kind == .string and eql(self.text, text);
    }
};

/// Like `std.mem.eql`, but faster: it avoids a function call if the lengths differ or `b` is a string literal.
pub inline fn eql(a: []const u8, b: anytype) bool {
    if (a.len != b.len) return false;
    if (@typeInfo(@TypeOf(b)).pointer.size == .slice) return std.mem.eql(u8, a, b);
    const Bytes = @Int(.unsigned, 8 * b.len);
    return std.mem.readInt(Bytes, a[0..b.len], .little) == std.mem.readInt(Bytes, b, .little);
}

pub inline fn eqlIgnoreCase(a: []const u8, b: []const u8) bool {
    return a.len == b.len and std.ascii.eqlIgnoreCase(a, b);
}

/// A slot of the hash table that finds duplicate field names in large JSON objects. `stamp` is the object's serial
/// number, and `value` the field's index among the parsed values.
const Slot = struct { stamp: u64 = 0, value: u32 = 0 };
const max_linear_fields = 8;

/// The JSON parser's memory for one thread. It is allocated once, for the most JSON values that any policy allows.
pub const Scratch = struct {
    values: []Value,
    slots: []Slot,
    stamp: u64 = 0,
    /// The serial number of the current document's first JSON object. In the hash table that finds duplicate field
    /// names, slots with a lower number count as free, so the table never needs clearing.
    document: u64 = 0,
    seed: u64,
    last: LastParse = .{},
    /// Buffer for the decoded request path.
    path: [max_path_bytes]u8 = @splat(0),

    /// A copy of the last parsed body, with which the cache lookup recognises the body that validation has just parsed,
    /// and skips parsing it again. `used` is its number of JSON values, or 0 if there is no parse to reuse.
    const LastParse = struct {
        text: [2048]u8 = undefined,
        length: usize = 0,
        depth: u32 = 0,
        max_values: u32 = 0,
        used: u32 = 0,
        large: u32 = 0,
    };

    /// Allocate parser memory for up to `max_values` JSON values. The kernel provides the pages on first use, filled
    /// with zeros.
    pub fn init(max_values: usize) !Scratch {
        // The hash table of field names has at least two slots per JSON value, so it stays half empty and linear
        // probing always ends.
        const slots = std.math.ceilPowerOfTwoAssert(usize, 2 * max_values + 2);
        // The array of parsed JSON values has one spare entry, because the check for duplicate names writes a field's
        // name to the next entry before the limit on the number of values is checked.
        const values = try allocZeroed(Value, max_values + 1);
        const seed = @intFromPtr(values.ptr) *% 0x9E3779B97F4A7C15;
        return .{ .values = values, .slots = try allocZeroed(Slot, slots), .seed = seed };
    }

    pub fn deinit(self: *Scratch) void {
        std.heap.page_allocator.rawFree(std.mem.sliceAsBytes(self.values), .of(Value), @returnAddress());
        std.heap.page_allocator.rawFree(std.mem.sliceAsBytes(self.slots), .of(Slot), @returnAddress());
    }

    fn allocZeroed(comptime T: type, count: usize) ![]T {
        const memory = std.heap.page_allocator.rawAlloc(count * @sizeOf(T), .of(T), @returnAddress());
        const items: [*]T = @ptrCast(@alignCast(memory orelse return error.OutOfMemory));
        return items[0..count];
    }
};

pub const Scanner = struct {
    text: []const u8,
    scratch: *Scratch,
    reason: *Reason,
    depth: u32,
    max_values: u32,
    at: usize = 0,
    used: u32 = 0,
    large: u32 = 0,

    /// Parse the scanner's input as one JSON document, and return all its values in document order. They are valid
    /// until the next parse with the same scratch memory.
    ///
    /// A short input is first copied, so that its parse can be reused. `self.text` and the values' strings then point
    /// into the copy.
    pub fn parse(self: *Scanner) Error![]const Value {
        verify(self.at == 0 and self.used == 0); // a scanner is used once
        const last = &self.scratch.last;
        const has_same_limits = last.depth == self.depth and last.max_values == self.max_values;
        const may_match = last.used > 0 and last.length == self.text.len and has_same_limits;
        if (may_match and std.mem.eql(u8, last.text[0..last.length], self.text)) {
            self.text = last.text[0..last.length];
            self.used = last.used;
            self.large = last.large;
            return self.scratch.values[0..self.used];
        }
        last.used = 0;
        if (self.text.len <= last.text.len) {
            @memcpy(last.text[0..self.text.len], self.text);
            self.text = last.text[0..self.text.len];
        }
        if (!std.unicode.utf8ValidateSlice(self.text)) return self.refuse("body-utf8");
        self.scratch.document = self.scratch.stamp + 1;
        self.skipSpace();
        try self.value("", self.depth);
        self.skipSpace();
        if (self.at != self.text.len) return self.refuse("json-trailing");
        if (self.text.len <= last.text.len) {
            last.length = self.text.len;
            last.depth = self.depth;
            last.max_values = self.max_values;
            last.used = self.used;
            last.large = self.large;
        }
        if (is_fuzzing) self.verifyValues();
        return self.scratch.values[0..self.used];
    }

    /// Assert that the parsed JSON values form a consistent tree: stepping from sibling to sibling through an array or
    /// object visits exactly its items.
    fn verifyValues(self: *const Scanner) void {
        const values = self.scratch.values[0..self.used];
        assert(values.len <= self.max_values);
        assert(values[0].next == values.len);
        for (values, 0..) |parsed, index| {
            assert(parsed.count == 0 or parsed.kind == .array or parsed.kind == .object);
            assert(parsed.kind != .integer or @abs(parsed.number) <= max_integer);
            var at = index + 1;
            for (0..parsed.count) |_| at = values[at].next;
            assert(at == parsed.next);
        }
    }

    fn refuse(self: *Scanner, rule: []const u8) Error {
        return self.reason.refuse(rule, .none);
    }

    fn byte(self: *const Scanner) u8 {
        return if (self.at < self.text.len) self.text[self.at] else 0;
    }

    inline fn skipSpace(self: *Scanner) void {
        if (self.byte() <= ' ') self.skipSpaceRun();
    }

    fn skipSpaceRun(self: *Scanner) void {
        while (self.at < self.text.len) : (self.at += 1) switch (self.text[self.at]) {
            ' ', '\t', '\n', '\r' => {},
            else => return,
        };
    }

    fn value(self: *Scanner, name: []const u8, depth: u32) Error!void {
        if (self.used == self.max_values) return self.reason.refuse("json-values", .{ .number = self.max_values });
        const index = self.used;
        self.used += 1;
        const start = self.at;
        var found: Value = .{ .kind = .null, .name = name };
        switch (self.byte()) {
            '"' => found.kind = try self.string(),
            '{', '[' => |bracket| {
                if (depth == 0) return self.reason.refuse("json-depth", .{ .number = self.depth });
                self.at += 1;
                found.kind = if (bracket == '{') .object else .array;
                found.count = if (bracket == '{') try self.object(index, depth - 1) else try self.array(depth - 1);
            },
            '-', '0'...'9' => found.kind = try self.parseNumber(&found.number),
            else => found.kind = try self.literal(),
        }
        const text = self.text[start..self.at];
        verify(text.len > 0);
        found.text = if (found.kind == .string) text[1 .. text.len - 1] else text;
        found.next = self.used;
        self.scratch.values[index] = found;
    }

    fn literal(self: *Scanner) Error!Kind {
        const rest = self.text[self.at..];
        inline for (.{ Kind.true, Kind.false, Kind.null }) |kind| {
            if (std.mem.startsWith(u8, rest, @tagName(kind))) {
                self.at += @tagName(kind).len;
                return kind;
            }
        }
        return self.refuse("json-syntax");
    }

    fn array(self: *Scanner, depth: u32) Error!u32 {
        var count: u32 = 0;
        self.skipSpace();
        if (self.byte() == ']') {
            self.at += 1;
            return 0;
        }
        while (true) {
            try self.value("", depth);
            count += 1;
            if (try self.closes(']')) return count;
        }
    }

    fn object(self: *Scanner, index: u32, depth: u32) Error!u32 {
        var count: u32 = 0;
        self.skipSpace();
        if (self.byte() == '}') {
            self.at += 1;
            return 0;
        }
        self.scratch.stamp += 1;
        const stamp = self.scratch.stamp;
        while (true) {
            const name = try self.fieldName();
            if (try self.isDuplicate(index, count, name, stamp)) return self.refuse("json-duplicate");
            self.skipSpace();
            if (self.byte() != ':') return self.refuse("json-syntax");
            self.at += 1;
            self.skipSpace();
            try self.value(name, depth);
            count += 1;
            if (try self.closes('}')) return count;
        }
    }

    /// Consume the character after a container's item. Return true for the closing bracket, and false for a comma.
    fn closes(self: *Scanner, bracket: u8) Error!bool {
        self.skipSpace();
        const found = self.byte();
        if (found != bracket and found != ',') return self.refuse("json-syntax");
        self.at += 1;
        if (found == bracket) return true;
        self.skipSpace();
        return false;
    }

    fn fieldName(self: *Scanner) Error![]const u8 {
        if (self.byte() != '"') return self.refuse("json-syntax");
        self.at += 1;
        const start = self.at;
        const length = self.skipPlain('~');
        if (self.byte() != '"') return self.refuse("json-name");
        self.at += 1;
        return self.text[start..][0..length];
    }

    /// True if one of the object's first `count` fields is already called `name`, ignoring case.
    fn isDuplicate(self: *Scanner, index: u32, count: u32, name: []const u8, stamp: u64) Error!bool {
        const values = self.scratch.values;
        if (count < max_linear_fields) {
            var at = index + 1;
            for (0..count) |_| {
                if (eqlIgnoreCase(values[at].name, name)) return true;
                at = values[at].next;
            }
            return false;
        }
        if (count == max_linear_fields) {
            var at = index + 1;
            for (0..count) |_| {
                _ = self.insertName(at, values[at].name, stamp);
                at = values[at].next;
            }
        }
        // The hash table that finds duplicate field names holds only indexes into the array of parsed values. So this
        // field's name is written to its future entry now, before its value is parsed.
        values[self.used].name = name;
        return self.insertName(self.used, name, stamp);
    }

    fn insertName(self: *Scanner, index: u32, name: []const u8, stamp: u64) bool {
        // The JSON object's serial number must be from the current document. The hash table of field names treats slots
        // with older numbers as free, and so would miss this object's duplicates.
        verify(stamp >= self.scratch.document);
        var hash = self.scratch.seed ^ stamp;
        for (name) |char| hash = std.math.rotl(u64, (hash ^ std.ascii.toLower(char)) *% 0x9FB21C651E98DF25, 23);
        const slots = self.scratch.slots;
        var at = hash & (slots.len - 1);
        while (slots[at].stamp >= self.scratch.document) : (at = (at + 1) & (slots.len - 1)) {
            if (slots[at].stamp == stamp and eqlIgnoreCase(self.scratch.values[slots[at].value].name, name)) {
                return true;
            }
        }
        slots[at] = .{ .stamp = stamp, .value = index };
        return false;
    }

    fn string(self: *Scanner) Error!Kind {
        verify(self.byte() == '"');
        var kind: Kind = .string;
        var expect_low = false;
        self.at += 1;
        while (true) {
            const run = self.skipPlain(255);
            if (expect_low and run != 0) return self.refuse("json-string");
            const char = self.byte();
            if (char == '"' and !expect_low) {
                self.at += 1;
                return kind;
            }
            if (char != '\\') return self.refuse("json-string");
            kind = .escaped;
            const rest = self.text[self.at + 1 ..];
            if (rest.len == 0) return self.refuse("json-string");
            var code: u16 = 0;
            switch (rest[0]) {
                'u' => {
                    if (rest.len < "uXXXX".len) return self.refuse("json-string");
                    for (rest[1..5]) |digit| code = code << 4 | (hex(digit) orelse return self.refuse("json-string"));
                    self.at += "\\uXXXX".len;
                },
                '"', '\\', '/', 'b', 'f', 'n', 'r', 't' => self.at += 2,
                else => return self.refuse("json-string"),
            }
            if (expect_low != (code & surrogate_mask == low_surrogate)) return self.refuse("json-string");
            expect_low = code & surrogate_mask == high_surrogate;
        }
    }

    /// Skip to the next quote, backslash, control character or byte above `max_char`. Returns the bytes skipped.
    inline fn skipPlain(self: *Scanner, comptime max_char: u8) usize {
        const start = self.at;
        const Block = @Vector(16, u8);
        var rest = self.text[start..];
        while (rest.len >= 16) : (rest = rest[16..]) {
            const block: Block = rest[0..16].*;
            const quotes: u16 = @bitCast(block == @as(Block, @splat('"')));
            const backslashes: u16 = @bitCast(block == @as(Block, @splat('\\')));
            const controls: u16 = @bitCast(block < @as(Block, @splat(' ')));
            const too_high: u16 = @bitCast(block > @as(Block, @splat(max_char)));
            const stops = quotes | backslashes | controls | too_high;
            if (stops != 0) {
                rest = rest[@ctz(stops)..];
                break;
            }
        } else while (rest.len > 0) : (rest = rest[1..]) switch (rest[0]) {
            '"', '\\', 0...31 => break,
            else => |char| if (char > max_char) break,
        };
        self.at = self.text.len - rest.len;
        return self.at - start;
    }

    fn digits(self: *Scanner) usize {
        const start = self.at;
        while (std.ascii.isDigit(self.byte())) self.at += 1;
        return self.at - start;
    }

    fn parseNumber(self: *Scanner, number: *i64) Error!Kind {
        const start = self.at;
        if (self.byte() == '-') self.at += 1;
        if (self.byte() == '0') {
            self.at += 1;
        } else if (self.digits() == 0) {
            return self.refuse("json-number");
        }
        const integer_end = self.at;
        if (self.byte() == '.') {
            self.at += 1;
            if (self.digits() == 0) self.at = integer_end;
        }
        const mantissa = self.at;
        var exponent: usize = 0;
        if (self.byte() | 0x20 == 'e') {
            self.at += 1;
            if (self.byte() == '+' or self.byte() == '-') self.at += 1;
            exponent = self.digits();
            if (exponent == 0) self.at = mantissa;
        }
        const text = self.text[start..self.at];
        if (text.len > max_number_bytes or exponent > max_exponent_digits) return self.refuse("json-number");
        if (self.at != integer_end) return .inexact;
        if (text.len <= max_integer_bytes) {
            const is_negative = text[0] == '-';
            var magnitude: i64 = 0;
            for (text[@intFromBool(is_negative)..]) |digit| magnitude = magnitude * 10 + (digit - '0');
            number.* = if (is_negative) -magnitude else magnitude;
            if (magnitude <= max_integer) return .integer;
        }
        self.large += 1;
        return .large;
    }
};

pub fn hex(digit: u8) ?u8 {
    return switch (digit) {
        '0'...'9' => digit - '0',
        'a'...'f' => digit - 'a' + 10,
        'A'...'F' => digit - 'A' + 10,
        else => null,
    };
}
