//! What the arguments of a call may be, and what they cost.

const std = @import("std");
const compare = @import("compare.zig");
const json = @import("json.zig");
const policies = @import("policy.zig");
const Judge = @import("judge.zig").Judge;
const Value = json.Value;
const Fault = json.Fault;
const Method = policies.Method;
const eql = std.mem.eql;

const max_factor = 1_000_000_000;

fn checkArg(self: *Judge, method: *const Method, rule: *const policies.Arg, found: ?*const Value) Fault!void {
    const value = found orelse return if (rule.required) self.refuse("arg-missing", rule.say) else {};
    if (rule.forbidden) return self.refuse("arg-forbidden", rule.say);
    const looks_into_text = switch (rule.item.type) {
        .string, .quantity, .block, .duration => true,
        else => rule.one_of != null or rule.single,
    };
    if (value.kind == .escaped and looks_into_text) return self.why.refuse("arg-escape", .{ .argument = .{ method.name, rule.path.place } });
    if (rule.one_of) |options| {
        for (options) |option| {
            if (value.is(option)) break;
        } else return self.refuse("arg-value", rule.say);
    }
    if (!fieldsFit(self, rule, value) or !argFits(self, rule, value)) return self.refuse("arg-value", rule.say);
}

fn fieldsFit(self: *const Judge, rule: *const policies.Arg, value: *const Value) bool {
    const names = rule.fields orelse return true;
    if (value.kind != .object) return false;
    var at = self.first(value);
    for (0..value.count) |_| {
        for (names) |name| {
            if (eql(u8, name, self.values[at].name)) break;
        } else return false;
        at = self.values[at].next;
    }
    return true;
}

fn argFits(self: *const Judge, rule: *const policies.Arg, value: *const Value) bool {
    if (rule.single and value.kind != .array) { // a list of one
        const item = &rule.item;
        if (item.type != .any and item.type != .array) return false;
        if (item.shortest != null or item.longest != null or item.atoms != null) return false;
        if (rule.min != null or rule.max != null) return false;
        if ((rule.min_items orelse 0) > 1 or (rule.max_items orelse 1) < 1) return false;
        return if (rule.items) |*items| compare.fits(items, value) else true;
    }
    return compare.fits(&rule.item, value) and compare.numberFits(rule, value) and listFits(self, rule, value);
}

fn listFits(self: *const Judge, rule: *const policies.Arg, value: *const Value) bool {
    if (rule.min_items == null and rule.max_items == null and rule.items == null) return true;
    if (value.kind != .array) return false;
    if (rule.min_items) |least| if (value.count < least) return false;
    if (rule.max_items) |most| if (value.count > most) return false;
    const items = if (rule.items) |*items| items else return true;
    var at = self.first(value);
    for (0..value.count) |_| {
        if (!compare.fits(items, &self.values[at])) return false;
        at = self.values[at].next;
    }
    return true;
}

fn refuseUnknown(self: *Judge, method: *const Method, root: *const Value, own: []const u8) Fault!void {
    if (root.kind == .array) {
        for (0..root.count) |index| {
            for (method.known) |known| {
                if (known.len > 0 and known[0] != '+' and (std.fmt.parseInt(usize, known, 10) catch continue) == index) break;
            } else return self.refuse("arg-unknown", method.name);
        }
        return;
    }
    var at = self.first(root);
    for (0..root.count) |_| {
        const name = self.values[at].name;
        if (!eql(u8, name, own)) {
            for (method.known) |known| {
                if (eql(u8, known, name)) break;
            } else return self.refuse("arg-unknown", method.name);
        }
        at = self.values[at].next;
    }
}

const End = struct { block: ?i64, open: bool };

fn rangeEnd(self: *Judge, method: *const Method, found: ?*const Value) Fault!End {
    const height: ?i64 = if (self.heights.head < 0) null else self.heights.head;
    const value = found orelse return .{ .block = height, .open = true };
    if (value.is("earliest")) return .{ .block = 0, .open = false };
    if (self.heights.final >= 0 and (value.is("finalized") or value.is("safe"))) return .{ .block = self.heights.final, .open = false };
    if (compare.isTag(value)) return .{ .block = height, .open = true };
    if (compare.quantity(value)) |number| return .{ .block = number, .open = false };
    return self.refuse("range-form", method.name);
}

pub fn blocksOf(self: *Judge, method: *const Method, root: ?*const Value) Fault!i64 {
    const range = if (method.range) |*range| range else return 0;
    if (range.unless) |unless| if (try self.lookup(root, unless) != null) return 0;
    const start = try rangeEnd(self, method, try self.lookup(root, range.start));
    const end = try rangeEnd(self, method, try self.lookup(root, range.end));
    if (start.open and end.open) return 0;
    if (start.block == null or end.block == null) return self.refuse("range-open", method.name);
    const blocks = @max(0, end.block.? - start.block.?);
    return if (blocks > range.max) self.refuse("range-size", range.say) else blocks;
}

pub fn price(self: *Judge, method: *const Method, root: ?*const Value, own: []const u8) Fault!i64 {
    if (!method.open) if (root) |value| try refuseUnknown(self, method, value, own);
    for (method.args) |*rule| try checkArg(self, method, rule, try self.lookup(root, rule.path));
    if (method.any.len > 0) {
        var given = false;
        for (method.any) |path| given = given or try self.lookup(root, path) != null;
        if (!given) return self.refuse("arg-missing", method.any_say);
    }
    const blocks = try blocksOf(self, method, root);
    var total = method.cost;
    for (method.items) |item| if (try self.lookup(root, item.path)) |value| {
        total += item.units * (if (value.kind == .array) value.count else 1);
    };
    for (method.prices) |each| if (try self.lookup(root, each.path)) |value| {
        total += each.units * std.math.clamp(compare.numberOf(value) orelse 0, 0, max_factor);
    };
    if (method.range) |*range| if (range.units) |units| {
        total += @divFloor(blocks, units);
    };
    return total;
}
