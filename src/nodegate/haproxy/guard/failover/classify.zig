//! Response classification: whether a response is a success, the client's mistake or the node's fault. Only the
//! beginning of a response is available, so this scans it instead of parsing it. Pure.

const std = @import("std");
const find = @import("../headers.zig").find;
const eql = std.mem.eql;
const startsWith = std.mem.startsWith;

/// `nodegate.common.model.call_stats.CallOutcome` describes these. Those after `ok` are faults.
pub const Outcome = enum(u8) {
    client,
    ok,
    unsupported,
    pruned,
    missing,
    internal,
    refused,

    /// True if another node may succeed with the same call.
    pub fn isFault(self: Outcome) bool {
        return @backingInt(self) > @backingInt(Outcome.ok);
    }
};

/// `outcome` is final unless `needs_more`: then it holds only if the body ends here. `is_null`: a single call's result is null.
/// `says_not_found`: its error is about something that the node does not know, such as a block.
pub const Reading = struct { outcome: Outcome, needs_more: bool = false, is_null: bool = false, says_not_found: bool = false };

/// How much of an error object is read, whatever its size.
const max_error_bytes = 512;
/// How much of a compressed body is inflated.
const max_single_bytes = 2048;
const max_batch_bytes = 16_384;
threadlocal var inflated: [max_batch_bytes]u8 = undefined;

pub fn read(status: i64, raw: []const u8) Reading {
    if (status >= 401 and status <= 403) return .{ .outcome = .refused };
    const body = decompressed(raw, .start);
    const found = if (startsWith(u8, body, "[")) readBatch(body) else readSingle(body);
    if (found.outcome != .ok or status == 200) return found;
    // Not a JSON-RPC error. A timeout (504) is never retried.
    return .{ .outcome = if (status >= 500 and status != 504) .internal else if (status >= 400) .client else .ok, .needs_more = found.needs_more };
}

/// The outcome of a REST response. Credentials are the client's here, and a timeout (504) is never retried.
pub fn ofStatus(status: i64) Outcome {
    if (status < 400) return .ok;
    if (status < 500 or status == 504) return .client;
    return if (status == 501) .unsupported else .internal;
}

/// How much of a single call's response is needed: enough to tell a result from an error, or as much as of a batch.
pub const Extent = enum { start, all };

/// The beginning of a body's JSON text. It stays valid until the next call on this thread.
pub fn decompressed(raw: []const u8, extent: Extent) []const u8 {
    return skipSpace(if (startsWith(u8, raw, "{")) raw else inflate(raw, extent));
}

/// The beginning of a gzip or zlib body, or else `raw` itself. No JSON text starts like either.
noinline fn inflate(raw: []const u8, extent: Extent) []const u8 {
    const is_gzip = startsWith(u8, raw, "\x1f\x8b");
    if (!is_gzip and !startsWith(u8, raw, "\x78")) return raw;
    var input: std.Io.Reader = .fixed(raw);
    var stream: std.compress.flate.Decompress = .init(&input, if (is_gzip) .gzip else .zlib, &.{});
    var out: std.Io.Writer = .fixed(&inflated);
    var limit: usize = if (extent == .all) max_batch_bytes else max_single_bytes;
    while (out.end < limit) {
        const count = stream.reader.stream(&out, .limited(limit - out.end)) catch break;
        if (count == 0) break;
        if (inflated[0] == '[') limit = max_batch_bytes;
    }
    return out.buffered();
}

/// Stops at the field `result` or `error`. Only `jsonrpc` and `id` precede them, and their values are never containers.
pub fn readSingle(body: []const u8) Reading {
    const usual = "{\"jsonrpc\":\"2.0\",\"id\":";
    var at: usize = if (startsWith(u8, body, usual)) usual.len else 0;
    while (find(body, at, '"')) |start| {
        at = endOfString(body, start) orelse break;
        const name, const value = .{ body[start..at], valueAt(body, at) orelse continue };
        if (value.len < "null".len) break;
        if (eql(u8, name, "\"error\"") and !startsWith(u8, value, "null")) return readError(value);
        if (!eql(u8, name, "\"result\"")) continue;
        if (!startsWith(u8, value, "null")) return .{ .outcome = .ok };
        // JSON-RPC 1.0 has both fields.
        return if (nextError(value)) |details| readError(details) else .{ .outcome = .ok, .is_null = true };
    }
    return .{ .outcome = .ok, .needs_more = true };
}

fn readBatch(body: []const u8) Reading {
    var worst: ?Outcome = null;
    var rest = body;
    while (nextError(rest)) |details| : (rest = details) {
        const found = readError(details);
        if (found.outcome.isFault() and !found.needs_more) return found;
        worst = found.outcome;
    }
    const only_errors = worst != null and std.mem.find(u8, body, "\"result\"") == null;
    return .{ .outcome = if (only_errors) .client else .ok, .needs_more = true };
}

/// The text from the next error object on. Quotes within strings are escaped, so these cannot imitate the field.
fn nextError(text: []const u8) ?[]const u8 {
    var at: usize = 2;
    while (find(text, @min(at, text.len), 'r')) |letter| : (at = letter + 1) { // hexadecimal data has no r
        if (!startsWith(u8, text[letter - 2 ..], "\"error\"")) continue;
        const value = valueAt(text, letter + 5) orelse continue;
        if (startsWith(u8, value, "{")) return value;
    }
    return null;
}

/// The index after the string that starts at `start`.
pub fn endOfString(text: []const u8, start: usize) ?usize {
    var at = start + 1;
    while (at < text.len) : (at += if (text[at] == '\\') 2 else 1) if (text[at] == '"') return at + 1;
    return null;
}

