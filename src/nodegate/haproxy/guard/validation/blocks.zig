//! Block-aware routing: the blocks that a call needs, and the lane whose nodes have them.

const std = @import("std");
const compare = @import("compare.zig");
const contract = @import("../contract.zig");
const json = @import("json.zig");
const policies = @import("policy.zig");
const search = @import("search.zig");
const Validator = @import("validator.zig").Validator;
const assert = @import("../assertions.zig").assert;
const verify = @import("../assertions.zig").verify;
const any_block = contract.any_block;
const Value = json.Value;
const Error = json.Error;
const Method = policies.Method;
const Path = policies.Path;

/// How far back a pool's nodes keep one type of data, such as state or receipts. All nodes have it from the height
/// `old` on, only some between `first` and `old`, and none below `first`.
pub const Past = extern struct { old: i64 = 0, first: i64 = 0 };
/// A sentinel for the height below which only some nodes can serve a read (`Past.old`). It is used if a node ignores
/// the block parameter: every read at a specific block then counts as old, and so avoids that node.
const all_blocks = 1 << 53;
/// A pool's current heights, and how much history its nodes keep.
pub const Heights = extern struct {
    /// The height of the pool's head; -1 if unknown.
    head: i64 = -1,
    state: Past = .{},
    blocks: Past = .{},
    receipts: Past = .{},
    /// The newest finalised block; -1 if unknown.
    final: i64 = -1,
    /// The newest block that the persistent cache may store; -1 while that cache is not in use.
    cacheable: i64 = -1,
    /// True if the nodes may be on different forks, so that their heights do not show which of them has a given block
    /// hash.
    is_contested: bool = false,
};

/// The routing constraints that follow from the blocks which a call reads.
///
/// - `lane`: the lane to use if the call reads old blocks that only some nodes have.
/// - `newest`: the height of the newest block that the call needs.
/// - `may_be_missing`: no node is sure to have the requested block. The call may need a retry, so it is split from its
///   batch.
/// - `state`: the argument that names the block whose state the call reads.
pub const Blocks = struct {
    lane: ?[]const u8 = null,
    newest: i64 = 0,
    may_be_missing: bool = false,
    state: ?*const Value = null,
};

/// A sentinel in place of the height of the newest block that a call needs. It means that the call reads pending state,
/// which includes a client's transaction for certain only on the node that received it.
pub const pending = contract.pending_block;
/// A flag, added as an offset to the height of the newest block that a call needs: only a node that has this block may
/// serve the call. It is set for a range, as in `eth_getLogs`, which a node without the last block would silently cut
/// short.
pub const required = contract.required_block;
const max_block = any_block - 1;

comptime {
    // These sentinels stand in for the height that a call needs, and a batch takes the maximum over its calls. So a
    // sentinel with stricter routing must be the greater number.
    assert(any_block < pending);
    assert(pending < required);
}

/// Number of blocks below the pool's head that some nodes may still lack.
const recent_blocks = 128;

/// Minimum length of a string that counts as a hash. No height is this long, in any encoding.
pub const min_hash_bytes = 32;

/// Parse an argument as a block height, in hex or decimal as the policy says; null if it is not a height.
pub fn heightOf(self: *const Validator, value: *const Value) ?i64 {
    if (!self.policy.decimal) return compare.quantity(value);
    const number = switch (value.kind) {
        .integer => value.number,
        .string => decimalHeight(value.text) orelse return null,
        else => return null,
    };
    return if (number < 0 or number > json.max_integer) null else number;
}

fn decimalHeight(text: []const u8) ?i64 {
    return if (text.len < min_hash_bytes) compare.decimal(text) else null;
}

fn isHash(self: *const Validator, value: *const Value) bool {
    if (!self.policy.decimal) return compare.isHash(value);
    return value.kind == .string and value.text.len >= min_hash_bytes;
}

pub fn namesOtherBlock(self: *Validator, method: *const Method, root: ?*const Value) Error!bool {
    const value = try self.lookup(root, method.block orelse return false) orelse return false;
    return !value.is("latest");
}

/// True for a call that returns the `safe` or `finalized` block. The relay handles these calls, to keep the returned
/// height from decreasing when nodes differ.
pub fn readsFinality(self: *Validator, method: *const Method, root: ?*const Value) Error!bool {
    if (method.height == null or self.heights.final < 0 or self.policy.decimal) return false;
    const path = method.block orelse return false;
    // A `safe` or `finalized` tag counts only as the call's first positional argument, because the relay, which handles
    // these calls, looks for it only there.
    if (path.parts.len != 1 or path.parts[0].index != 0) return false;
    const value = try self.lookup(root, path) orelse return false;
    return value.is("finalized") or value.is("safe");
}

