//! Response classification: whether a response is a success, the client's mistake or the node's fault. Only the
//! beginning of a response is available, so this scans it instead of parsing it. Pure.

const std = @import("std");
const error_table = @import("error_table.zig");
const find = @import("../validation/headers.zig").find;
const assert = @import("../assertions.zig").assert;
const verify = @import("../assertions.zig").verify;
const Class = error_table.Class;
const Table = error_table.Table;
const eql = std.mem.eql;
const startsWith = std.mem.startsWith;

/// How a call has ended, as `nodegate.model.call_stats.CallOutcome` describes. The order matters: all members
/// after `ok` are faults of the node.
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

/// The classification of a response.
pub const Reading = struct {
    outcome: Outcome,
    /// The classification is provisional: it could change if more of the body arrives.
    needs_more: bool = false,
    /// A single call's result is null.
    is_null: bool = false,
    /// The class of the response's error. A batch has the class of its first error that is the node's fault.
    class: ?Class = null,
    match: ?error_table.Match = null,
    /// The error is a rate or plan limit, with which a provider refuses all clients' calls for now. A matching error
    /// message alone does not set this flag, because a client could make a node echo one. The error code or HTTP status
    /// must match too.
    is_throttling: bool = false,
    /// The rest of the response from its error on, if the policy's error table has no specific entry for that error. It
    /// is used to report unrecognised errors to the operator.
    unmatched: ?[]const u8 = null,
};

/// The most bytes of a node's error object that are read to classify it.
const max_error_bytes = 1024;
/// The most bytes that are decompressed of a single call's response.
const max_single_bytes = 2048;
const max_batch_bytes = 16_384;
threadlocal var inflated: [max_batch_bytes]u8 = undefined;

const ok_status = 200;
const first_client_error = 400;
const unauthorized = 401;
const forbidden = 403;
const too_many_requests = 429;
const first_server_error = 500;
const not_implemented = 501;
const gateway_timeout = 504;

const gzip_magic = "\x1f\x8b";
const zlib_magic = "\x78";

/// Classify the response to a JSON-RPC call or batch. `raw` may be compressed.
pub fn read(table: Table, status: i64, raw: []const u8) Reading {
    const body = decompressed(raw, .start);
    const found = if (startsWith(u8, body, "[")) readBatch(table, status, body) else readCall(table, status, body);
    verify(found.outcome == .ok or !found.is_null);
    verify(found.class != null or !found.outcome.isFault());
    if (found.outcome != .ok or status == ok_status) return found;
    // The body has no JSON-RPC error, so the HTTP status decides.
    if (isRefusal(status)) return .{ .outcome = .refused };
    var reading: Reading = .{ .outcome = ofStatus(status), .needs_more = found.needs_more };
    // Status 501 is normally classified as an unsupported method, but that holds only for REST. A JSON-RPC node reports
    // an unknown method in the body, so its 501 counts as an internal error.
    if (status == not_implemented) reading.outcome = .internal;
    if (status == too_many_requests) {
        reading.class = .@"rate-limit";
        reading.is_throttling = true;
    }
    return reading;
}

/// True if the response has a result, rather than an error, for at least one call. `raw` may be compressed.
pub fn hasResult(raw: []const u8) bool {
    const body = decompressed(raw, .start);
    if (!startsWith(u8, body, "[") and !startsWith(u8, body, "{")) return false;
    var responses: Responses = .{ .batch = body };
    while (responses.next()) |response| {
        const envelope = readSingle(response);
        if (envelope.failure == null and !envelope.needs_more) return true;
    }
    return false;
}

fn isRefusal(status: i64) bool {
    return status >= unauthorized and status <= forbidden;
}

/// The outcome of a REST response with this status. All 4xx statuses count as the client's mistake, including 401 and
/// 403, since the client supplies the credentials. A timeout (504) is classified the same way, so that it is never
/// retried.
pub fn ofStatus(status: i64) Outcome {
    if (status < first_client_error) return .ok;
    if (status < first_server_error or status == gateway_timeout) return .client;
    return if (status == not_implemented) .unsupported else .internal;
}

