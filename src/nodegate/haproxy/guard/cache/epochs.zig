//! Caches results that stay valid across blocks, but only within one epoch of the chain, such as IOTA's gas price.
//!
//! An epoch cannot end before its scheduled time, so the cache need not be notified of the end. It stops serving these
//! results at that time, and resumes when the daemon reports the next epoch. See docs/decisions/caching.md. Times are
//! in ms.

const node_heights = @import("../chain/node_heights.zig");
const Read = @import("../chain/floors.zig").Read;

/// How a method's result depends on the chain's current epoch.
pub const Dependence = enum {
    /// The method's results are not cached per epoch, so the epoch is irrelevant to them.
    none,
    /// Only a new epoch can change the result.
    constant,
    /// The result also changes within an epoch, so a cached one may be slightly out of date.
    changing,
};

/// How many blocks a node with several backends behind its address must be into an epoch before its results are cached
/// for that epoch. Until then, a lagging backend may still return the previous epoch's results.
const backend_lag_blocks = 300;

/// A pool's current epoch, as the daemon last reported it.
pub const Epoch = extern struct {
    number: u64 = 0,
    /// The height from which a node is known to have entered this epoch.
    first_height: u64 = 0,
    /// The time, in ms, from which the epoch may end. Results that depend on the epoch are then neither cached nor
    /// served from the cache.
    until: i64 = 0,
    /// The pool's settings allow results that change within an epoch to be older than what their client has seen.
    allows_changing: bool = false,

    /// True if results that depend on the epoch may be cached and served now.
    pub fn isRunning(self: Epoch, now: i64) bool {
        return now < self.until;
    }

    /// True if such results are cached only briefly, and are subject to monotonic reads.
    pub fn isStrict(self: Epoch, dependence: Dependence) bool {
        return dependence == .changing and !self.allows_changing;
    }

    /// Return the height that the node which served the request `read` had when the request started. Return null if the
    /// node is not known to have entered this epoch by then.
    pub fn heightAt(self: Epoch, pool_name: []const u8, read: Read) ?u64 {
        defer node_heights.unlock();
        const pool = node_heights.lock(pool_name) orelse return null;
        const node = pool.byId(read.node) orelse return null;
        const height = node.history.highest(read.started).height;
        const margin: u64 = if (node.has_backends) backend_lag_blocks else 0;
        return if (height >= self.first_height +| margin) height else null;
    }
};
