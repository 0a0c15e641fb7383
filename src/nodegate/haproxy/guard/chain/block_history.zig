//! A node's recent blocks, with the times at which it is known to have had them. Pure.

const std = @import("std");
const assert = @import("../assertions.zig").assert;
const is_fuzzing = @import("../assertions.zig").is_fuzzing;
const verify = @import("../assertions.zig").verify;

/// A point in time that orders events of the same millisecond: `stamps_per_ms` times the ms, plus a sequence number.
pub const Stamp = u64;
const stamps_per_ms = 1024;

pub fn stampAt(ms: i64) Stamp {
    return @as(u64, @intCast(@max(0, ms))) *| stamps_per_ms;
}

/// `hash` is the first `hash_digits` digits of the block's hash, or 0 if that is unknown.
pub const Block = struct {
    height: u64 = 0,
    hash: u64 = 0,

    pub fn conflictsWith(self: Block, other: Block) bool {
        return self.height == other.height and self.hash != 0 and other.hash != 0 and self.hash != other.hash;
    }

    pub fn isAtLeast(self: Block, other: Block) bool {
        return self.height >= other.height and !self.conflictsWith(other);
    }

    /// The higher block; at the same height, the one whose hash is known.
    fn max(self: Block, other: Block) Block {
        if (self.height != other.height) return if (self.height > other.height) self else other;
        return if (self.hash != 0) self else other;
    }
};

pub const hash_digits = 12;

/// `Block.hash` for hexadecimal digits without a prefix.
pub fn parseHash(digits: []const u8) u64 {
    if (digits.len < hash_digits) return 0;
    return std.fmt.parseUnsigned(u64, digits[0..hash_digits], 16) catch 0;
}

/// What a response proves about a block that it names.
pub const Evidence = enum {
    /// Nothing: a receipt may be preconfirmed, and a block that is found by its hash may not be canonical.
    claim,
    /// The node has the block.
    present,
    /// The node had no newer block when the request started.
    head,
};

/// The node has had `block` at least `since` then. It was still the head at `head_at`, which is 0 if that is unknown.
const Record = struct { block: Block, since: Stamp, head_at: Stamp };
/// `block` was the node's head `at` that time. The node has had it at least `since` then.
const Head = struct { block: Block, at: Stamp, since: Stamp };
const max_records = 8;
const no_ceiling = std.math.maxInt(u64);

