//! Validation of the request line and headers, before the body is looked at.

const std = @import("std");
const compare = @import("compare.zig");
const json = @import("json.zig");
const policies = @import("policy.zig");
const Headers = @import("headers.zig").Headers;
const Validator = @import("validator.zig").Validator;
const Request = @import("validator.zig").Request;
const Error = json.Error;
const Method = policies.Method;
const eql = std.mem.eql;
const verify = @import("../assertions.zig").verify;

/// The byte that stands for `%2F` in a decoded path, so that it is not taken for a separator. It is unambiguous,
/// because paths with control characters are refused.
const encoded_slash = 1;

/// What remains after the request line and headers are validated: nothing, parsing the body, or applying the rules of a
/// REST method.
const Next = union(enum) { decided, body, method: *const Method };

pub fn validate(self: *Validator, request: Request) Error!Next {
    const policy = self.policy;
    const verb = request.verb;
    // The limit on the size of the headers excludes the empty line that ends them.
    if (request.headers.len > policy.head_bytes + "\r\n".len) {
        return self.refuseWithLimit("head-size", policy.head_bytes);
    }
    if (policy.url_bytes) |max| if (request.target.len > max) return self.refuseWithLimit("url-size", max);
    const upgrades = wantsWebsocket(self);
    var websocket = policy.websocket and json.eqlIgnoreCase(verb, "get");
    const is_url_call = policy.url_calls and !upgrades and eql(u8, verb, "GET");
    const is_allowed_verb = compare.containsIgnoreCase(policy.http, verb) or (upgrades and websocket) or is_url_call;
    if (!is_allowed_verb) return self.refuse("http-method", "");
    const target = try parseTarget(self, request.target, &self.scratch.path);
    try checkHeaders(self, verb);
    if (json.eqlIgnoreCase(verb, "options")) {
        if (!policy.cors) return self.refuse("http-method", "");
        self.writeOutcome(.preflight);
        return .decided;
    }
    if (is_url_call) return acceptUrlCall(self, request, target.path);
    const rest = if (policy.form == .rest) try matchRest(self, verb, target) else null;
    if (rest == null) try checkFixedPath(self, target);
    if (upgrades) {
        const method_websocket = if (rest) |method| method.websocket else null;
        if (method_websocket) |accepts| websocket = accepts and json.eqlIgnoreCase(verb, "get");
        if (!websocket) return self.refuse("upgrade", "");
        // A REST method that itself accepts WebSockets is validated like an ordinary call to that method, and then
        // tunnelled, unless the relay serves its subscriptions. All other WebSocket upgrades are decided here.
        if (method_websocket != true or isRelayed(rest.?)) {
            if (self.client.hasMethodAllowlist() and !relaysWebsockets(policy)) {
                return self.refuse("key-method", "a WebSocket");
            }
            self.writeOutcome(.upgrade);
            return .decided;
        }
    }
    return if (rest) |method| .{ .method = method } else .body;
}

/// Refuse a path that the policy does not list, or a query string that it does not allow. This is not used for REST
/// APIs, where each method has its own path.
fn checkFixedPath(self: *Validator, target: Target) Error!void {
    for (self.policy.paths) |path| {
        if (compare.matchesPath(path, target.path)) break;
    } else return self.refuse("path-unknown", "");
    if (target.query and !self.policy.query) return self.refuse("query", "");
}

/// Validate a call of the form `GET /METHOD` or `GET /ALLOWED_PATH/METHOD`, and hand it to the relay, which translates
/// it to JSON-RPC. Restricted methods are refused, because a web page can trigger a GET without the headers by which
/// the guard recognises browsers.
fn acceptUrlCall(self: *Validator, request: Request, path: []const u8) Error!Next {
    const prefix, const name = std.mem.cutScalarLast(u8, path, '/') orelse .{ "", path };
    try checkFixedPath(self, .{ .path = prefix, .query = false });
    const method = self.policy.by_name.get(name) orelse return self.refuse("path-unknown", "");
    self.method_name = method.name;
    const is_excluded = method.deny or method.restricted or eql(u8, method.lane, "subscriptions");
    if (is_excluded) return self.refuse("path-unknown", "");
    const has_body = request.body.len > 0 or (request.size orelse 0) > 0 or self.headers.has("transfer-encoding");
    if (has_body) return self.refuse("http-method", "");
    self.writeUrlCall();
    return .decided;
}

