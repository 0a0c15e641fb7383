//! A pool's *tip*: the newest block that a trusted node has returned to this gateway. The gateways of a cluster
//! exchange theirs (`routing/tips.zig`), so that a call for a transaction or block finds what another gateway's client
//! has just seen. Pure.

const floors = @import("floors.zig");
const Block = @import("block_history.zig").Block;

/// The newest block that a trusted node has returned to a gateway. The fields are 32 bits wide, because gateways
/// exchange them through a stick table.
pub const Tip = struct {
    /// The server id of the node that has returned this block; 0 if there is none.
    node: u32 = 0,
    height: u32 = 0,
    /// The low bits of the block's hash; 0 if unknown.
    hash: u32 = 0,
    /// The server id of the node whose response contained a number that may be a newer block's height
    /// (`guessed_height`); 0 if there is none.
    guessed_node: u32 = 0,
    /// A number above `height` that a response contained and that may be a block height, such as a numeric result in a
    /// batch; 0 if there is none. It is kept apart from `height`, because a client can forge it.
    guessed_height: u32 = 0,

    pub fn at(node: u64, block: Block) Tip {
        return .{ .node = @truncate(node), .height = @truncate(block.height), .hash = @truncate(block.hash) };
    }

    /// Update the gateway's newest known block with one that `node` has returned. `is_rival` is true if the returned
    /// block competes with a known one of its height.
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

    /// True if this block's hash is known, and the hash of `block`, which has the same height, is different or unknown.
    pub fn mayDifferFrom(self: Tip, block: Block) bool {
        return self.hash != 0 and self.hash != @as(u32, @truncate(block.hash));
    }
};
