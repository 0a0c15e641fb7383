//! Cache keys: normalises calls by stripping ids and whitespace, so that equal calls from different clients share an
//! entry.

const std = @import("std");
const contract = @import("../contract.zig");
const json = @import("../validation/json.zig");
const policies = @import("../validation/policy.zig");
const find = @import("../validation/headers.zig").find;
const rawText = @import("../validation/compare.zig").rawText;
const assert = @import("../assertions.zig").assert;
const is_fuzzing = @import("../assertions.zig").is_fuzzing;
const verify = @import("../assertions.zig").verify;
const Value = json.Value;
const Writer = std.Io.Writer;
const eql = std.mem.eql;

/// Maximum calls in a cacheable request.
pub const max_calls = 256;
/// The size limit of a cacheable call's method and arguments. A multicall of twenty calls fits.
pub const max_call_bytes = 7 * 1024;
/// The only control character that JSON allows unescaped.
const delete_char = std.ascii.control_code.del;

/// One call of a request, normalised for the cache.
///
/// - `id`: the JSON-RPC id, as the client has sent it.
/// - `key`: the method's name, a newline and the normalised arguments.
pub const Call = struct { method: *const policies.Method, id: []const u8 = "", key: []const u8 };

const Uncacheable = error{ Uncacheable, WriteFailed };

pub const Document = struct {
    values: []const Value,

    pub fn parse(scratch: *json.Scratch, text: []const u8, depth: u32, max_values: u32) ?Document {
        var reason: json.Reason = .{};
        var scanner: json.Scanner = .{
            .text = text,
            .scratch = scratch,
            .reason = &reason,
            .depth = depth,
            .max_values = @intCast(@min(max_values, scratch.values.len - 1)),
        };
        return .{ .values = scanner.parse() catch return null };
    }

    pub fn firstChild(self: Document, container: *const Value) usize {
        const index = (@intFromPtr(container) - @intFromPtr(self.values.ptr)) / @sizeOf(Value);
        // The object or array must be an element of `self.values`, because its index was computed from its address.
        verify(index < self.values.len);
        return index + 1;
    }

    pub fn field(self: Document, object: *const Value, name: []const u8) ?*const Value {
        var at = self.firstChild(object);
        for (0..object.count) |_| {
            if (eql(u8, self.values[at].name, name)) return &self.values[at];
            at = self.values[at].next;
        }
        return null;
    }
};

/// Append short strings; faster than `Writer.writeAll`.
pub fn append(out: *Writer, strings: []const []const u8) error{WriteFailed}!void {
    for (strings) |text| {
        if (text.len > out.buffer.len - out.end) return error.WriteFailed;
        @memcpy(out.buffer[out.end..][0..text.len], text);
        out.end += text.len;
    }
}

/// Write JSON without whitespace. JSON that contains the control character DEL is uncacheable, because HAProxy would
/// not send that character unchanged in a cache hit.
pub fn compact(out: *Writer, text: []const u8) Uncacheable!void {
    var start: usize = 0;
    var quoted = false;
    var at: usize = 0;
    while (at < text.len) : (at += 1) switch (text[at]) {
        '"' => quoted = !quoted,
        '\\' => at += 1,
        delete_char => return error.Uncacheable,
        ' ', '\t', '\n', '\r' => if (!quoted) {
            try append(out, &.{text[start..at]});
            start = at + 1;
        },
        else => {},
    };
    try append(out, &.{text[start..]});
}

/// An iterator over the calls of a validated body.
pub const Calls = struct {
    policy: *const policies.Policy,
    document: Document,
    out: Writer,
    at: usize,
    remaining: usize,

    /// Parse `body`, and return an iterator that writes the calls' cache keys to `buffer`; null if the body is invalid
    /// or has too many calls.
    pub fn of(policy: *const policies.Policy, scratch: *json.Scratch, body: []const u8, buffer: []u8) ?Calls {
        const document = Document.parse(scratch, body, policy.depth, policy.values) orelse return null;
        const root = &document.values[0];
        const is_batch = root.kind == .array;
        const items = if (is_batch) root.count else 1;
        if (items > max_calls) return null;
        return .{
            .policy = policy,
            .document = document,
            .out = .fixed(buffer),
            .at = @intFromBool(is_batch),
            .remaining = items,
        };
    }

    /// Return the next call, an error if that call is uncacheable, or null after the last one.
    pub fn next(self: *Calls) ?Uncacheable!Call {
        if (self.remaining == 0) return null;
        const item = &self.document.values[self.at];
        const values = self.document.values[self.at..item.next];
        self.at = item.next;
        self.remaining -= 1;
        verify(self.remaining > 0 or self.at == self.document.values.len);
        // Calls with JSON escapes are not cached, because escapes could disguise one call as another. Nor are reads at
        // `pending`, whose results change without a new block.
        for (values) |*value| if (value.kind == .escaped or value.is("pending")) return error.Uncacheable;
        return normalize(self.policy, self.document, item, &self.out);
    }
};

