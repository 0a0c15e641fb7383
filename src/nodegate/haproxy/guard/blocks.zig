//! Block-aware routing: the blocks that a call needs, and the lane whose nodes have them.

const compare = @import("compare.zig");
const json = @import("json.zig");
const policies = @import("policy.zig");
const Validator = @import("validator.zig").Validator;
const any_block = @import("decision.zig").any_block;
const Value = json.Value;
const Error = json.Error;
const Method = policies.Method;
const Path = policies.Path;

pub const Past = extern struct { old: i64 = 0, first: i64 = 0 };
/// The history that a pool's nodes have. `head` and `final` (the newest finalised block) are -1 if unknown.
pub const Heights = extern struct { head: i64 = -1, state: Past = .{}, blocks: Past = .{}, receipts: Past = .{}, final: i64 = -1 };

/// Routing constraints of a call: a `lane` if only some nodes have the old blocks, and the `newest` block it needs.
pub const Blocks = struct { lane: ?[]const u8 = null, newest: i64 = 0 };

/// Some nodes may still lack blocks this close to the head.
const recent_blocks = 128;

pub fn namesOtherBlock(self: *Validator, method: *const Method, root: ?*const Value) Error!bool {
    const value = try self.lookup(root, method.block orelse return false) orelse return false;
    return !value.is("latest");
}

/// The argument that identifies a block or transaction by number, tag or hash.
fn blockAt(self: *Validator, path: ?Path, root: ?*const Value) Error!?*const Value {
    const value = try self.lookup(root, path orelse return null) orelse return null;
    if (value.kind != .object) return value;
    return self.field(value, "blockNumber") orelse self.field(value, "blockHash");
}

pub fn blocksNeeded(self: *Validator, method: *const Method, root: ?*const Value) Error!Blocks {
    const state = try blockAt(self, method.state, root);
    const blocks = try blockAt(self, method.blocks, root);
    const by_hash = if (method.range) |*range| if (range.unless) |unless| try self.lookup(root, unless) else null else null;
    const receipts = by_hash orelse try blockAt(self, method.receipts, root);
    const end = if (method.range) |*range| try self.lookup(root, range.end) else null;
    return .{
        .lane = try historyLane(self, state, blocks, receipts),
        .newest = newestOf(self, .{ state, blocks, receipts, end }),
    };
}

/// The lane whose nodes have the history that the call reads, or null if all do. Every node has the genesis block, and
/// treats its own oldest block as "earliest".
fn historyLane(self: *Validator, state: ?*const Value, blocks: ?*const Value, receipts: ?*const Value) Error!?[]const u8 {
    const heights = &self.heights;
    for (
        [_]?*const Value{ state, blocks, receipts },
        [_]*const Past{ &heights.state, &heights.blocks, &heights.receipts },
        [_][]const u8{ "old-state", "old-blocks", "old-receipts" },
        [_][]const u8{ self.policy.archive_lane, self.policy.blocks_lane, self.policy.receipts_lane },
    ) |found, past, rule, lane| if (found) |value| {
        if (compare.isHash(value)) {
            if (past.old > past.first and !isNew(self, value.text)) return lane;
            continue;
        }
        const is_state = past == &heights.state;
        const number = if (is_state and value.is("earliest")) 0 else compare.quantity(value) orelse continue;
        if (number == 0 and !is_state) continue;
        if (number < past.first) return self.refuseWithLimit(rule, past.first);
        if (number < past.old) return lane;
    };
    return null;
}

/// True for the hash of a recent block or of one of its transactions, which all nodes have or soon will.
fn isNew(self: *const Validator, hash: []const u8) bool {
    return if (self.is_new) |callback| callback(self.pool, hash) else false;
}

fn newestOf(self: *const Validator, named: [4]?*const Value) i64 {
    if (self.heights.head < 0) return 0;
    var newest: i64 = 0;
    for (named) |found| if (found) |value| {
        if (compare.isHash(value)) return any_block;
        newest = @max(newest, compare.quantity(value) orelse 0);
    };
    return if (newest > self.heights.head - recent_blocks) newest else 0;
}
