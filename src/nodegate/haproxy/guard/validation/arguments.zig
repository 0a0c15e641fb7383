//! Validation and pricing of a call's arguments.

const std = @import("std");
const compare = @import("compare.zig");
const json = @import("json.zig");
const policies = @import("policy.zig");
const Validator = @import("validator.zig").Validator;
const heightOf = @import("blocks.zig").heightOf;
const verify = @import("../assertions.zig").verify;
const Value = json.Value;
const Error = json.Error;
const Method = policies.Method;
const eql = std.mem.eql;

const max_factor = 1_000_000_000;

fn checkArg(self: *Validator, method: *const Method, rule: *const policies.Arg, found: ?*const Value) Error!void {
    const value = found orelse {
        if (rule.required) return self.refuse("arg-missing", rule.say);
        return;
    };
    if (rule.forbidden) return self.refuse("arg-forbidden", rule.say);
    const inspects_string = switch (rule.item.type) {
        .string, .quantity, .decimal, .block, .duration => true,
        else => rule.single,
    };
    // A string argument with JSON escapes is refused if the policy restricts its content, because the guard does not
    // decode them. If the policy lists the allowed values, the next check refuses it with a more helpful message.
    if (value.kind == .escaped and inspects_string and rule.one_of == null) {
        return self.reason.refuse("arg-escape", .{ .argument = .{ method.name, rule.path.label } });
    }
    if (rule.one_of) |options| {
        for (options) |option| {
            if (value.is(option)) break;
        } else return self.refuse("arg-value", rule.say);
    }
    const matches = matchesFields(self, rule, value) and matchesArg(self, rule, value);
    if (!matches) return self.refuse("arg-value", rule.say);
}

fn matchesFields(self: *const Validator, rule: *const policies.Arg, value: *const Value) bool {
    const names = rule.fields orelse return true;
    if (value.kind != .object) return false;
    var at = self.firstChild(value);
    for (0..value.count) |_| {
        for (names) |name| {
            if (eql(u8, name, self.values[at].name)) break;
        } else return false;
        at = self.values[at].next;
    }
    return true;
}

fn matchesArg(self: *const Validator, rule: *const policies.Arg, value: *const Value) bool {
    // If the policy allows a single value in place of a list, the value is checked as a list of one item.
    if (rule.single and value.kind != .array) {
        const item = &rule.item;
        if (item.type != .any and item.type != .array) return false;
        if (item.shortest != null or item.longest != null or item.atoms != null) return false;
        if (rule.min != null or rule.max != null or rule.clamped_at != null) return false;
        if ((rule.min_items orelse 0) > 1 or (rule.max_items orelse 1) < 1) return false;
        return if (rule.items) |*items| compare.matchesItem(items, value) else true;
    }
    if (!compare.matchesItem(&rule.item, value)) return false;
    return compare.isInRange(rule, value) and matchesList(self, rule, value);
}

fn matchesList(self: *const Validator, rule: *const policies.Arg, value: *const Value) bool {
    if (rule.min_items == null and rule.max_items == null and rule.items == null) return true;
    if (value.kind != .array) return false;
    if (rule.min_items) |min| if (value.count < min) return false;
    if (rule.max_items) |max| if (value.count > max) return false;
    const items = if (rule.items) |*items| items else return true;
    var at = self.firstChild(value);
    for (0..value.count) |_| {
        if (!compare.matchesItem(items, &self.values[at])) return false;
        at = self.values[at].next;
    }
    verify(at == value.next); // every item was checked
    return true;
}

fn refuseUnknown(self: *Validator, method: *const Method, root: *const Value, ignored_field: []const u8) Error!void {
    if (root.kind == .array) {
        for (0..root.count) |index| {
            for (method.known) |known| {
                if (known.len == 0 or known[0] == '+') continue;
                const position = std.fmt.parseInt(usize, known, 10) catch continue;
                if (position == index) break;
            } else return self.refuse("arg-unknown", method.name);
        }
        return;
    }
    var at = self.firstChild(root);
    for (0..root.count) |_| {
        const name = self.values[at].name;
        if (!eql(u8, name, ignored_field)) {
            for (method.known) |known| {
                if (eql(u8, known, name)) break;
            } else return self.refuse("arg-unknown", method.name);
        }
        at = self.values[at].next;
    }
    verify(at == root.next); // every field was checked
}

const End = struct { block: ?i64, open: bool };

fn rangeEnd(self: *Validator, method: *const Method, found: ?*const Value) Error!End {
    const height: ?i64 = if (self.heights.head < 0) null else self.heights.head;
    const value = found orelse return .{ .block = height, .open = true };
    if (value.is("earliest")) return .{ .block = 0, .open = false };
    const is_final_tag = value.is("finalized") or value.is("safe");
    if (self.heights.final >= 0 and is_final_tag) return .{ .block = self.heights.final, .open = false };
    if (compare.isTag(value)) return .{ .block = height, .open = true };
    if (heightOf(self, value)) |number| return .{ .block = number, .open = false };
    return self.refuse("range-form", method.name);
}

pub fn rangeLength(self: *Validator, method: *const Method, root: ?*const Value) Error!i64 {
    const range = if (method.range) |*range| range else return 0;
    if (range.unless) |unless| {
        if (try self.lookup(root, unless) != null) return 0;
    }
    const start = try rangeEnd(self, method, try self.lookup(root, range.start));
    const end = try rangeEnd(self, method, try self.lookup(root, range.end));
    if (start.open and end.open) return 0;
    if (start.block == null or end.block == null) return self.refuse("range-open", method.name);
    // Neither height is negative, so the difference cannot overflow.
    verify(start.block.? >= 0 and end.block.? >= 0);
    const blocks = @max(0, end.block.? - start.block.?);
    return if (blocks > range.max) self.refuse("range-size", range.say) else blocks;
}

/// Parse the JSON-RPC call in `text`, and return the length of its block range; 0 if its method has no range.
pub fn rangeLengthOfCall(self: *Validator, text: []const u8) Error!i64 {
    _ = try self.parse(text);
    const call = &self.values[0];
    if (call.kind != .object) return 0;
    const name = self.field(call, "method") orelse return 0;
    const method = self.policy.by_name.get(name.text) orelse return 0;
    return rangeLength(self, method, self.field(call, "params"));
}

/// Validate a call's arguments, and return its cost in compute units. `ignored_field` names a field of `root` that is
/// not an argument.
pub fn price(self: *Validator, method: *const Method, root: ?*const Value, ignored_field: []const u8) Error!i64 {
    if (root != null and !method.open) try refuseUnknown(self, method, root.?, ignored_field);
    for (method.args) |*rule| try checkArg(self, method, rule, try self.lookup(root, rule.path));
    if (method.any.len > 0) {
        var present = false;
        for (method.any) |path| present = present or try self.lookup(root, path) != null;
        if (!present) return self.refuse("arg-missing", method.any_say);
    }
    const blocks = try rangeLength(self, method, root);
    var total = method.cost;
    for (method.items) |item| {
        const value = try self.lookup(root, item.path) orelse continue;
        const count = if (value.kind == .array) value.count else 1;
        total += item.units * count;
    }
    for (method.prices) |each| {
        const value = try self.lookup(root, each.path) orelse continue;
        const number = if (each.clamped_at != null) compare.countOf(value) else compare.numberOf(value);
        total += each.units * std.math.clamp(number orelse 0, 0, @min(each.clamped_at orelse max_factor, max_factor));
    }
    if (method.range) |*range| {
        if (range.units) |units| total += @divFloor(blocks, units);
    }
    return total;
}
