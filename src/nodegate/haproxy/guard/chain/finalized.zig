//! Recognises calls about finalized blocks, which the relay serves from its persistent cache.
//!
//! A call that names a block or transaction by hash does not reveal whether it is finalized, so the first such call
//! goes to the relay. If the block turns out to be too new, the relay reports its height to the guard
//! (`recent_hashes.zig`). Further calls for that hash go straight to nodes until the block is finalized.

const std = @import("std");
const blocks = @import("../validation/blocks.zig");
const compare = @import("../validation/compare.zig");
const json = @import("../validation/json.zig");
const Condition = @import("../validation/policy.zig").Condition;
const Method = @import("../validation/policy.zig").Method;
const Validator = @import("../validation/validator.zig").Validator;
const Value = json.Value;

const min_hash_bytes = blocks.min_hash_bytes;
const hex_hash_bytes = 66;

/// True if the JSON-RPC call may be about a block that is old enough for the persistent cache.
pub fn isCall(self: *Validator, method: *const Method, params: ?*const Value) json.Error!bool {
    const path = method.persist orelse return false;
    if (self.heights.cacheable < 0) return false;
    const by_hash = try blocks.hashInsteadOfRange(self, method, params);
    const value = by_hash orelse try blocks.blockAt(self, path, params) orelse return false;
    for (method.persist_if) |condition| if (!try holds(self, condition, params)) return false;
    const decimal = self.policy.decimal;
    if (blocks.heightOf(self, value)) |number| {
        const may_mean_latest = decimal and number == 0;
        return number + method.persist_depth <= self.heights.cacheable and !may_mean_latest;
    }
    if (value.kind != .string) return false;
    if (!decimal) return isBlock(self, value.text);
    return value.text.len >= min_hash_bytes and mayBeFinal(self, value.text);
}

fn holds(self: *Validator, condition: Condition, params: ?*const Value) json.Error!bool {
    const value = try self.lookup(params, condition.path) orelse return false;
    const options = condition.one_of orelse return false;
    for (options) |option| if (std.mem.eql(u8, option, compare.rawText(value))) return true;
    return false;
}

/// True if the REST request may be about a block that is old enough for the persistent cache. A segment of the path
/// names the block.
pub fn isPath(self: *const Validator, method: *const Method, verb: []const u8, target: []const u8) bool {
    const path = method.persist orelse return false;
    if (self.heights.cacheable < 0 or !std.mem.eql(u8, verb, "GET")) return false;
    var segments = std.mem.tokenizeScalar(u8, std.mem.sliceTo(target, '?'), '/');
    for (0..path.parts[0].index orelse return false) |_| _ = segments.next();
    return isBlock(self, segments.next() orelse return false);
}

/// True if `text`, a decimal number, a tag or a hash, may name a block that is old enough for the persistent cache.
fn isBlock(self: *const Validator, text: []const u8) bool {
    if (text.len < min_hash_bytes) return (compare.decimal(text) orelse return false) <= self.heights.cacheable;
    // Base58 has no digit 0, so a hash that starts with 0 must be `0x` and 64 digits.
    if (text[0] == '0' and text.len != hex_hash_bytes) return false;
    return mayBeFinal(self, text);
}

/// True if the block or transaction with this hash may be old enough for the persistent cache. That is assumed unless
/// the hash has appeared on the chain in the last minutes, or the relay has found its block to be too new.
fn mayBeFinal(self: *const Validator, hash: []const u8) bool {
    const find = self.find_recent orelse return true;
    const recent = find(self.pool, hash);
    return !recent.is_new and (recent.height orelse 0) <= self.heights.cacheable;
}
