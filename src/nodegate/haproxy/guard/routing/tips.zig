//! The HAProxy binding by which gateways exchange each pool's tip, the newest block that they have seen
//! (`chain/tip.zig`). `config/cluster/tips.py` has the rules. A tip is serialised as the fields of `Tip` in order,
//! separated by `|`.

const std = @import("std");
const clock = @import("../clock.zig");
const haproxy = @import("../internals/converters.zig");
const node_heights = @import("../chain/node_heights.zig");
const Tip = @import("../chain/tip.zig").Tip;

const fields = std.meta.fieldNames(Tip);

threadlocal var output: [fields.len * "4294967295|".len]u8 = undefined;

pub fn register() !void {
    try haproxy.addConverter("nodegate_new_tip", newTip, 0);
    try haproxy.addConverter("nodegate_merge_tip", mergeTip, 0);
}

/// Converter: yield the named pool's newest block for the other gateways; no sample if unchanged since the last call.
fn newTip(_: ?*const anyopaque, sample: *haproxy.Sample, _: ?*anyopaque) callconv(.c) c_int {
    defer node_heights.unlock();
    const pool = node_heights.lock(sample.bytes()) orelse return 0;
    if (std.meta.eql(pool.tip, pool.published_tip)) return 0;
    pool.published_tip = pool.tip;
    var text: std.Io.Writer = .fixed(&output);
    inline for (fields) |field| text.print("{d}|", .{@field(pool.tip, field)}) catch return 0;
    haproxy.setString(sample, text.buffered());
    return 1;
}

/// Converter: record the newest block that another gateway has seen. The input is POOL|TIP, and there is no result.
fn mergeTip(_: ?*const anyopaque, sample: *haproxy.Sample, _: ?*anyopaque) callconv(.c) c_int {
    var parts = std.mem.splitScalar(u8, sample.bytes(), '|');
    const name = parts.first();
    var tip: Tip = .{};
    inline for (fields) |field| {
        @field(tip, field) = std.fmt.parseInt(u32, parts.next() orelse return 0, 10) catch return 0;
    }
    defer node_heights.unlock();
    const pool = node_heights.lock(name) orelse return 0;
    pool.learnTip(tip, clock.monotonic());
    return 0;
}
