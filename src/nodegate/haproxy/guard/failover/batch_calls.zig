//! Finds the calls in a batch whose responses would be retried if they had been sent alone, such as a null result for a
//! block that exists. Pure.

const classify = @import("classify.zig");
const compare = @import("../validation/compare.zig");
const json = @import("../validation/json.zig");
const lookups = @import("lookups.zig");
const phrases = @import("phrases.zig");
const policies = @import("../validation/policy.zig");
const Document = @import("../cache/keys.zig").Document;
const min_hash_bytes = @import("../validation/blocks.zig").min_hash_bytes;
const zero_hash = @import("../chain/shown_block.zig").zero_hash;
const Policy = policies.Policy;
const Value = json.Value;

/// True if the batch response `text` may contain an error, or a null, unconfirmed or pruned result. This is a quick
/// pre-check that does not need the request.
pub fn mayLack(policy: *const Policy, text: []const u8) bool {
    if (classify.nextError(text) != null or classify.hasNullResult(text)) return true;
    for ([_][]const u8{ "null", zero_hash }) |unconfirmed| {
        if (classify.nextValue(text, "\"blockHash\"", 'H', unconfirmed) != null) return true;
    }
    if (phrases.containsAny(text, policy.pruned_results)) return true;
    for (policy.methods) |*method| if (method.batch and phrases.containsAny(text, method.not_found)) return true;
    return false;
}

/// True if a call of the batch `request` has a null result although its node should have the data. `head` is the pool's
/// height, or negative if unknown.
pub fn hasMissingData(policy: *const Policy, request: Document, response: []const u8, head: i64) bool {
    var responses: classify.Responses = .{ .batch = response };
    while (responses.next()) |each| {
        if (!classify.readSingle(each).is_null) continue;
        const call = callWithId(request, lookups.callIdOf(each) orelse continue) orelse continue;
        const name = request.field(call, "method") orelse continue;
        const method = policy.by_name.get(name.text) orelse continue;
        switch (method.null_is_missing orelse continue) {
            .always => return true,
            .@"known-block" => if (head < 0 or !mayBeUnknown(request, call, method, head)) return true,
        }
    }
    return false;
}

fn callWithId(request: Document, id: []const u8) ?*const Value {
    const root = &request.values[0];
    if (root.kind != .array) return null;
    var at = request.firstChild(root);
    for (0..root.count) |_| {
        const call = &request.values[at];
        at = call.next;
        if (call.kind != .object) continue;
        if (json.eql(compare.rawText(request.field(call, "id") orelse continue), id)) return call;
    }
    return null;
}

/// True if a healthy node may not know the call's block: it is given by hash, is pending, or is beyond the head.
fn mayBeUnknown(request: Document, call: *const Value, method: *const policies.Method, head: i64) bool {
    const arguments = request.field(call, "params") orelse return false;
    const path = method.blockArgument() orelse return false;
    const block = lookups.argumentAt(request, arguments, path) orelse return false;
    if (block.text.len >= min_hash_bytes or block.is("pending")) return true;
    return (compare.numberOf(block) orelse compare.decimal(block.text) orelse 0) > head;
}