pub const History = struct {
    slots: [max_records]Record = undefined,
    count: usize = 0,
    /// When the node was last found to have dropped blocks, by a reorg or a rewind.
    reorg_at: Stamp = 0,
    /// Its highest block before that, and the height that it was then known to have.
    dropped_height: u64 = 0,
    kept_height: u64 = 0,
    /// Its `ceiling` before that.
    dropped_ceiling: u64 = no_ceiling,
    /// When its head was last found to be lower than before.
    rewound_at: Stamp = 0,
    /// Another node, or a backend of this one, went back at `doubted_at`. So blocks above `ceiling` do not count until
    /// this node shows them again.
    ceiling: u64 = no_ceiling,
    doubted_at: Stamp = 0,

    pub fn records(self: *const History) []const Record {
        return self.slots[0..self.count];
    }

    /// Add what a request has shown that `started` then and has `ended`. True if the node has dropped blocks.
    pub fn add(self: *History, block: Block, is_head: bool, started: Stamp, ended: Stamp) bool {
        verify(ended >= self.reorg_at);
        if (started < self.reorg_at) return false; // it may show the old branch
        var is_reorg = false;
        for (self.records()) |record| {
            const is_above_head = is_head and record.block.height > block.height and record.since < started;
            if (is_above_head) self.rewound_at = ended;
            if (is_above_head or record.block.conflictsWith(block)) is_reorg = true;
        }
        if (is_reorg) self.dropFrom(block.height, ended);
        if (started > self.doubted_at) self.ceiling = if (is_head) no_ceiling else @max(self.ceiling, block.height);
        const head_at = if (is_head) started else 0;
        for (self.slots[0..self.count]) |*record| if (std.meta.eql(record.block, block)) {
            record.head_at = @max(record.head_at, head_at);
            return false;
        };
        if (self.count == max_records) {
            std.mem.copyForwards(Record, self.slots[0 .. max_records - 1], self.slots[1..]);
            self.count -= 1;
        }
        self.slots[self.count] = .{ .block = block, .since = ended, .head_at = head_at };
        self.count += 1;
        if (is_fuzzing) self.verifyOneBranch();
        return is_reorg;
    }

    /// The records describe one chain: each block is there once, and never beside a rival.
    fn verifyOneBranch(self: *const History) void {
        for (self.records(), 0..) |record, index| {
            for (self.records()[0..index]) |earlier| {
                assert(!std.meta.eql(earlier.block, record.block));
                assert(!earlier.block.conflictsWith(record.block));
            }
        }
    }

    /// Forget the blocks from `height` on, which a reorg has replaced.
    pub fn dropFrom(self: *History, height: u64, at: Stamp) void {
        self.dropped_height = self.top().height;
        self.dropped_ceiling = self.ceiling;
        var kept: usize = 0;
        for (self.records()) |record| if (record.block.height < height) {
            self.slots[kept] = record;
            kept += 1;
        };
        self.count = kept;
        self.kept_height = height;
        self.reorg_at = at;
        if (is_fuzzing) assert(self.count == 0 or self.top().height < height);
    }

    /// The node may have dropped its blocks above `height`, as another one has.
    pub fn doubtAbove(self: *History, height: u64, at: Stamp) void {
        self.ceiling = @min(self.ceiling, height);
        self.doubted_at = at;
    }

    pub fn isDoubted(self: *const History) bool {
        return self.ceiling != no_ceiling;
    }

    /// True if the node has had a block of this height, and dropped blocks after `at`. A node that is behind goes
    /// through old reorgs late, which says nothing about newer blocks.
    pub fn hasDropped(self: *const History, height: u64, at: Stamp) bool {
        return self.reorg_at > at and self.dropped_height >= height;
    }

    /// True if the node's dropped blocks of this height were doubted before `at`. It has then only followed an earlier
    /// rewind. In a large pool, that may be noticed long afterwards.
    pub fn hasDroppedOnlyDoubted(self: *const History, height: u64, at: Stamp) bool {
        return self.doubted_at < at and self.dropped_ceiling < height;
    }

    /// The first head that was observed after `at`, and when: the node had no newer block until then. `with_hash`: a
    /// number alone does not count, since it hides a reorg at the same height.
    pub fn headAfter(self: *const History, at: Stamp, with_hash: bool) ?Head {
        var first: ?*const Record = null;
        for (self.records()) |*record| {
            if (record.head_at <= at or (with_hash and record.block.hash == 0)) continue;
            if (first == null or record.head_at < first.?.head_at) first = record;
        }
        const found = first orelse return null;
        return .{ .block = found.block, .at = found.head_at, .since = found.since };
    }

    /// The highest block on record, regardless of the ceiling.
    pub fn top(self: *const History) Block {
        var found: Block = .{};
        for (self.records()) |record| found = found.max(record.block);
        return found;
    }

    /// The highest block that the node is known to have had at `at`.
    pub fn highest(self: *const History, at: Stamp) Block {
        var found: Block = .{};
        for (self.records()) |record| {
            if (record.since > at or record.block.height > self.ceiling) continue;
            found = found.max(record.block);
        }
        verify(found.height <= self.ceiling);
        return found;
    }

    /// True if the node is known to have had exactly this block at `at`.
    pub fn contained(self: *const History, block: Block, at: Stamp) bool {
        for (self.records()) |record| if (record.since <= at and std.meta.eql(record.block, block)) return true;
        return false;
    }

    /// True if the node has shown a block of exactly this height, with or without its hash.
    pub fn hasHeight(self: *const History, height: u64) bool {
        for (self.records()) |record| if (record.block.height == height) return true;
        return false;
    }

    /// True if the node had shown a block above `height` before `at`, regardless of the ceiling.
    pub fn wasAbove(self: *const History, height: u64, at: Stamp) bool {
        for (self.records()) |record| if (record.block.height > height and record.since < at) return true;
        return false;
    }

    /// True if the node has first shown another block of this height after `at`.
    pub fn hasRivalSince(self: *const History, block: Block, at: Stamp) bool {
        for (self.records()) |record| if (record.since > at and record.block.conflictsWith(block)) return true;
        return false;
    }

    /// The node's block at this height. Its hash is 0 if that is unknown.
    pub fn blockAt(self: *const History, height: u64) Block {
        for (self.records()) |record| {
            if (record.block.height == height and record.block.hash != 0) return record.block;
        }
        return .{ .height = height };
    }
};