/// Return the argument that identifies a block or transaction by number, tag or hash. For an EIP-1898 object, return
/// the field that geth reads: `blockNumber` or `blockHash`, ignoring case and null values.
pub fn blockAt(self: *Validator, path: ?Path, root: ?*const Value) Error!?*const Value {
    const value = try self.lookup(root, path orelse return null) orelse return null;
    if (value.kind != .object) return value;
    var at = self.firstChild(value);
    for (0..value.count) |_| {
        const field = &self.values[at];
        at = field.next;
        if (field.kind == .null) continue;
        if (json.eqlIgnoreCase(field.name, "blockNumber") or json.eqlIgnoreCase(field.name, "blockHash")) return field;
    }
    return null;
}

/// Return the block hash that a call gives instead of a range, such as a log filter's `blockHash`; null if there is
/// none.
pub fn hashInsteadOfRange(self: *Validator, method: *const Method, root: ?*const Value) Error!?*const Value {
    const range = if (method.range) |*range| range else return null;
    return self.lookup(root, range.unless orelse return null);
}

pub fn blocksNeeded(self: *Validator, method: *const Method, root: ?*const Value) Error!Blocks {
    if (method.search_height != null) return blocksOfSearch(self, method, root);
    const state = try blockAt(self, method.state, root);
    const blocks = try blockAt(self, method.blocks, root);
    const by_hash = try hashInsteadOfRange(self, method, root);
    const receipts = by_hash orelse try blockAt(self, method.receipts, root);
    const end = if (method.range) |*range| try self.lookup(root, range.end) else null;
    const lane = try historyLane(self, state, blocks, receipts) orelse try laneFromGenesis(self, method, receipts);
    var needed: Blocks = .{ .lane = if (lane != null) method.old_lane orelse lane else null, .state = state };
    if (self.heights.head < 0) return needed;
    const last_block = if (by_hash == null and end != null) heightOf(self, end.?) else null;
    if (last_block) |last| {
        needed.newest = required + @min(last, max_block);
        needed.may_be_missing = last > self.heights.head;
    } else {
        needed.newest = newestOf(self, .{ state, blocks, receipts });
        const may_be_pruned = method.hash_lookup and lane != null;
        needed.may_be_missing = needed.newest == any_block and (self.heights.is_contested or may_be_pruned);
    }
    // The needed height must fit into its fixed-width field in the guard's output for HAProxy.
    verify(needed.newest >= 0 and needed.newest <= required + max_block);
    return needed;
}

/// Return the height of the block whose state a call reads; null if the call reads the current state, or none. A block
/// hash does not show its age, so it counts as the oldest block whose state the pool has.
pub fn stateHeight(self: *const Validator, needed: Blocks) ?i64 {
    const value = needed.state orelse return null;
    if (isHash(self, value) or value.is("earliest")) return self.heights.state.first;
    const height = heightOf(self, value) orelse return null;
    return if (height == 0 and self.policy.decimal) null else height;
}

/// Return the routing constraints of an event search, such as `tx.height>=5`. A search that reaches old blocks goes to
/// the least-pruned nodes, because others would silently omit matches. Unlike a read of a block, a search is not
/// refused if it starts below every node's oldest block. A recent last block is required, as for a range of logs.
noinline fn blocksOfSearch(self: *Validator, method: *const Method, root: ?*const Value) Error!Blocks {
    const query = try self.lookup(root, method.receipts orelse method.blocks orelse return .{}) orelse return .{};
    const past = if (method.receipts != null) self.heights.receipts else self.heights.blocks;
    const text = if (query.kind == .escaped) query.text[1 .. query.text.len - 1] else query.text;
    const bound = search.heightBound(text, method.search_height.?);
    const head = self.heights.head;
    // A last block far beyond the head only says that the search has no end.
    const is_recent = head >= 0 and @abs(bound.highest -| head) < recent_blocks;
    const named = if (is_recent and bound.highest > 0) required + @min(bound.highest, max_block) else 0;
    // Any node may serve a search that starts in the newer half of the blocks that all nodes had at their last probe.
    // The older half is a safety margin, because nodes keep pruning between probes.
    const safe = past.old + @divFloor(@max(0, head - past.old), 2);
    if (past.old <= past.first or bound.lowest >= safe) return .{ .newest = named };
    const lane = if (method.receipts != null) self.policy.receipts_lane else self.policy.blocks_lane;
    const reaches_head = head >= 0 and named == 0 and bound.highest != bound.lowest;
    return .{ .lane = method.old_lane orelse lane, .newest = if (reaches_head) any_block else named };
}