/// How much of a single call's response to decompress: enough to distinguish a result from an error (`start`, 2 KB), or
/// as much as the buffer holds (`all`, 16 KB).
pub const Extent = enum { start, all };

/// The body's JSON text; of a compressed body, only the beginning. It stays valid until this thread's next call.
pub fn decompressed(raw: []const u8, extent: Extent) []const u8 {
    return skipSpace(if (startsWith(u8, raw, "{")) raw else inflate(raw, extent));
}

/// Decompress the beginning of a gzip or zlib body, and return any other body unchanged. The format is detected from
/// the first bytes, which cannot be the start of JSON.
noinline fn inflate(raw: []const u8, extent: Extent) []const u8 {
    const is_gzip = startsWith(u8, raw, gzip_magic);
    if (!is_gzip and !startsWith(u8, raw, zlib_magic)) return raw;
    var input: std.Io.Reader = .fixed(raw);
    var stream: std.compress.flate.Decompress = .init(&input, if (is_gzip) .gzip else .zlib, &.{});
    var out: std.Io.Writer = .fixed(&inflated);
    var limit: usize = if (extent == .all) max_batch_bytes else max_single_bytes;
    while (out.end < limit) {
        // The output buffer is shortened to limit how much is decompressed. Passing a limit to Zig's decompressor is
        // not enough: in an uncompressed deflate block, it overruns the limit and then panics.
        out.buffer = inflated[0..limit];
        const count = stream.reader.stream(&out, .limited(limit - out.end)) catch break;
        if (count == 0) break;
        if (inflated[0] == '[') limit = max_batch_bytes;
    }
    return out.buffered();
}

/// Whether a single call's response has a result or an error. `failure` is the response's text starting at the error.
pub const Envelope = struct { failure: ?[]const u8 = null, is_null: bool = false, needs_more: bool = false };

/// Scan a single call's response up to its field `result` or `error`. Nesting need not be tracked, because only
/// `jsonrpc` and `id` precede these fields, and they hold no objects or arrays.
pub fn readSingle(body: []const u8) Envelope {
    const usual = "{\"jsonrpc\":\"2.0\",\"id\":";
    var at: usize = if (startsWith(u8, body, usual)) usual.len else 0;
    while (find(body, at, '"')) |start| {
        at = endOfString(body, start) orelse break;
        const name = body[start..at];
        const value = valueAt(body, at) orelse continue;
        // The body may have been cut off in the middle of `null`.
        if (value.len < "null".len and startsWith(u8, "null", value)) break;
        if (eql(u8, name, "\"error\"") and !startsWith(u8, value, "null")) return .{ .failure = value };
        if (!eql(u8, name, "\"result\"")) continue;
        if (!startsWith(u8, value, "null")) return .{};
        // In JSON-RPC 1.0, an error may follow a null result.
        return if (nextError(value)) |failure| .{ .failure = failure } else .{ .is_null = true };
    }
    return .{ .needs_more = true };
}

/// Classify the response to a single call. `body` is decompressed.
pub fn readCall(table: Table, status: i64, body: []const u8) Reading {
    const envelope = readSingle(body);
    if (envelope.failure) |failure| return readError(table, status, failure);
    return .{ .outcome = .ok, .is_null = envelope.is_null, .needs_more = envelope.needs_more };
}

/// Classify the response to a batch. If a call has an error that is the node's fault, the first such error classifies
/// the whole batch. Errors nested in a result, as in a trace or a simulation, do not count, because the client can
/// choose them.
fn readBatch(table: Table, status: i64, body: []const u8) Reading {
    verify(body[0] == '[');
    var batch: Reading = .{ .outcome = .ok, .needs_more = true };
    if (nextError(body) == null) return batch;
    var has_results = false;
    var responses: Responses = .{ .batch = body };
    while (responses.next()) |response| {
        var call = readCall(table, status, response);
        if (call.needs_more) break;
        has_results = has_results or call.outcome == .ok;
        batch.is_throttling = batch.is_throttling or call.is_throttling;
        batch.unmatched = batch.unmatched orelse call.unmatched;
        if (call.outcome.isFault()) {
            call.is_throttling = batch.is_throttling;
            return call;
        }
        batch.outcome = if (has_results) .ok else .client;
    }
    return batch;
}