/// True if the relay terminates WebSockets, so that each of their calls is validated.
fn relaysWebsockets(policy: *const policies.Policy) bool {
    for (policy.methods) |*method| if (!method.deny and isRelayed(method)) return true;
    return false;
}

fn isRelayed(method: *const policies.Method) bool {
    return eql(u8, method.lane, "subscriptions");
}

/// True if WebSockets are tunnelled to a node uninspected, although the policy restricts some methods to trusted nodes.
/// The whole connection must then go to a trusted node.
pub fn tunnelsTrustedOnly(policy: *const policies.Policy) bool {
    if (relaysWebsockets(policy)) return false;
    for (policy.methods) |*method| if (method.trusted_only) return true;
    return policy.unlisted.?.trusted_only;
}

/// True if the Upgrade header offers WebSocket. HAProxy strips any other protocol that a client offers.
fn wantsWebsocket(self: *const Validator) bool {
    var values = self.headers.values("upgrade");
    while (values.next()) |value| {
        var names = std.mem.splitScalar(u8, value, ',');
        while (names.next()) |name| {
            if (json.eqlIgnoreCase(std.mem.trim(u8, name, " \t"), "websocket")) return true;
        }
    }
    return false;
}

const Target = struct { path: []const u8, query: bool };

/// Validate a request's target. Return its percent-decoded path without the leading slash, and whether it has a query.
fn parseTarget(self: *Validator, text: []const u8, buffer: *[json.max_path_bytes]u8) Error!Target {
    const query_start = std.mem.indexOfScalar(u8, text, '?');
    const path = text[0 .. query_start orelse text.len];
    if (path.len == 0 or path[0] != '/' or path.len > json.max_path_bytes) return self.refuse("path-form", "");
    for (path) |char| switch (char) {
        'A'...'Z', 'a'...'z', '0'...':', '&'...'.', '!', '$', '=', '@', '_', '~', '/', '%' => {},
        else => return self.refuse("path-form", ""),
    };
    var used: usize = 0;
    var parts = std.mem.splitScalar(u8, path[1..], '/');
    while (parts.next()) |part| {
        const start = used;
        var at: usize = 0;
        while (at < part.len) : (at += 1) {
            var char = part[at];
            if (char == '%') {
                if (part.len - at < 3) return self.refuse("path-encoding", "");
                const high = json.hex(part[at + 1]) orelse return self.refuse("path-encoding", "");
                char = high << 4 | (json.hex(part[at + 2]) orelse return self.refuse("path-encoding", ""));
                if (char == '/' and self.policy.encoded_slashes) {
                    char = encoded_slash;
                } else if (std.ascii.isControl(char) or std.mem.indexOfScalar(u8, "/\\%;", char) != null) {
                    return self.refuse("path-encoding", "");
                }
                at += 2;
            }
            buffer[used] = char;
            used += 1;
        }
        if (!std.unicode.utf8ValidateSlice(buffer[start..used])) return self.refuse("path-encoding", "");
        if (parts.peek() != null) {
            buffer[used] = '/';
            used += 1;
        }
    }
    verify(used < path.len); // decoding never lengthens a path, so it fits into the buffer
    try checkSegments(self, buffer[0..used]);
    return .{ .path = buffer[0..used], .query = query_start != null };
}

fn checkSegments(self: *Validator, path: []const u8) Error!void {
    var parts = std.mem.splitScalar(u8, path, '/');
    while (parts.next()) |part| {
        const malformed = eql(u8, part, ".") or eql(u8, part, "..") or (part.len == 0 and parts.peek() != null);
        if (malformed) return self.refuse("path-form", "");
    }
}

