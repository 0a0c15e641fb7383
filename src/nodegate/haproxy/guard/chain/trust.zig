//! The set of a pool's trusted nodes, which the daemon determines (`model/trust.py`). All other nodes are third
//! parties. The guard cannot verify a third party's blocks, so:
//!
//! - A third party's blocks affect only what the guard knows about that node, and about the clients that have received
//!   them.
//! - A third party serves only the clients that load balancing gives it. When the guard overrides load balancing, it
//!   chooses a trusted node.

const std = @import("std");

const max_trusted = 1000;

/// The string that the daemon sends in place of a list of trusted servers if the pool has no third parties.
const everybody = "all";

pub const Trust = struct {
    has_third_parties: bool = false,
    /// The server ids of the trusted nodes, in ascending order.
    ids: [max_trusted]u32 = undefined,
    count: usize = 0,
    /// How often the daemon has sent the list of trusted nodes while the pool had third parties. It resends the list
    /// whenever weights change, so a new value means that clients may have moved to other nodes.
    revision: u32 = 0,

    pub fn includes(self: *const Trust, id: u64) bool {
        if (!self.has_third_parties) return true;
        return std.sort.binarySearch(u32, self.ids[0..self.count], id, order) != null;
    }

    /// Set the trusted nodes from the daemon's list: server ids separated by commas, or `all`.
    pub fn update(self: *Trust, text: []const u8) error{Invalid}!void {
        self.has_third_parties = !std.mem.eql(u8, text, everybody);
        self.count = 0;
        if (!self.has_third_parties) return;
        self.revision +%= 1;
        defer std.mem.sortUnstable(u32, self.ids[0..self.count], {}, std.sort.asc(u32));
        var ids = std.mem.tokenizeScalar(u8, text, ',');
        while (ids.next()) |id| {
            if (self.count == max_trusted) return error.Invalid;
            self.ids[self.count] = std.fmt.parseInt(u32, id, 10) catch return error.Invalid;
            self.count += 1;
        }
    }
};

fn order(id: u64, other: u32) std.math.Order {
    return std.math.order(id, other);
}
