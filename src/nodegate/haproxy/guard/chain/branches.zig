//! Which of a pool's competing blocks is the newer one. Pure.
//!
//! The guard cannot see the nodes' fork choice, so it infers it. If a node returns block A and later block B of the
//! same height, A has been *replaced*, and is an orphan. Among the blocks that no node has replaced, the one that
//! appeared last counts as canonical (the *winner*). That is a guess, since a lagging node may return an orphan late.
//! The fork is *decided* once all blocks but one have been replaced.

const std = @import("std");
const Block = @import("block_history.zig").Block;
const assert = @import("../assertions.zig").assert;
const is_fuzzing = @import("../assertions.zig").is_fuzzing;
const verify = @import("../assertions.zig").verify;

const max_heights = 64;
const max_rivals = 5;

/// The competing blocks at one height.
const Rivals = struct {
    height: u64 = 0,
    /// The hashes of the competing blocks, starting with the most recently discovered one. Unused slots are 0.
    hashes: [max_rivals]u64 = @splat(0),
    /// For each competing block, whether some node has dropped it in a reorg. True for unused slots.
    is_replaced: [max_rivals]bool = @splat(true),

    fn indexOf(self: *const Rivals, hash: u64) ?usize {
        return if (hash == 0) null else std.mem.findScalar(u64, &self.hashes, hash);
    }

    /// The hash of the block that counts as canonical at this height: the last to appear, among those that no node has
    /// dropped in a reorg. 0 if all were dropped, as when the chain has gone back below this height.
    fn winner(self: *const Rivals) u64 {
        const index = std.mem.findScalar(bool, &self.is_replaced, false) orelse return 0;
        return self.hashes[index];
    }

    fn isFork(self: *const Rivals) bool {
        return self.hashes[1] != 0 and self.winner() != 0;
    }

    fn isDecided(self: *const Rivals) bool {
        return std.mem.countScalar(bool, &self.is_replaced, false) <= 1;
    }

    /// Record that a node has the block with this hash. `previous` is the node's earlier hash at this height, or 0.
    fn add(self: *Rivals, hash: u64, previous: u64) void {
        if (previous != hash) {
            if (self.indexOf(previous)) |index| self.is_replaced[index] = true;
        }
        if (self.indexOf(hash)) |index| {
            // A node may return a block that another node has dropped in a reorg. Normally it is just late with that
            // reorg, and the block stays an orphan. The block becomes canonical again only if all its competitors were
            // dropped too.
            if (self.winner() == 0) self.is_replaced[index] = false;
            return;
        }
        std.mem.rotate(u64, &self.hashes, max_rivals - 1);
        std.mem.rotate(bool, &self.is_replaced, max_rivals - 1);
        self.hashes[0] = hash;
        self.is_replaced[0] = false;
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
        // Heights share the slots of a ring buffer. An old block, such as the genesis block, is ignored so that it does
        // not evict a recent one.
        if (block.height < rivals.height and rivals.winner() != 0) return;
        if (rivals.height != block.height) rivals.* = .{ .height = block.height };
        const has_rival = rivals.winner() != 0 and rivals.winner() != block.hash;
        if (has_rival) self.fork_height = @max(self.fork_height, block.height);
        rivals.add(block.hash, previous);
        if (is_fuzzing) assert(self.isWinner(block) != self.isOrphan(block));
    }

    /// Record that the chain has gone back to `height`: all higher blocks become orphans. Forks at or below `height`
    /// are still remembered.
    pub fn rewind(self: *Branches, height: u64) void {
        self.fork_height = 0;
        for (&self.slots) |*rivals| {
            if (rivals.height > height) {
                rivals.is_replaced = @splat(true);
            } else if (rivals.isFork()) {
                self.fork_height = @max(self.fork_height, rivals.height);
            }
        }
        verify(self.fork_height <= height);
    }

    /// The block that counts as canonical at this height. Its hash is 0 if none is known.
    pub fn winnerAt(self: *const Branches, height: u64) Block {
        const rivals = self.find(height) orelse return .{ .height = height };
        return .{ .height = height, .hash = rivals.winner() };
    }

    /// True if the block has been recorded, whether it counts as canonical or as an orphan.
    pub fn contains(self: *const Branches, block: Block) bool {
        const rivals = self.find(block.height) orelse return false;
        return rivals.indexOf(block.hash) != null;
    }

    pub fn isWinner(self: *const Branches, block: Block) bool {
        return block.hash != 0 and self.winnerAt(block.height).hash == block.hash;
    }

    pub fn isOrphan(self: *const Branches, block: Block) bool {
        const rivals = self.find(block.height) orelse return false;
        return rivals.indexOf(block.hash) != null and rivals.winner() != block.hash;
    }

    /// True if the chain has gone back below `block`, and has no replacement at that height yet.
    pub fn isRewound(self: *const Branches, block: Block) bool {
        return self.isOrphan(block) and self.winnerAt(block.height).hash == 0;
    }

    /// True if `block` may be the winner of a fork: another block of its height is known, and no node has dropped
    /// `block` in a reorg.
    pub fn mayHaveWon(self: *const Branches, block: Block) bool {
        const rivals = self.find(block.height) orelse return false;
        const index = rivals.indexOf(block.hash) orelse return false;
        return rivals.isFork() and !rivals.is_replaced[index];
    }

    /// True if `block` has lost a fork: a node has dropped it in a reorg, and a competitor of its height remains.
    pub fn hasLost(self: *const Branches, block: Block) bool {
        const rivals = self.find(block.height) orelse return false;
        const index = rivals.indexOf(block.hash) orelse return false;
        return rivals.isFork() and rivals.is_replaced[index];
    }

    /// True if the canonical block at `height` is not in dispute: nodes have reorged away from all known blocks of that
    /// height but at most one.
    pub fn isDecided(self: *const Branches, height: u64) bool {
        const rivals = self.find(height) orelse return true;
        return rivals.isDecided();
    }

    /// True if it is known which of two competing blocks of one height is the newer. It is unknown while several blocks
    /// of that height may still be canonical, and if reorgs have replaced both blocks with a third.
    pub fn areOrdered(self: *const Branches, block: Block, other: Block) bool {
        return self.isDecided(block.height) and !(self.hasLost(block) and self.hasLost(other));
    }

    /// True if a node with the head `block` is known to be ahead of one with the head `other`: `block` is higher, or
    /// has replaced `other` in a reorg.
    pub fn isNewer(self: *const Branches, block: Block, other: Block) bool {
        if (block.height != other.height) return block.height > other.height;
        return self.isWinner(block) and self.isOrphan(other) and self.isDecided(block.height);
    }

    /// True if the block has not been seen before, but another one of its height has.
    pub fn isNewRival(self: *const Branches, block: Block) bool {
        return self.winnerAt(block.height).conflictsWith(block) and !self.isOrphan(block);
    }
};
