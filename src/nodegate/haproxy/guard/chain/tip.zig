//! A pool's *tip*: the newest block that a trusted node has shown to this gateway. The gateways of a cluster exchange
//! theirs (`routing/tips.zig`), so that a lookup finds what another gateway's client has just seen. Pure.

const floors = @import("floors.zig");
const Block = @import("block_history.zig").Block;

/// The newest block that a trusted node has shown to a gateway. The fields have the 32 bits of a stick table's columns.
pub const Tip = struct {
    /// The server id of the node that has shown the block; 0 if there is none.
    node: u32 = 0,
    height: u32 = 0,
    /// The low bits of the block's hash; 0 if unknown.
    hash: u32 = 0,
    /// The server id of the node whose response had `guessed_height`; 0 if there is none.
    guessed_node: u32 = 0,
    /// A greater height that a response may have shown. It is kept apart, because a client can choose such a number.
    guessed_height: u32 = 0,

    pub fn at(node: u64, block: Block) Tip {
        return .{ .node = @truncate(node), .height = @truncate(block.height), .hash = @truncate(block.hash) };
    }

    /// Update the tip with a block that `node` has shown. `is_rival` is true if the block competes with a known one.
    pub fn record(self: *Tip, node: u64, shown: floors.Shown, is_rival: bool) void {
        const block = shown.block;
        if (shown.evidence == .claim and block.hash == 0) return self.guess(node, block.height);
        const adds_hash = block.height == self.height and block.hash != 0 and (self.hash == 0 or is_rival);
        if (block.height <= self.height and !adds_hash) return;
        const previous = self.*;
        self.* = .at(node, block);
        self.guess(previous.guessed_node, previous.guessed_height);
    }

    pub fn guess(self: *Tip, node: u64, height: u64) void {
        if (height <= self.height or height == self.guessed_height) return;
        self.guessed_node = @truncate(node);
        self.guessed_height = @truncate(height);
    }

    /// True if the tip has a hash that `block`, which is of the same height, is not known to share.
    pub fn mayDifferFrom(self: Tip, block: Block) bool {
        return self.hash != 0 and self.hash != @as(u32, @truncate(block.hash));
    }
};
