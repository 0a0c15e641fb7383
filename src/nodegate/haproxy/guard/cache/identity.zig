//! Identity checks: whether a result is about the chain, block or transaction that was requested. One that is not
//! comes from a faulty node, and must not reach other clients through the cache.

const std = @import("std");
const json = @import("../validation/json.zig");
const keys = @import("keys.zig");

/// True unless `result` is about another block, transaction or chain than `call` has asked for. `chain` is the pool's
/// chain id, or 0 if unknown.
pub fn matches(document: keys.Document, result: *const json.Value, call: *const keys.Call, chain: u64) bool {
    const name = call.method.subject orelse return true;
    if (name.len == 0) return chain == 0 or isChainId(result, chain);
    var strings = std.mem.splitScalar(u8, call.key, '"');
    _ = strings.first();
    const argument = strings.next() orelse return true;
    // A result is normally checked against the block number or hash that its call has asked for. A tag such as "latest"
    // offers nothing to compare, so the result is accepted.
    if (!std.mem.startsWith(u8, argument, "0x")) return true;
    if (result.kind != .object) return false;
    const found = document.field(result, name) orelse return false;
    return json.eqlIgnoreCase(found.text, argument);
}

fn isChainId(result: *const json.Value, chain: u64) bool {
    const id = std.fmt.parseInt(u64, result.text, 0) catch return false;
    return id == chain;
}