/// Parse a request's body into its calls with their cache keys; null if any call is uncacheable.
pub fn fromBody(
    policy: *const policies.Policy,
    scratch: *json.Scratch,
    body: []const u8,
    calls: *[max_calls]Call,
    buffer: []u8,
) ?[]Call {
    var iterator = Calls.of(policy, scratch, body, buffer) orelse return null;
    var count: usize = 0;
    while (iterator.next()) |call| : (count += 1) calls[count] = call catch return null;
    return calls[0..count];
}

fn normalize(policy: *const policies.Policy, document: Document, item: *const Value, out: *Writer) Uncacheable!Call {
    if (item.kind != .object) return error.Uncacheable;
    const start = out.end;
    const name_field = if (policy.form == .command) "command" else "method";
    const name = document.field(item, name_field) orelse return error.Uncacheable;
    if (name.kind != .string) return error.Uncacheable;
    const method = policy.by_name.get(name.text) orelse &policy.unlisted.?;
    try append(out, &.{ name.text, "\n" });
    var call: Call = .{ .method = method, .key = "" };
    if (policy.form == .command) {
        try compact(out, item.text);
    } else {
        const id = document.field(item, "id") orelse return error.Uncacheable;
        const params = document.field(item, "params");
        const version = document.field(item, "jsonrpc");
        const is_standard = version != null and version.?.is("2.0");
        if (!is_standard and !policy.jsonrpc_1) return error.Uncacheable;
        const has_version = version != null or document.field(item, "version") != null;
        // A call with an unknown field is not cached, because the field could change the node's result.
        const known_fields = @as(u32, 2) + @intFromBool(has_version) + @intFromBool(params != null);
        if (item.count != known_fields) return error.Uncacheable;
        if (std.mem.findScalar(u8, rawText(id), delete_char) != null) return error.Uncacheable;
        // Absent, null and empty `params` mean the same, so all three are left out of the cache key.
        if (params) |value| {
            const is_empty = value.kind == .null or (value.kind == .array and value.count == 0);
            if (!is_empty) try compact(out, value.text);
        }
        // Nodes wrap a result differently for JSON-RPC 1.0, so such calls need their own cache key.
        if (!is_standard) try append(out, &.{" 1.0"});
    }
    call.key = out.buffered()[start..];
    // A cache key must have a newline after the method's name, because `Entry.method` finds the name's end by it.
    if (is_fuzzing) assert(call.key[name.text.len] == '\n');
    if (call.key.len > max_call_bytes) return error.Uncacheable;
    if (policy.form == .jsonrpc) {
        // Copy the id, because parsing the response overwrites the parsed request.
        const end = out.end;
        try append(out, &.{rawText(document.field(item, "id").?)});
        call.id = out.buffered()[end..];
    }
    return call;
}

/// Return a REST request as a call whose cache key consists of its method's name in the policy, its path and query, and
/// the headers that affect the response.
pub fn fromRest(
    policy: *const policies.Policy,
    name: []const u8,
    target: []const u8,
    headers: []const u8,
    buffer: []u8,
) ?Call {
    var out: Writer = .fixed(buffer);
    const method = policy.by_name.get(name) orelse return null;
    out.print("{s}\n{s}", .{ name, target }) catch return null;
    var lines = std.mem.tokenizeAny(u8, headers, "\r\n");
    while (lines.next()) |line| {
        // Host and Accept are part of the cache key, because a REST service may put the host into links in its
        // response, and choose the response's format by Accept.
        const affects_response = std.mem.startsWith(u8, line, "host: ") or std.mem.startsWith(u8, line, "accept: ");
        if (affects_response) out.print(" {s}", .{line}) catch return null;
    }
    return .{ .method = method, .key = out.buffered() };
}

/// True if the request headers rule out a shared response, for example because they carry credentials.
pub fn bypassesCache(form: policies.Form, headers: []const u8) bool {
    var rest = headers;
    while (find(rest, 0, '\n')) |end| : (rest = rest[end + 1 ..]) {
        const line = rest[0..end];
        const bypass = switch (rest[0]) {
            'c' => isNoCache(line),
            'r' => form == .rest and std.mem.startsWith(u8, line, "range:"),
            'i' => form == .rest and std.mem.startsWith(u8, line, "if-"),
            else => false,
        };
        if (bypass or isCredential(line[0 .. find(line, 0, ':') orelse 0])) return true;
    }
    return false;
}

/// True if a header's name suggests a credential for the node. The gateway's own headers and API keys never reach one.
fn isCredential(name: []const u8) bool {
    const has_word = inline for (contract.credential_words) |word| {
        if (std.mem.find(u8, name, word) != null) break true;
    } else false;
    return has_word and !std.mem.eql(u8, name, "x-api-key") and !std.mem.startsWith(u8, name, "x-nodegate-");
}

fn isNoCache(line: []const u8) bool {
    return std.mem.startsWith(u8, line, "cache-control:") and std.ascii.findIgnoreCase(line, "no-cache") != null;
}
