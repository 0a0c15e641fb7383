//! Batch validation: as a whole, or call by call with the calls grouped into sub-batches for nodes.

const compare = @import("compare.zig");
const contract = @import("../contract.zig");
const json = @import("json.zig");
const Call = @import("validator.zig").Call;
const Validator = @import("validator.zig").Validator;
const Request = @import("validator.zig").Request;
const Totals = @import("validator.zig").Totals;
const Output = @import("../decision.zig").Output;
const verify = @import("../assertions.zig").verify;
const Value = json.Value;
const Error = json.Error;

const group_width = 5;
const max_part_calls = contract.max_part_calls;

/// Consecutive calls of a batch that are sent to a node together.
pub const Group = struct {
    number: i64 = 0,
    calls: i64 = 0,
    cost: i64 = 0,
    is_open: bool = false,

    /// Add the next call, starting a new group if it cannot join the current one.
    fn add(self: *Group, validator: *const Validator, call: Call) void {
        const policy = validator.policy;
        const batchable = call.isBatchable() and !validator.client.hasMethodAllowlist();
        const is_at_split = policy.split > 0 and self.calls >= policy.split;
        const is_full = self.calls >= max_part_calls or is_at_split or self.cost + call.cost > validator.maxCost();
        if (!self.is_open or !batchable or is_full) self.end();
        self.calls += 1;
        self.cost += call.cost;
        self.is_open = batchable;
        verify(self.calls <= max_part_calls);
        verify(self.calls == 1 or (batchable and self.cost <= policy.cost)); // a group is a valid batch
    }

    fn end(self: *Group) void {
        self.* = .{ .number = self.number + 1 };
    }
};

pub fn validateBatch(self: *Validator, items: *const Value) Error!void {
    verify(items.kind == .array);
    const policy = self.policy;
    if (policy.batch == 0) return self.refuse("batch-forbidden", "");
    if (items.count == 0) return self.refuse("batch-empty", "");
    if (items.count > policy.batch) return self.refuseWithLimit("batch-size", policy.batch);
    if (items.count > max_part_calls and self.is_in_haproxy) return self.writeOutcome(.large);
    if (items.count > contract.max_whole_calls) return writeSplit(self);
    var totals: Totals = .{};
    var split = policy.split > 0 and (items.count > policy.split or policy.split == 1);
    var at = self.firstChild(items);
    for (0..items.count) |_| {
        const item = &self.values[at];
        at = item.next;
        const call = self.parseCall(item) catch |err| {
            if (items.count == 1) return err;
            split = true;
            continue;
        };
        if (call.isBatchable()) {
            self.add(&totals, call);
        } else {
            split = true;
        }
    }
    verify(at == items.next);
    if (split) return writeSplit(self);
    verify(totals.count == items.count); // no call reaches a node unchecked
    try self.writeAllowed(&totals);
}

fn writeSplit(self: *Validator) void {
    self.writeOutcome(if (self.client.hasMethodAllowlist()) .single else .split);
}

/// For each call, write a line `GROUP|START|LENGTH` of its source, then its own decision. Calls in the same group may
/// be sent to a node together. An unparsable body counts as one call.
pub fn calls(self: *Validator, request: Request) void {
    const text = request.body;
    self.headers.parse(request.headers);
    _ = self.identify(request) catch return writeCall(self, text, text, null);
    _ = self.parse(text) catch return writeCall(self, text, text, null);
    const root = &self.values[0];
    if (root.kind != .array) return writeCall(self, self.text, compare.rawText(root), root);
    var at = self.firstChild(root);
    for (0..root.count) |_| {
        writeCall(self, self.text, compare.rawText(&self.values[at]), &self.values[at]);
        at = self.values[at].next;
    }
}

fn writeCall(self: *Validator, text: []const u8, source: []const u8, value: ?*const Value) void {
    const offset = @intFromPtr(source.ptr) - @intFromPtr(text.ptr);
    verify(offset + source.len <= text.len); // the relay cuts the call out of its own copy of the body
    const out = &self.out;
    const mark = out.used;
    out.fixed(group_width, 0);
    out.put("|");
    out.number(@intCast(offset));
    out.put("|");
    out.number(@intCast(source.len));
    out.put("\n");
    self.start = out.used;
    if (value) |found| {
        self.id = self.idOf(found);
        if (validateCall(self, found)) |call| {
            self.group.add(self, call);
        } else |_| {
            self.writeRefusal();
            self.group.end();
        }
    } else {
        self.writeRefusal();
    }
    out.put("\n");
    var number: Output = .{ .buffer = out.buffer[mark..] };
    number.fixed(group_width, self.group.number);
}

fn validateCall(self: *Validator, value: *const Value) Error!Call {
    const call = try if (self.policy.form == .command) self.parseCommand(value) else self.parseCall(value);
    try self.allowSingle(call);
    return call;
}
