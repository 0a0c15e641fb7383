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

/// The pool's newest block, serialised for the other gateways; empty if it has not changed since the last call.
fn takeNew(name: []const u8) []const u8 {
    defer node_heights.unlock();
    const pool = node_heights.lock(name) orelse return "";
    if (std.meta.eql(pool.tip, pool.published_tip)) return "";
    pool.published_tip = pool.tip;
    var text: std.Io.Writer = .fixed(&output);
    inline for (fields) |field| text.print("{d}|", .{@field(pool.tip, field)}) catch return "";
    return text.buffered();
}

/// Record the newest block that another gateway has seen. `input` is POOL|TIP.
fn merge(input: []const u8) void {
    var parts = std.mem.splitScalar(u8, input, '|');
    const name = parts.first();
    var tip: Tip = .{};
    inline for (fields) |field| {
        @field(tip, field) = std.fmt.parseInt(u32, parts.next() orelse return, 10) catch return;
    }
    defer node_heights.unlock();
    const pool = node_heights.lock(name) orelse return;
    pool.learnTip(tip, clock.monotonic());
}

// ---- Native converters

pub fn register() !void {
    try haproxy.addConverter("nodegate_new_tip", newTip, 0);
    try haproxy.addConverter("nodegate_merge_tip", mergeTip, 0);
}

/// Converter: yield the named pool's newest block for the other gateways; no sample if unchanged since the last call.
fn newTip(_: ?*const anyopaque, sample: *haproxy.Sample, _: ?*anyopaque) callconv(.c) c_int {
    const text = takeNew(sample.bytes());
    haproxy.setString(sample, text);
    return @intFromBool(text.len > 0);
}

/// Converter: record the newest block that another gateway has seen. The input is POOL|TIP, and there is no result.
fn mergeTip(_: ?*const anyopaque, sample: *haproxy.Sample, _: ?*anyopaque) callconv(.c) c_int {
    merge(sample.bytes());
    return 0;
}
