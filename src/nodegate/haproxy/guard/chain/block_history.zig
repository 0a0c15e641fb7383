//! A node's recent blocks, with the times at which it is known to have had them. Pure.

const std = @import("std");
const assert = @import("../assertions.zig").assert;
const is_fuzzing = @import("../assertions.zig").is_fuzzing;
const verify = @import("../assertions.zig").verify;

/// A monotonic timestamp that also orders events within one millisecond: the time in ms, times 1024, plus a sequence
/// number.
pub const Stamp = u64;
const stamps_per_ms = 1024;

pub fn stampAt(ms: i64) Stamp {
    return @as(u64, @intCast(@max(0, ms))) *| stamps_per_ms;
}

/// A block's identity: its height and a short form of its hash.
pub const Block = struct {
    height: u64 = 0,
    /// The block's hash, shortened to 12 hexadecimal digits and read as a number; 0 if unknown.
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

/// Parse the first digits of a hexadecimal hash without `0x` into a `Block.hash`; 0 if they are invalid or too few.
pub fn parseHash(digits: []const u8) u64 {
    if (digits.len < hash_digits) return 0;
    return std.fmt.parseUnsigned(u64, digits[0..hash_digits], 16) catch 0;
}

/// What a response proves about a block that it names.
pub const Evidence = enum {
    /// The response only mentions the block, and proves nothing: a transaction receipt may be preconfirmed, and a block
    /// that is found by its hash may not be canonical.
    claim,
    /// The node has the block.
    present,
    /// The block is the node's head: the node had no newer one when the request started.
    head,
};

/// A block that a node is known to have.
///
/// - `since`: the earliest time at which the node is known to have had the block.
/// - `head_at`: the latest time at which the block is known to have been the node's head; 0 if there is none.
const Record = struct { block: Block, since: Stamp, head_at: Stamp };
/// An observation of a node's head.
///
/// - `at`: a time at which the block was the head.
/// - `since`: the earliest time at which the node is known to have had the block.
const Head = struct { block: Block, at: Stamp, since: Stamp };
const max_records = 8;
const no_ceiling = std.math.maxInt(u64);

pub const History = struct {
    slots: [max_records]Record = undefined,
    count: usize = 0,
    /// When the guard last found that the node had lost blocks: a reorg had replaced them, or the node's head had
    /// fallen.
    reorg_at: Stamp = 0,
    /// The height of the node's highest block before its last reorg.
    dropped_height: u64 = 0,
    /// The height that the node was known to have just after its last reorg.
    kept_height: u64 = 0,
    /// The height above which the node was expected to lose its blocks, just before its last reorg was noticed. For
    /// example, it is 100 if another node's head had already fallen to 100. The largest u64 if no loss was expected.
    dropped_ceiling: u64 = no_ceiling,
    /// When the node was last found to have rewound, that is, to have a lower head than before.
    rewound_at: Stamp = 0,
    /// The height above which the guard ignores the node's known blocks until the node returns them again, because it
    /// may have lost them. Normally there is no limit. One is set when another node's head falls, or when one of
    /// several backends behind this node's address turns out to lag.
    ceiling: u64 = no_ceiling,
    /// When the guard last found a sign that the node may have lost its newest blocks, such as a fall of another node's
    /// head.
    doubted_at: Stamp = 0,

    pub fn records(self: *const History) []const Record {
        return self.slots[0..self.count];
    }

    /// Record a block from one of the node's responses, and return true if it reveals that the node has dropped blocks.
    /// `started` and `ended` are the times of the request.
    pub fn add(self: *History, block: Block, is_head: bool, started: Stamp, ended: Stamp) bool {
        verify(ended >= self.reorg_at);
        // The response to a request that started before the node's last reorg may be from the old branch, so it is
        // ignored.
        if (started < self.reorg_at) return false;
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

    /// Assert that the node's stored blocks form one chain: no block is there twice, and no height has two different
    /// hashes.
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

    /// Ignore the node's known blocks above `height` until it returns them again, because it may have lost them.
    pub fn doubtAbove(self: *History, height: u64, at: Stamp) void {
        self.ceiling = @min(self.ceiling, height);
        self.doubted_at = at;
    }

    pub fn isDoubted(self: *const History) bool {
        return self.ceiling != no_ceiling;
    }

    /// True if the node may have lost its block at `height` in a reorg after the time `at`. A reorg does not count if
    /// the node had not reached `height` yet, as when a lagging node goes through an old reorg late.
    pub fn hasDropped(self: *const History, height: u64, at: Stamp) bool {
        return self.reorg_at > at and self.dropped_height >= height;
    }

    /// True if the node's last reorg was no surprise for its block at `height`: before the time `at`, the guard already
    /// expected the node to lose that block.
    ///
    /// For example, all nodes go back from block 105 to 100. The guard notices this on one node at once, and on this
    /// node only at its next probe. The second observation must not count as a new reorg.
    pub fn hasDroppedOnlyDoubted(self: *const History, height: u64, at: Stamp) bool {
        return self.doubted_at < at and self.dropped_ceiling < height;
    }

    /// The node's first head that was observed after the time `at`, or null. It is the newest block that the node can
    /// have used for any response up to `at`.
    ///
    /// If `with_hash` is set, heads whose hash is unknown are skipped: a height alone does not reveal that a reorg has
    /// replaced the block.
    pub fn headAfter(self: *const History, at: Stamp, with_hash: bool) ?Head {
        var first: ?*const Record = null;
        for (self.records()) |*record| {
            if (record.head_at <= at or (with_hash and record.block.hash == 0)) continue;
            if (first == null or record.head_at < first.?.head_at) first = record;
        }
        const found = first orelse return null;
        return .{ .block = found.block, .at = found.head_at, .since = found.since };
    }

    /// The highest block that the node has recently returned, even if the guard suspects that the node has lost it
    /// since.
    pub fn top(self: *const History) Block {
        var found: Block = .{};
        for (self.records()) |record| found = found.max(record.block);
        return found;
    }

    /// The highest block that the node is known to have had at the time `at`, ignoring blocks that it is suspected of
    /// having lost since.
    pub fn highest(self: *const History, at: Stamp) Block {
        var found: Block = .{};
        for (self.records()) |record| {
            if (record.since > at or record.block.height > self.ceiling) continue;
            found = found.max(record.block);
        }
        verify(found.height <= self.ceiling);
        return found;
    }

    /// True if the node is known to have had exactly this block at the time `at`.
    pub fn contained(self: *const History, block: Block, at: Stamp) bool {
        for (self.records()) |record| if (record.since <= at and std.meta.eql(record.block, block)) return true;
        return false;
    }

    /// True if the node has recently returned a block of exactly this height, with or without its hash.
    pub fn hasHeight(self: *const History, height: u64) bool {
        for (self.records()) |record| if (record.block.height == height) return true;
        return false;
    }

    /// True if the node had returned a block above `height` before the time `at`, even one that it may have lost since.
    pub fn wasAbove(self: *const History, height: u64, at: Stamp) bool {
        for (self.records()) |record| if (record.block.height > height and record.since < at) return true;
        return false;
    }

    /// True if the node has a different block at the height of `block`, and first returned it after the time `at`.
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