/// Refuse a path with `%2F` unless the REST method allows encoded slashes. Even then, refuse it if it matches another
/// method once `%2F` is read as `/`, because a node may decode the path before routing it.
noinline fn checkEncodedSlashes(self: *Validator, method: *const Method, path: []const u8) Error!void {
    if (std.mem.findScalar(u8, path, encoded_slash) == null) return;
    if (!method.encoded_slash) return self.refuse("path-encoding", "");
    var buffer: [json.max_path_bytes]u8 = undefined;
    const decoded = buffer[0..path.len];
    for (decoded, path) |*char, own| char.* = if (own == encoded_slash) '/' else own;
    try checkSegments(self, decoded);
    for (self.policy.methods) |*other| {
        if (other == method) continue;
        if (compare.matchesPath(other.rest.?.target, decoded)) return self.refuse("path-encoding", "");
    }
}

fn checkHeaders(self: *Validator, verb: []const u8) Error!void {
    var encodings = self.headers.values("content-encoding");
    while (encodings.next()) |value| {
        if (!json.eqlIgnoreCase(value, "identity")) return self.refuse("content-encoding", "");
    }
    for (self.policy.headers) |*rule| {
        var values = self.headers.values(rule.name);
        const value = values.next() orelse {
            const is_required = rule.required and !compare.containsIgnoreCase(rule.except, verb);
            if (is_required) return self.refuse("header-required", rule.name);
            continue;
        };
        if (rule.forbidden) return self.refuse("header-forbidden", rule.name);
        if (values.next() != null) return self.refuse("header-repeated", rule.name);
        const valid = value.len <= rule.bytes and (rule.atoms == null or compare.matchesAtoms(rule.atoms.?, value));
        if (!valid) return self.refuse("header-malformed", rule.name);
    }
    if (self.policy.agents.len == 0) return;
    var agents = self.headers.values("user-agent");
    while (agents.next()) |agent| {
        if (compare.matchesAnyGlob(self.policy.agents, agent, true)) return self.refuse("user-agent", "");
    }
}

fn matchRest(self: *Validator, verb: []const u8, target: Target) Error!*const Method {
    var other_verb = false;
    const method = search: for ([_]bool{ true, false }) |exact| {
        for (self.policy.methods) |*method| {
            const rest = &method.rest.?;
            if (rest.target.exact != exact or !compare.matchesPath(rest.target, target.path)) continue;
            if (compare.containsIgnoreCase(rest.http, verb)) break :search method;
            other_verb = true;
        }
    } else return self.refuse(if (other_verb) "http-method" else "path-unknown", "");
    if (self.policy.encoded_slashes) try checkEncodedSlashes(self, method, target.path);
    self.method_name = method.name;
    self.path = target.path;
    try self.checkAccess(method, method.name);
    if (target.query and !method.rest.?.query) return self.refuse("query", "");
    if (method.token) {
        var bearers = self.headers.values("authorization");
        while (bearers.next()) |value| {
            if (std.ascii.startsWithIgnoreCase(value, "bearer ")) break;
        } else return self.refuse("token", "");
    }
    if (method.types) |types| {
        const kind = mediaType(&self.headers) orelse return self.refuse("content-type", "");
        if (!compare.containsIgnoreCase(types, kind)) return self.refuse("content-type", "");
    }
    return method;
}

pub fn isGrpc(headers: *const Headers) bool {
    return std.ascii.startsWithIgnoreCase(mediaType(headers) orelse "", "application/grpc");
}

/// Content-Type without its parameters; null if the header is missing or repeated.
pub fn mediaType(headers: *const Headers) ?[]const u8 {
    var types = headers.values("content-type");
    const value = types.next() orelse return null;
    if (types.next() != null) return null;
    const start = std.mem.trimStart(u8, value, " \t\r\n\x0b\x0c");
    return start[0 .. std.mem.indexOfAny(u8, start, "; \t\r\n\x0b\x0c") orelse start.len];
}
