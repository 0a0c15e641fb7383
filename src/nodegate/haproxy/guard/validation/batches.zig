//! Validates JSON-RPC batches: either as a whole, or call by call if the batch must be split into sub-batches for
//! different nodes.

const blocks = @import("blocks.zig");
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
/// Maximum number of sub-batches that are filled at the same time while a batch is split. Five usually suffice, one
/// each for ordinary calls, old state, old blocks, old receipts and pending nonces.
const max_open_groups = 5;
/// Maximum size in bytes of a batch of pending nonce reads; a larger one is split. HAProxy keeps request bodies up to
/// this size, which the relay needs in order to ask a second node and compare the nonces.
const max_nonce_batch_bytes = contract.max_buffered_body_bytes;

/// A sub-batch: calls of a client's batch that are sent to a node together. `nodes` labels the set of nodes that can
/// serve them, such as the archive nodes.
const Group = struct { number: i64, nodes: []const u8, calls: i64 = 0, cost: i64 = 0, bytes: usize = "[".len };

/// Splits a batch by assigning its calls to numbered groups, each of which is sent to a node as one sub-batch. A call
/// that must be sent alone gets its own group. The calls after it start new groups, so that they are not moved ahead of
/// it.
pub const Groups = struct {
    last_number: i64 = 0,
    open: [max_open_groups]Group = undefined,
    open_count: usize = 0,

    /// Assign the next call to a group, and return the group's number. `length` is the size of the call's JSON in
    /// bytes.
    fn add(self: *Groups, validator: *const Validator, call: Call, length: usize) i64 {
        if (!call.isBatchable() or validator.client.hasMethodAllowlist()) return self.addAlone();
        const policy = validator.policy;
        const group = self.groupFor(call.nodes());
        const is_at_split = policy.split > 0 and group.calls >= policy.split;
        const is_too_dear = group.calls > 0 and group.cost + call.cost > validator.maxCost();
        const bytes = length + ",".len;
        const is_too_long = call.isPendingNonce() and group.bytes + bytes > max_nonce_batch_bytes;
        const is_full = group.calls >= max_part_calls or is_at_split or is_too_dear or is_too_long;
        if (is_full) group.* = self.begin(group.nodes);
        group.bytes += bytes;
        group.calls += 1;
        group.cost += call.cost;
        verify(group.calls <= max_part_calls);
        // Each group must stay within the policy's cost limit for a batch.
        verify(group.calls == 1 or group.cost <= policy.cost);
        if (call.method.idem) return group.number;
        // After a write, all other sub-batches stop taking calls, so that a later read cannot run before the write.
        self.open[0] = group.*;
        self.open_count = 1;
        return self.open[0].number;
    }

    fn addAlone(self: *Groups) i64 {
        self.open_count = 0;
        self.last_number += 1;
        return self.last_number;
    }

    fn groupFor(self: *Groups, nodes: []const u8) *Group {
        for (self.open[0..self.open_count]) |*group| {
            if (json.eql(group.nodes, nodes)) return group;
        }
        if (self.open_count == max_open_groups) self.open_count = 0;
        self.open[self.open_count] = self.begin(nodes);
        self.open_count += 1;
        return &self.open[self.open_count - 1];
    }

    fn begin(self: *Groups, nodes: []const u8) Group {
        self.last_number += 1;
        return .{ .number = self.last_number, .nodes = nodes };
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
        if (call.isBatchable() and json.eql(call.nodes(), (totals.lead orelse call).nodes())) {
            self.add(&totals, call);
        } else {
            split = true;
        }
    }
    verify(at == items.next);
    if (split) return writeSplit(self);
    verify(totals.count == items.count); // no call reaches a node unchecked
    // The relay may compare pending nonces with a second node's, for which HAProxy must keep the request's body. So a
    // batch of pending nonce reads is split if it is too long to keep. A batch with very many calls stays whole,
    // because it goes through the relay anyway, which has the body and can split it later.
    const is_too_long = totals.lead.?.isPendingNonce() and self.text.len > max_nonce_batch_bytes;
    if (is_too_long and items.count <= max_part_calls) return writeSplit(self);
    try self.writeAllowed(&totals);
}

fn writeSplit(self: *Validator) void {
    self.writeOutcome(if (self.client.hasMethodAllowlist()) .single else .split);
}

/// Validate each call of a batch separately. An unparsable body counts as one call. For each call, write:
///
/// - a line `GROUP|START|LENGTH` with its sub-batch number and its byte range in the body;
/// - its decision;
/// - a line with the height of the block whose state it reads, which is empty if it names none.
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
    // The call's byte range must lie within the batch's body, because the relay uses the range to cut the call out of
    // its own copy.
    verify(offset + source.len <= text.len);
    const out = &self.out;
    const mark = out.used;
    out.fixed(group_width, 0);
    out.put("|");
    out.number(@intCast(offset));
    out.put("|");
    out.number(@intCast(source.len));
    out.put("\n");
    self.start = out.used;
    var allowed: ?Call = null;
    if (value) |found| {
        self.id = self.idOf(found);
        allowed = validateCall(self, found) catch null;
    }
    if (allowed == null) self.writeRefusal();
    out.put("\n");
    if (allowed) |call| {
        if (blocks.stateHeight(self, call.blocks)) |height| out.number(height);
    }
    out.put("\n");
    var number: Output = .{ .buffer = out.buffer[mark..] };
    const group = if (allowed) |call| self.groups.add(self, call, source.len) else self.groups.addAlone();
    number.fixed(group_width, group);
}

fn validateCall(self: *Validator, value: *const Value) Error!Call {
    const call = try if (self.policy.form == .command) self.parseCommand(value) else self.parseCall(value);
    try self.allowSingle(call);
    return call;
}
