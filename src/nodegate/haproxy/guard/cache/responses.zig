//! Response matching: finds each call's result in a node's response, and decides whether it may be cached.

const std = @import("std");
const json = @import("../validation/json.zig");
const policies = @import("../validation/policy.zig");
const keys = @import("keys.zig");
const find = @import("../validation/headers.zig").find;
const rawText = @import("../validation/compare.zig").rawText;
const containsIgnoreCase = @import("../validation/compare.zig").containsIgnoreCase;
const verify = @import("../assertions.zig").verify;
const Call = keys.Call;
const Document = keys.Document;
const Value = json.Value;
const eql = std.mem.eql;

/// The most JSON values in a cacheable response. A mainnet block with its transactions has about 20,000.
const max_values = 100_000;
const max_depth = 64;
/// IRI returns an unknown transaction as a string that starts with this many nines.
const unknown_transaction_nines = 2673;

/// The style of the JSON object around a JSON-RPC result. Cache hits reproduce it, because nodes that speak JSON-RPC
/// 1.0 add `"error":null`, and their clients expect that member.
pub const Envelope = enum {
    standard,
    without_version,
    version_1,
    version_2,

    /// The text of a JSON-RPC response before the value of its id.
    pub fn start(self: Envelope) []const u8 {
        return switch (self) {
            .standard, .version_2 => "{\"jsonrpc\":\"2.0\",\"id\":",
            .version_1 => "{\"jsonrpc\":\"1.0\",\"id\":",
            .without_version => "{\"id\":",
        };
    }

    /// The text of a JSON-RPC response after the value of its result.
    pub fn end(self: Envelope) []const u8 {
        return if (self == .standard) "}" else ",\"error\":null}";
    }
};

/// A node's response to the calls of one request.
pub const Response = struct {
    policy: *const policies.Policy,
    document: Document,
    calls: []const Call,

    /// Parse a node's response; null for truncated or invalid JSON, or beyond the limits on depth and number of values.
    pub fn parse(
        policy: *const policies.Policy,
        scratch: *json.Scratch,
        text: []const u8,
        calls: []const Call,
    ) ?Response {
        const document = Document.parse(scratch, text, max_depth, max_values) orelse return null;
        return .{ .policy = policy, .document = document, .calls = calls };
    }

    /// Return the part of the node's response that belongs to `call`; null if it is missing or ambiguous.
    pub fn match(self: *const Response, call: *const Call, is_batch: bool) ?*const Value {
        const root = &self.document.values[0];
        if (self.policy.form != .jsonrpc) return root;
        if (!is_batch) return if (self.hasIdOf(root, call)) root else null;
        if (root.kind != .array) return null;
        var found: ?*const Value = null;
        var at: usize = 1;
        for (0..root.count) |_| {
            const item = &self.document.values[at];
            at = item.next;
            if (!self.hasIdOf(item, call)) continue;
            if (found != null) return null;
            found = item;
        }
        for (self.calls) |*other| if (other != call and eql(u8, other.id, call.id)) return null;
        return found;
    }

    fn hasIdOf(self: *const Response, item: *const Value, call: *const Call) bool {
        if (item.kind != .object) return false;
        const id = self.document.field(item, "id") orelse return false;
        return eql(u8, rawText(id), call.id);
    }

    /// Return the style of JSON-RPC wrapper around a call's result, so that cache hits can reproduce it; null if the
    /// response `item` has an error or an unknown member.
    pub fn envelopeOf(self: *const Response, item: *const Value) ?Envelope {
        if (self.policy.form != .jsonrpc) return .standard;
        // A JSON-RPC response is always an object here, because `match` has skipped all other JSON values.
        verify(item.kind == .object);
        const version = self.document.field(item, "jsonrpc");
        if (version != null and item.count == 3) return if (version.?.is("2.0")) .standard else null;
        const failure = self.document.field(item, "error") orelse return null;
        if (!self.policy.jsonrpc_1 or failure.kind != .null) return null;
        if (version == null) return if (item.count == 3) .without_version else null;
        if (item.count != 4) return null;
        if (version.?.is("1.0")) return .version_1;
        return if (version.?.is("2.0")) .version_2 else null;
    }

    /// Return the part of one call's response to cache: the `result` for JSON-RPC, and otherwise the whole response.
    /// Return null if the response is uncacheable, such as an error or a null result.
    pub fn successfulResult(self: *const Response, item: *const Value) ?*const Value {
        const document = self.document;
        switch (self.policy.form) {
            .jsonrpc => {
                const result = document.field(item, "result") orelse return null;
                return if (self.envelopeOf(item) != null and result.kind != .null) result else null;
            },
            .command => {
                if (item.kind != .object) return null;
                if (document.field(item, "error") != null or document.field(item, "exception") != null) return null;
                for (document.values) |*value| if (isUnknownTransaction(value)) return null;
                return item;
            },
            .rest => {
                if (item.kind == .array) return item;
                return if (item.kind == .object and document.field(item, "error") == null) item else null;
            },
        }
    }
};

fn isUnknownTransaction(value: *const Value) bool {
    if (value.kind != .string or value.text.len < unknown_transaction_nines) return false;
    return std.mem.allEqual(u8, value.text[0..unknown_transaction_nines], '9');
}

/// A copy of `result` without whitespace; null if HAProxy could not send it unchanged. The caller frees it.
pub fn compacted(allocator: std.mem.Allocator, result: *const Value) ?[]u8 {
    return compactedText(allocator, rawText(result)) catch null;
}

fn compactedText(allocator: std.mem.Allocator, text: []const u8) ![]u8 {
    const buffer = try allocator.alloc(u8, text.len);
    errdefer allocator.free(buffer);
    var out: std.Io.Writer = .fixed(buffer);
    try keys.compact(&out, text);
    // No JSON value consists only of whitespace.
    verify(out.end > 0);
    return allocator.realloc(buffer, out.end);
}

pub const Encoding = enum {
    identity,
    gzip,

    pub fn text(self: Encoding) []const u8 {
        return @tagName(self);
    }
};

/// Return a response's content encoding, or null if its headers rule out caching. Headers are not cached, so a REST
/// response must be JSON, and may only have headers that a client can do without, such as Date.
pub fn cacheableEncoding(form: policies.Form, headers: []const u8) ?Encoding {
    const harmless = [_][]const u8{
        "content-length", "transfer-encoding", "connection",                  "date",
        "keep-alive",     "server",            "access-control-allow-origin",
    };
    const harmless_vary = [_][]const u8{ "", "origin", "accept", "accept-encoding", "accept-encoding, origin" };
    var is_json = form != .rest;
    var encoding: Encoding = .identity;
    var start: usize = 0;
    while (find(headers, start, '\n')) |end| : (start = end + 1) {
        const line = headers[start..end];
        if (line.len < 2) break;
        const colon = find(line, 0, ':') orelse return null;
        const name = line[0..colon];
        const value = std.mem.trim(u8, line[colon + 1 ..], " \t\r");
        if (json.eqlIgnoreCase(name, "content-encoding")) {
            if (encoding != .identity) return null;
            encoding = std.meta.stringToEnum(Encoding, value) orelse return null;
            continue;
        }
        if (form != .rest or containsIgnoreCase(&harmless, name)) continue;
        if (json.eqlIgnoreCase(name, "vary") and containsIgnoreCase(&harmless_vary, value)) continue;
        if (!json.eqlIgnoreCase(name, "content-type")) return null;
        if (!std.ascii.startsWithIgnoreCase(value, "application/json")) return null;
        is_json = true;
    }
    return if (is_json) encoding else null;
}