/// Iterates over the responses to a batch's calls. The last one may be cut off.
pub const Responses = struct {
    batch: []const u8,
    at: usize = 0,

    pub fn next(self: *Responses) ?[]const u8 {
        const start = find(self.batch, self.at, '{') orelse return null;
        self.at = start + (endOfObject(self.batch[start..]) orelse self.batch.len - start);
        verify(self.at > start);
        return self.batch[start..self.at];
    }
};

/// The rest of `text`, starting at the first object in a field `error`; null if there is none.
pub fn nextError(text: []const u8) ?[]const u8 {
    return nextValue(text, "\"error\"", 'r', "{");
}

pub fn hasNullResult(text: []const u8) bool {
    return nextValue(text, "\"result\"", 'u', "null") != null;
}

/// The rest of `text`, starting at the first value of `field` that begins with `prefix`; null if there is none.
///
/// For speed, the scan looks for `letter`, a character of the field's name that hexadecimal data lacks. A string's
/// content cannot imitate the field, because its quotes are escaped.
pub fn nextValue(text: []const u8, comptime field: []const u8, comptime letter: u8, prefix: []const u8) ?[]const u8 {
    const before_letter = comptime std.mem.findScalar(u8, field, letter).?;
    var at: usize = before_letter;
    while (find(text, @min(at, text.len), letter)) |found| : (at = found + 1) {
        const start = found - before_letter;
        if (!startsWith(u8, text[start..], field)) continue;
        const value = valueAt(text, start + field.len) orelse continue;
        if (startsWith(u8, value, prefix)) return value;
    }
    return null;
}

/// The index after the closing quote of the JSON string that opens at index `start`; null if it is cut off.
pub fn endOfString(text: []const u8, start: usize) ?usize {
    verify(text[start] == '"');
    var at = start + 1;
    while (at < text.len) {
        if (text[at] == '"') return at + 1;
        at += if (text[at] == '\\') 2 else 1;
    }
    return null;
}

/// The rest of `text`, starting at the value of the field whose name ends at index `at`; null if no colon follows.
pub fn valueAt(text: []const u8, at: usize) ?[]const u8 {
    const rest = skipSpace(text[at..]);
    return if (startsWith(u8, rest, ":")) skipSpace(rest[1..]) else null;
}

fn skipSpace(text: []const u8) []const u8 {
    var at: usize = 0;
    while (at < text.len and text[at] <= ' ') at += 1;
    return text[at..];
}

noinline fn readError(table: Table, status: i64, failure: []const u8) Reading {
    var fields: ErrorFields = undefined;
    fields.parse(status, failure);
    const match = error_table.match(table, fields.found);
    const is_specific = match != null and !match.?.entry.catch_all;
    var class: Class = if (match) |found| found.entry.class else .client;
    if (!is_specific and status == too_many_requests) class = .@"rate-limit";
    const is_account_limit = class == .@"rate-limit" or class == .plan;
    const is_about_call = is_specific and (class == .client or class == .@"range-limit" or class == .@"result-limit");
    const is_unforgeable = status == too_many_requests or (is_specific and match.?.entry.hasCodeOrStatus());
    // No class of error may map to the outcome `ok`. Otherwise the failover would forward a node's fault to the client
    // as a result.
    assert(outcomeOf(class) != .ok);
    return .{
        .outcome = if (isRefusal(status) and !is_about_call) .refused else outcomeOf(class),
        .needs_more = fields.needs_more,
        .class = class,
        .match = match,
        .is_throttling = is_account_limit and is_unforgeable,
        .unmatched = if (is_specific) null else failure,
    };
}

/// Return the outcome of a call whose error has this class. A rate limit counts as the client's problem, because a node
/// that the operator runs sees the client's address, and limits only that client.
fn outcomeOf(class: Class) Outcome {
    return switch (class) {
        .missing => .missing,
        .pruned => .pruned,
        .unsupported => .unsupported,
        .internal => .internal,
        .plan, .unavailable => .refused,
        .client, .timeout, .@"not-found", .known, .@"maybe-known" => .client,
        .@"range-limit", .@"result-limit", .@"rate-limit" => .client,
    };
}

