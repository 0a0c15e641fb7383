//! Digests a type's memory layout at compile time, so that two builds of the guard can tell whether they may share
//! memory.

const std = @import("std");

/// Return 16 hexadecimal digits that change with `revision`, and with any name, offset or size within `T`.
pub fn digest(comptime T: type, comptime revision: u32) *const [16]u8 {
    @setEvalBranchQuota(1_000_000);
    var hash = std.hash.Fnv1a_64.init();
    hash.update(std.fmt.comptimePrint("{d} {s}", .{ revision, @import("builtin").zig_version_string }));
    hash.update(describe(T));
    return std.fmt.comptimePrint("{x:0>16}", .{hash.final()});
}

fn describe(comptime T: type) []const u8 {
    var text: []const u8 = std.fmt.comptimePrint("{d}(", .{@sizeOf(T)});
    switch (@typeInfo(T)) {
        .void, .bool, .int, .float => text = text ++ @typeName(T),
        .array => |array| text = text ++ "[]" ++ describe(array.child),
        .optional => |optional| text = text ++ "?" ++ describe(optional.child),
        .@"enum" => |info| for (info.field_names, info.field_values) |name, value| {
            text = text ++ std.fmt.comptimePrint("{s}={d},", .{ name, value });
        },
        .@"struct" => |info| for (info.field_names, info.field_types) |name, Field| {
            text = text ++ std.fmt.comptimePrint("{s}@{d}:", .{ name, @bitOffsetOf(T, name) }) ++ describe(Field);
        },
        else => @compileError("shared memory cannot hold " ++ @typeName(T)),
    }
    return text ++ ")";
}