/// Return the routing constraints of a REST request that names a block in its path. An old block number goes to the
/// nodes that keep it, because a pruned node's "not found" would look like an empty slot. A hash may go to any node,
/// since its "not found" can simply be retried.
pub fn blocksOfPath(self: *Validator, method: *const Method) Error!Blocks {
    const path = method.blocks orelse return .{};
    var segments = std.mem.splitScalar(u8, self.path, '/');
    for (0..path.parts[0].index orelse return .{}) |_| _ = segments.next();
    const segment = segments.next() orelse return .{};
    const number = compare.decimal(segment) orelse return .{};
    const block = number *| method.epoch_length;
    const past = self.heights.blocks;
    const is_genesis = block == 0 and method.epoch_length == 1;
    if (is_genesis or block >= past.old) return .{};
    if (block < past.first) return self.refuseWithLimit("old-blocks", past.first);
    return .{ .lane = method.old_lane orelse self.policy.blocks_lane };
}

/// Return the lane whose nodes have the old state, block or receipts that a call reads; null if any node will do.
/// Refuse the call if no node has them.
///
/// Block 0 and "earliest" need a node with old data only for state reads: every node has the genesis block itself, and
/// takes "earliest" for its own oldest block. In APIs with decimal heights, any node may serve height 0, because it may
/// mean the latest block.
fn historyLane(
    self: *Validator,
    state: ?*const Value,
    blocks: ?*const Value,
    receipts: ?*const Value,
) Error!?[]const u8 {
    const heights = &self.heights;
    for (
        [_]?*const Value{ state, blocks, receipts },
        [_]*const Past{ &heights.state, &heights.blocks, &heights.receipts },
        [_][]const u8{ "old-state", "old-blocks", "old-receipts" },
        [_][]const u8{ self.policy.archive_lane, self.policy.blocks_lane, self.policy.receipts_lane },
    ) |found, past, rule, lane| if (found) |value| {
        const is_state = past == &heights.state;
        const is_ignored = is_state and past.old < past.first;
        if (isHash(self, value)) {
            if (is_ignored and !isNew(self, value.text)) return self.refuseWithLimit(rule, past.first);
            if (past.old == all_blocks or (past.old > past.first and !isNew(self, value.text))) return lane;
            continue;
        }
        if (value.is("safe") or value.is("finalized")) {
            if (is_ignored and heights.final < past.first) return self.refuseWithLimit(rule, past.first);
            if (past.old == all_blocks) return lane;
        }
        const number = if (is_state and value.is("earliest")) 0 else heightOf(self, value) orelse continue;
        if (number == 0 and (!is_state or self.policy.decimal)) continue;
        if (number < past.first) return self.refuseWithLimit(rule, past.first);
        if (number < past.old) return lane;
    };
    return null;
}

/// Return the lane of the nodes with the oldest logs if a call's range starts at block 0 or "earliest"; null if any
/// node will do. Refuse the call if the pool's logs reach less far back than its blocks, because nodes would silently
/// omit the pruned logs.
fn laneFromGenesis(self: *Validator, method: *const Method, start: ?*const Value) Error!?[]const u8 {
    const value = start orelse return null;
    if (method.range == null or isHash(self, value)) return null;
    if (!value.is("earliest") and heightOf(self, value) != 0) return null;
    const past = self.heights.receipts;
    if (past.first > @max(1, self.heights.blocks.first)) return self.refuseWithLimit("old-receipts", past.first);
    return if (past.old > past.first) self.policy.receipts_lane else null;
}

/// True for the hash of a recent block or of one of its transactions, which all nodes have or soon will.
fn isNew(self: *const Validator, hash: []const u8) bool {
    return if (self.find_recent) |find| find(self.pool, hash).is_new else false;
}

fn newestOf(self: *const Validator, named: [3]?*const Value) i64 {
    var newest: i64 = 0;
    for (named) |found| if (found) |value| {
        if (isHash(self, value)) return any_block;
        if (value.is("pending")) return pending;
        newest = @max(newest, @min(heightOf(self, value) orelse 0, max_block));
    };
    // A real height must stay below the sentinels that stand for a block hash or for pending state.
    verify(newest < any_block);
    return if (newest > self.heights.head - recent_blocks) newest else 0;
}
