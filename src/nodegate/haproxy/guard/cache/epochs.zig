//! Caching for an epoch: results that outlive the head, such as IOTA's gas price, but never the chain's epoch.
//!
//! An epoch cannot end before it is due, so the cache need not be notified of its end: it stops at that time,
//! and resumes when the daemon reports the next epoch. See docs/decisions/caching.md. Times are in ms.

const node_heights = @import("../chain/node_heights.zig");
const Read = @import("../chain/floors.zig").Read;

/// How a method's result depends on the epoch.
pub const Dependence = enum {
    /// The method is not cached for an epoch.
    none,
    /// Only a new epoch can change the result.
    constant,
    /// The result also changes within an epoch, so a cached one may be slightly out of date.
    changing,
};

/// How many blocks a node with several backends must be into an epoch before its results are cached. Until then, a
/// lagging backend may still return those of the previous epoch.
const backend_lag_blocks = 300;

/// A pool's current epoch, as the daemon last reported it.
pub const Epoch = extern struct {
    number: u64 = 0,
    /// A node that has this block is in the epoch.
    first_height: u64 = 0,
    /// When the epoch may end. Nothing is cached or served from then on.
    until: i64 = 0,
    /// The pool's settings allow caching results that change within an epoch.
    allows_changing: bool = false,

    /// True if results with this dependence on the epoch may be cached and served now.
    pub fn covers(self: Epoch, dependence: Dependence, now: i64) bool {
        return now < self.until and (dependence != .changing or self.allows_changing);
    }

    /// The height that the node of `read` had when that request started; null unless it was in this epoch by then.
    pub fn heightAt(self: Epoch, pool_name: []const u8, read: Read) ?u64 {
        defer node_heights.unlock();
        const pool = node_heights.lock(pool_name) orelse return null;
        const node = pool.byId(read.node) orelse return null;
        const height = node.history.highest(read.started).height;
        const margin: u64 = if (node.has_backends) backend_lag_blocks else 0;
        return if (height >= self.first_height +| margin) height else null;
    }
};
