//! W3C Trace Context: a request's `traceparent` header and its trace id, as fields of the access log.

const std = @import("std");
const Headers = @import("headers.zig").Headers;
const Output = @import("../decision.zig").Output;

/// The format of a `traceparent` header: `VERSION-TRACE_ID-PARENT_ID-FLAGS`, where each `x` is a lower-case hexadecimal
/// digit.
const layout = "xx-xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx-xxxxxxxxxxxxxxxx-xx";

/// Write the access log's JSON fields `trace` and `traceparent`, if the request has exactly one valid `traceparent`
/// header. `out` must end inside the previous field's string: this closes that string, and leaves its own last one
/// open.
pub inline fn writeField(out: *Output, headers: *const Headers) void {
    if (headers.has_traceparent) writeIfValid(out, headers);
}

noinline fn writeIfValid(out: *Output, headers: *const Headers) void {
    var values = headers.values("traceparent");
    const value = values.next() orelse return;
    if (values.next() != null) return;
    const id = traceId(value) orelse return;
    out.put("\",\"trace\":\"");
    out.put(id);
    out.put("\",\"traceparent\":\"");
    out.put(value[0..layout.len]);
}

fn traceId(value: []const u8) ?[]const u8 {
    if (value.len < layout.len) return null;
    for (layout, value[0..layout.len]) |expected, char| switch (char) {
        '0'...'9', 'a'...'f' => if (expected != 'x') return null,
        '-' => if (expected != '-') return null,
        else => return null,
    };
    const version = value[0..2];
    const trace_id = value[3..35];
    const parent_id = value[36..52];
    if (std.mem.eql(u8, version, "ff")) return null;
    if (std.mem.allEqual(u8, trace_id, '0') or std.mem.allEqual(u8, parent_id, '0')) return null;
    // Versions of Trace Context after 00 may append further fields.
    if (value.len > layout.len and (std.mem.eql(u8, version, "00") or value[layout.len] != '-')) return null;
    return trace_id;
}
