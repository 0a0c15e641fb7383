//! Which of a pool's competing blocks is the newer one. Pure.
//!
//! Only the nodes know their fork choice. So the block of a height that was seen last counts as its winner, and the
//! others as orphans. That is a guess, since a node that lags may show an orphan late. The fork is *decided* once a
//! node has replaced one of the blocks with the winner.

const std = @import("std");
const Block = @import("block_history.zig").Block;
const assert = @import("assertions.zig").assert;
const is_fuzzing = @import("assertions.zig").is_fuzzing;
const verify = @import("assertions.zig").verify;

const max_heights = 64;

/// The hashes of the blocks at one height. `winner` is 0 after a rewind.
const Rivals = struct {
    height: u64 = 0,
    winner: u64 = 0,
    orphans: [3]u64 = @splat(0),
    is_decided: bool = true,

    fn hasOrphan(self: *const Rivals, hash: u64) bool {
        return hash != 0 and std.mem.findScalar(u64, &self.orphans, hash) != null;
    }

    fn isFork(self: *const Rivals) bool {
        return self.winner != 0 and !std.mem.allEqual(u64, &self.orphans, 0);
    }

    fn setWinner(self: *Rivals, hash: u64) void {
        for (&self.orphans) |*orphan| {
            if (orphan.* == hash) orphan.* = 0;
        }
        if (self.winner != 0) self.orphans = .{ self.winner, self.orphans[0], self.orphans[1] };
        self.winner = hash;
        if (is_fuzzing) assert(!self.hasOrphan(self.winner));
    }
};

pub const Branches = struct {
    slots: [max_heights]Rivals = @splat(.{}),
    /// The greatest height at which a block has replaced another; 0 if there is none.
    fork_height: u64 = 0,

    fn find(self: *const Branches, height: u64) ?*const Rivals {
        const rivals = &self.slots[height % max_heights];
        return if (rivals.height == height) rivals else null;
    }

    /// Record that a node has `block` on its chain. `previous` is the hash that this node had at that height, or 0.
    pub fn add(self: *Branches, block: Block, previous: u64) void {
        if (block.hash == 0) return;
        const rivals = &self.slots[block.height % max_heights];
        if (rivals.height != block.height) rivals.* = .{ .height = block.height };
        if (rivals.winner == block.hash) {
            if (rivals.hasOrphan(previous)) rivals.is_decided = true;
            return;
        }
        if (rivals.winner != 0) self.fork_height = @max(self.fork_height, block.height);
        const is_node_behind = rivals.hasOrphan(block.hash) and rivals.winner != 0 and rivals.winner != previous;
        if (is_node_behind) return;
        rivals.is_decided = rivals.winner == 0 or rivals.winner == previous;
        rivals.setWinner(block.hash);
        if (is_fuzzing) assert(self.isWinner(block));
    }

    /// The chain has gone back to `height`. A fork up to that height remains.
    pub fn rewind(self: *Branches, height: u64) void {
        self.fork_height = 0;
        for (&self.slots) |*rivals| {
            if (rivals.height > height) {
                rivals.setWinner(0);
                rivals.is_decided = true;
            } else if (rivals.isFork()) {
                self.fork_height = @max(self.fork_height, rivals.height);
            }
        }
        verify(self.fork_height <= height);
    }

    /// Its hash is 0 if no block of this height is known.
    pub fn winnerAt(self: *const Branches, height: u64) Block {
        const rivals = self.find(height) orelse return .{ .height = height };
        return .{ .height = height, .hash = rivals.winner };
    }

    pub fn isWinner(self: *const Branches, block: Block) bool {
        return block.hash != 0 and self.winnerAt(block.height).hash == block.hash;
    }

    pub fn isOrphan(self: *const Branches, block: Block) bool {
        const rivals = self.find(block.height) orelse return false;
        return rivals.hasOrphan(block.hash);
    }

    /// False if it is only a guess which block of this height is the newest.
    pub fn isDecided(self: *const Branches, height: u64) bool {
        const rivals = self.find(height) orelse return true;
        return rivals.is_decided;
    }

    /// True if a node with the head `block` is known to be further than one with the head `other`.
    pub fn isNewer(self: *const Branches, block: Block, other: Block) bool {
        if (block.height != other.height) return block.height > other.height;
        return self.isWinner(block) and self.isOrphan(other) and self.isDecided(block.height);
    }

    /// True if the block has not been seen before, but another one of its height has.
    pub fn isNewRival(self: *const Branches, block: Block) bool {
        return self.winnerAt(block.height).conflictsWith(block) and !self.isOrphan(block);
    }
};