/// The code, message and data of a node's JSON-RPC error, as far as they lie within its first 1,024 bytes.
pub const ErrorFields = struct {
    found: error_table.NodeError,
    needs_more: bool,
    message_buffer: [max_error_bytes]u8,
    data_buffer: [max_error_bytes]u8,

    /// Extract an error's code, message and data. `failure` starts with the error, which is an object or only a
    /// message.
    pub fn parse(self: *ErrorFields, status: i64, failure: []const u8) void {
        const head = failure[0..@min(failure.len, max_error_bytes)];
        const end = endOfValue(head);
        self.found = .{ .status = status };
        self.needs_more = end == null and head.len < max_error_bytes;
        var rest = head[0 .. end orelse head.len];
        if (!startsWith(u8, rest, "{")) {
            self.found.message = textOf(rest, end != null, &self.message_buffer);
            return;
        }
        while (find(rest, 0, '"')) |start| {
            const name = rest[start .. endOfString(rest, start) orelse return];
            rest = valueAt(rest, start + name.len) orelse return;
            const length = endOfValue(rest);
            const value = rest[0 .. length orelse rest.len];
            const is_whole = length != null;
            if (eql(u8, name, "\"code\"") and is_whole) {
                self.found.code = std.fmt.parseInt(i64, std.mem.trim(u8, value, "\""), 10) catch null;
            } else if (eql(u8, name, "\"message\"")) {
                self.found.message = textOf(value, is_whole, &self.message_buffer);
            } else if (eql(u8, name, "\"data\"") and !eql(u8, value, "null")) {
                self.found.data = textOf(value, is_whole, &self.data_buffer);
            }
            rest = rest[value.len..];
        }
    }
};

/// The content of a JSON string, or the text of another value, in lower case. Control characters become spaces.
fn textOf(value: []const u8, is_whole: bool, buffer: *[max_error_bytes]u8) error_table.Text {
    verify(value.len <= buffer.len);
    if (!startsWith(u8, value, "\"")) return .{ .bytes = std.ascii.lowerString(buffer, value), .is_whole = is_whole };
    const content = value[1 .. value.len - @intFromBool(is_whole)];
    var used: usize = 0;
    var at: usize = 0;
    while (at < content.len) {
        if (content[at] != '\\') {
            buffer[used] = content[at];
            used += 1;
            at += 1;
            continue;
        }
        const escape = escapeAt(content[at..]) orelse break;
        used += std.unicode.wtf8Encode(escape.char, buffer[used..]) catch 0;
        at += escape.length;
        // A JSON escape sequence is never shorter than the character that it encodes, so the unescaped string fits into
        // the buffer.
        verify(used <= at);
    }
    for (buffer[0..used]) |*char| char.* = @max(' ', std.ascii.toLower(char.*));
    return .{ .bytes = std.mem.trim(u8, buffer[0..used], " "), .is_whole = is_whole };
}

fn escapeAt(text: []const u8) ?struct { char: u21, length: usize } {
    if (text.len < 2) return null;
    if (text[1] != 'u') return .{ .char = if (std.ascii.isAlphabetic(text[1])) ' ' else text[1], .length = 2 };
    if (text.len < 6) return null;
    return .{ .char = std.fmt.parseInt(u16, text[2..6], 16) catch return null, .length = 6 };
}

/// The length of the JSON value with which `text` starts; null if it is cut off.
fn endOfValue(text: []const u8) ?usize {
    if (text.len == 0) return null;
    if (text[0] == '"') return endOfString(text, 0);
    if (text[0] == '{' or text[0] == '[') return endOfObject(text);
    return std.mem.findAny(u8, text, ",} \r\n\t");
}

/// The length of the object or list with which `text` starts.
pub fn endOfObject(text: []const u8) ?usize {
    verify(text[0] == '{' or text[0] == '[');
    var depth: usize = 0;
    var at: usize = 0;
    while (at < text.len) {
        const char = text[at];
        at = if (char == '"') endOfString(text, at) orelse return null else at + 1;
        if (char == '{' or char == '[') depth += 1;
        if (char == '}' or char == ']') depth -|= 1;
        if (depth == 0) return at;
    }
    return null;
}