/// The text from a field's value on, if its colon follows at `at`.
pub fn valueAt(text: []const u8, at: usize) ?[]const u8 {
    const rest = skipSpace(text[at..]);
    return if (startsWith(u8, rest, ":")) skipSpace(rest[1..]) else null;
}

fn skipSpace(text: []const u8) []const u8 {
    var at: usize = 0;
    while (at < text.len and text[at] <= ' ') at += 1;
    return text[at..];
}

noinline fn readError(details: []const u8) Reading {
    const head = details[0..@min(details.len, max_error_bytes)];
    const end = endOfObject(head);
    var buffer: [max_error_bytes]u8 = undefined;
    const text = std.ascii.lowerString(&buffer, head[0 .. end orelse head.len]);
    const outcome = outcomeOf(text);
    return .{ .outcome = outcome, .needs_more = end == null and head.len < max_error_bytes, .says_not_found = saysNotFound(text, outcome) };
}

fn saysNotFound(text: []const u8, outcome: Outcome) bool {
    if ((outcome != .client and outcome != .missing) or contains(text, "revert")) return false;
    for (not_found_wordings) |phrase| if (contains(text, phrase)) return true;
    return false;
}

pub fn endOfObject(text: []const u8) ?usize {
    var depth: usize = 0;
    var at: usize = 0;
    while (at < text.len) {
        const char = text[at];
        at = if (char == '"') endOfString(text, at) orelse return null else at + 1;
        if (char == '{') depth += 1;
        if (char == '}') depth -|= 1;
        if (depth == 0) return at;
    }
    return null;
}

fn outcomeOf(text: []const u8) Outcome {
    for (wordings) |group| for (group[1]) |phrase| if (contains(text, phrase)) return group[0];
    return if (contains(text, "-32601")) .unsupported else if (contains(text, "-32603")) .internal else .client;
}

pub fn contains(text: []const u8, phrase: []const u8) bool {
    var at: usize = 0;
    while (find(text, at, phrase[0])) |start| : (at = start + 1) if (startsWith(u8, text[start..], phrase)) return true;
    return false;
}

/// Phrases of error objects, in lower case. The first group that matches applies.
const wordings = [_]struct { Outcome, []const []const u8 }{
    // These may quote a contract or the request, and so contain any phrase.
    .{ .client, &.{ "revert", "invalid argument", "unmarshal", "invalid param" } },
    // A call that is too heavy must not hit one node after another. Besu reports it as an internal error.
    .{ .client, &.{ "timeout", "timed out", "deadline exceeded", "out of gas", "insufficient funds" } },
    .{
        .pruned, &.{
            "pruned", // geth, Nethermind, Reth
            "due to pruning", // Erigon
            "indexing is in progress", // geth
            "fully indexed", // geth
            "maximum proof window", // Reth
        },
    },
    .{
        .missing, &.{
            "missing trie node", // geth, Nethermind
            "missingtrienode", // Nethermind
            "historical state", // geth
            "state is not available", // geth
            "state not available",
            "no state available", // Nethermind
            "world state", // Besu
            "no state found", // Reth
            "header not found", // geth, Erigon, Reth
            "header for hash not found", // geth
            "no header found", // Reth
            "block not found", // Erigon, Besu, Reth
            "unknown block", // geth, Besu
            "could not be found", // Nethermind
            "resource not found", // Reth, providers
            "failed to get logs", // geth
            "receipt not available", // Nethermind
            "is not executed", // Erigon
        },
    },
    .{ .unsupported, &.{ "method not enabled", "is disabled", "unsupported method", "method not supported" } },
    .{ .refused, &.{ "quota", "capacity limit", "request count exceeded", "credits", "payment required", "upgrade your plan" } },
    .{
        .internal, &.{
            "internal error",
            "internal server error",
            "handler crashed", // geth, Erigon
            "layer stale", // geth
            "pebble", // geth
            "leveldb", // geth
            "mdbx", // Erigon, Reth
            "rocksdb", // Nethermind, Besu
            "database", // Reth
            "input/output error",
            "too many open files",
        },
    },
};

/// Phrases of errors about an unknown block, transaction, checkpoint or package, in lower case.
const not_found_wordings = [_][]const u8{
    "not found",
    "could not find", // IOTA Rebased
    "does not exist", // IOTA Rebased
    "unknown block", // geth, Besu
    "could not be found", // Nethermind
    "no header found", // Reth
};

/// Methods whose result is never null, and those whose result is null only for a block that does not exist.
const never_null = [_][]const u8{ "eth_call", "eth_estimateGas", "eth_getBalance", "eth_getCode", "eth_getStorageAt", "eth_getTransactionCount", "eth_getProof", "eth_getLogs", "eth_blockNumber", "eth_chainId", "eth_gasPrice", "eth_feeHistory" };
const null_without_block = [_][]const u8{ "eth_getBlockByNumber", "eth_getBlockReceipts", "eth_getBlockTransactionCountByNumber" };

/// The outcome of a null result. `may_be_unknown`: the call names a hash, or a block beyond the pool's head. A null
/// receipt or transaction, like an empty list, is nearly always right; spot checks find the nodes where it is not.
pub fn ofNull(method: []const u8, may_be_unknown: bool) Outcome {
    for (never_null) |name| if (eql(u8, name, method)) return .missing;
    if (!may_be_unknown) for (null_without_block) |name| if (eql(u8, name, method)) return .missing;
    return .ok;
}
