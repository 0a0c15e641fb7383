//! The entry point to this folder, which has all code that depends on HAProxy's private symbols and structs.
//! docs/decisions/haproxy-internals.md lists the reasons.

const ack_timeout = @import("ack_timeout.zig");
const converters = @import("converters.zig");
const disconnect = @import("disconnect.zig");
const half_close = @import("half_close.zig");
const slots = @import("slots.zig");

/// Set up the features that use HAProxy's private interfaces. Return the name of the first interface that this build
/// lacks, or null. Must be called before HAProxy starts its threads.
pub fn enable(version: []const u8) ?[]const u8 {
    if (!converters.enable()) return "converters";
    if (!half_close.enable(version)) return "half-close";
    if (!ack_timeout.enable()) return "ack-timeout";
    return if (slots.enable()) null else "slots";
}

pub const functions = disconnect.functions ++ slots.functions;
