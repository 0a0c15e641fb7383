//! What can be judged of a request before its body: its method, path and headers.

const std = @import("std");
const compare = @import("compare.zig");
const json = @import("json.zig");
const policies = @import("policy.zig");
const Head = @import("head.zig").Head;
const Judge = @import("judge.zig").Judge;
const Request = @import("judge.zig").Request;
const Fault = json.Fault;
const Method = policies.Method;
const eql = std.mem.eql;

/// What decides next: nothing, the body, or the rules of a method of a REST API.
const Next = union(enum) { answered, body, method: *const Method };

pub fn judge(self: *Judge, asked: Request) Fault!Next {
    const policy = self.policy;
    const verb = asked.verb;
    // The block ends with an empty line, which counts for nothing.
    if (asked.headers.len > policy.head_bytes + 2) return self.refuseBeyond("head-size", policy.head_bytes);
    if (policy.url_bytes) |most| if (asked.target.len > most) return self.refuseBeyond("url-size", most);
    const upgrades = wantsWebsocket(self);
    var websocket = policy.websocket and json.folded(verb, "get");
    if (!compare.anyFolded(policy.http, verb) and !(upgrades and websocket)) return self.refuse("http-method", "");
    const target = try readTarget(self, asked.target, &self.room.path);
    try checkHeaders(self, verb);
    if (json.folded(verb, "options")) {
        if (!policy.cors) return self.refuse("http-method", "");
        self.outcome("pf");
        return .answered;
    }
    const rest = if (policy.form == .rest) try matchRest(self, verb, target) else fixed: {
        for (policy.paths) |path| {
            if (compare.pathFits(path, target.path)) break;
        } else return self.refuse("path-unknown", "");
        if (target.query and !policy.query) return self.refuse("query", "");
        break :fixed null;
    };
    if (upgrades) {
        const own = if (rest) |method| method.websocket else null;
        if (own) |takes| websocket = takes and json.folded(verb, "get");
        if (!websocket) return self.refuse("upgrade", "");
        if (own != true) {
            if (self.client.isLimited()) return self.refuse("key-method", "a WebSocket");
            self.outcome("up");
            return .answered;
        }
    }
    return if (rest) |method| .{ .method = method } else .body;
}

/// HAProxy takes all other protocols out that a client offers.
fn wantsWebsocket(self: *const Judge) bool {
    var values = self.head.values("upgrade");
    while (values.next()) |value| {
        var names = std.mem.splitScalar(u8, value, ',');
        while (names.next()) |name| if (json.folded(std.mem.trim(u8, name, " \t"), "websocket")) return true;
    }
    return false;
}

const Target = struct { path: []const u8, query: bool };

/// The path decoded, without its first slash.
fn readTarget(self: *Judge, text: []const u8, room: *[json.longest_path]u8) Fault!Target {
    const mark = std.mem.indexOfScalar(u8, text, '?');
    const path = text[0 .. mark orelse text.len];
    if (path.len == 0 or path[0] != '/' or path.len > json.longest_path) return self.refuse("path-form", "");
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
                if (char < 32 or char == 127 or std.mem.indexOfScalar(u8, "/\\%;", char) != null) return self.refuse("path-encoding", "");
                at += 2;
            }
            room[used] = char;
            used += 1;
        }
        if (!std.unicode.utf8ValidateSlice(room[start..used])) return self.refuse("path-encoding", "");
        if (parts.peek() != null) {
            room[used] = '/';
            used += 1;
        }
    }
    const decoded = room[0..used];
    parts = std.mem.splitScalar(u8, decoded, '/');
    while (parts.next()) |part| {
        const odd = eql(u8, part, ".") or eql(u8, part, "..") or (part.len == 0 and parts.peek() != null);
        if (odd) return self.refuse("path-form", "");
    }
    return .{ .path = decoded, .query = mark != null };
}

fn checkHeaders(self: *Judge, verb: []const u8) Fault!void {
    var encodings = self.head.values("content-encoding");
    while (encodings.next()) |value| if (!json.folded(value, "identity")) return self.refuse("content-encoding", "");
    for (self.policy.headers) |*rule| {
        var values = self.head.values(rule.name);
        const value = values.next() orelse {
            if (rule.required and !compare.anyFolded(rule.except, verb)) return self.refuse("header-required", rule.name);
            continue;
        };
        if (rule.forbidden) return self.refuse("header-forbidden", rule.name);
        if (values.next() != null) return self.refuse("header-repeated", rule.name);
        const fine = value.len <= rule.bytes and (rule.atoms == null or compare.atomsFit(rule.atoms.?, value));
        if (!fine) return self.refuse("header-malformed", rule.name);
    }
    if (self.policy.agents.len == 0) return;
    var agents = self.head.values("user-agent");
    while (agents.next()) |agent| if (compare.anyGlob(self.policy.agents, agent, true)) return self.refuse("user-agent", "");
}

fn matchRest(self: *Judge, verb: []const u8, target: Target) Fault!*const Method {
    var other_verb = false;
    const method = search: for ([_]bool{ true, false }) |exact| {
        for (self.policy.methods) |*method| {
            const rest = &method.rest.?;
            if (rest.target.exact != exact or !compare.pathFits(rest.target, target.path)) continue;
            if (compare.anyFolded(rest.http, verb)) break :search method;
            other_verb = true;
        }
    } else return self.refuse(if (other_verb) "http-method" else "path-unknown", "");
    self.asked = method.name;
    try self.admit(method, method.name);
    if (target.query and !method.rest.?.query) return self.refuse("query", "");
    if (method.token) {
        var bearers = self.head.values("authorization");
        while (bearers.next()) |value| {
            if (value.len >= 7 and json.folded(value[0..7], "bearer ")) break;
        } else return self.refuse("token", "");
    }
    if (method.types) |types| {
        const kind = typeOf(&self.head) orelse return self.refuse("content-type", "");
        if (!compare.anyFolded(types, kind)) return self.refuse("content-type", "");
    }
    return method;
}

pub fn isGrpc(head: *const Head) bool {
    return std.ascii.startsWithIgnoreCase(typeOf(head) orelse "", "application/grpc");
}

/// What Content-Type says before its parameters; nothing where it is missing or there are several.
pub fn typeOf(head: *const Head) ?[]const u8 {
    var types = head.values("content-type");
    const value = types.next() orelse return null;
    if (types.next() != null) return null;
    const start = std.mem.trimStart(u8, value, " \t\r\n\x0b\x0c");
    return start[0 .. std.mem.indexOfAny(u8, start, "; \t\r\n\x0b\x0c") orelse start.len];
}
