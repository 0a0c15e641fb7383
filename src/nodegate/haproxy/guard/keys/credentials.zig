//! Finds API keys that clients send outside X-Api-Key: in the path, the query and the Authorization header.
//!
//! These places may also hold data that must reach the node, such as the node's own access token. So a string counts as
//! an API key only if the policy declares it, or if it looks like a key that nodegate generates. That match tolerates
//! typos, so that a mistyped key is also kept away from nodes and logs.

const std = @import("std");
const compare = @import("../validation/compare.zig");
const policies = @import("../validation/policy.zig");
const Headers = @import("../validation/headers.zig").Headers;
const find = @import("../validation/headers.zig").find;
const Policy = policies.Policy;
const ascii = std.ascii;
const verify = @import("../assertions.zig").verify;

/// The prefix of the API keys that `nodegate keys` stores. 32 letters and digits follow it
/// (`nodegate.keys.service`).
pub const prefix = "ngk_";
pub const stored_length = prefix.len + 32;
/// The length of a key from `nodegate policy keygen`.
pub const generated_length = 43;
const min_random_length = 20;
const query_names = [_][]const u8{ "apikey", "api_key", "api-key" };

pub fn isPolicyKey(policy: *const Policy, text: []const u8) bool {
    return policy.keys.find(text) != null;
}

/// True if an API key is short enough to be guessed. Only a key that an operator has chosen can be that short, because
/// nodegate generates longer ones.
pub fn isGuessable(secret: []const u8) bool {
    return secret.len < min_random_length;
}

fn isNear(length: usize, expected: usize) bool {
    return length + 2 >= expected and length <= expected + 2;
}

/// True if `text` looks like an `ngk_` API key, even one that is truncated, has text attached, or has a mistyped
/// prefix.
fn resemblesStored(text: []const u8) bool {
    const min_rest = 12;
    if (text.len < prefix.len + min_rest) return false;
    var at: usize = prefix.len - 1;
    while (find(text[0 .. text.len - min_rest], at, '_')) |found| : (at = found + 1) {
        if (ascii.eqlIgnoreCase(text[found + 1 - prefix.len ..][0..prefix.len], prefix)) return true;
    }
    if (!isNear(text.len, stored_length)) return false;
    var matches: usize = 0;
    for (prefix) |char| matches += @intFromBool(ascii.findIgnoreCase(text[0 .. prefix.len + 1], &.{char}) != null);
    return matches >= prefix.len - 1 and isRandom(text);
}

/// True if `text` looks like a random secret: it is long, and is neither a `0x` hash nor made of words like
/// `pending_partial_withdrawals`.
fn isRandom(text: []const u8) bool {
    if (text.len < min_random_length or std.mem.startsWith(u8, text, "0x")) return false;
    var digits: usize = 0;
    var capitals: usize = 0;
    var run: usize = 0;
    for (text) |char| {
        digits += @intFromBool(ascii.isDigit(char));
        capitals += @intFromBool(ascii.isUpper(char));
        run = if (ascii.isAlphanumeric(char)) run + 1 else 0;
        if (digits >= 4 or capitals >= 6 or run >= 30) return true;
    }
    return false;
}

fn resemblesGenerated(policy: *const Policy, text: []const u8) bool {
    return !policy.keys.isEmpty() and hasGeneratedShape(text);
}

fn hasGeneratedShape(text: []const u8) bool {
    return isNear(text.len, generated_length) and find(text, 0, '.') == null and isRandom(text);
}

/// True if a segment of the URL's path is to be treated as an API key. Anything like an `ngk_` key counts in any
/// position. A key declared in the policy counts only as the first segment, and only if it looks random. The access log
/// masks only random-looking segments, and would reveal any other key.
fn isKeySegment(policy: *const Policy, segment: []const u8, is_first: bool) bool {
    if (resemblesStored(segment)) return true;
    if (!is_first or policy.keys.isEmpty() or !isRandom(segment)) return false;
    return resemblesGenerated(policy, segment) or isPolicyKey(policy, segment);
}

/// Return the API key in one query parameter (`NAME=VALUE`), or null. If the policy forwards queries, `apikey` may be
/// meant for the node, so its value counts only if it is, or looks like, one of the gateway's keys.
fn keyOfParameter(policy: *const Policy, parameter: []const u8) ?[]const u8 {
    const equals = find(parameter, 0, '=') orelse return if (resemblesStored(parameter)) parameter else null;
    const value = parameter[equals + 1 ..];
    if (resemblesStored(value)) return value;
    if (!compare.containsIgnoreCase(&query_names, parameter[0..equals])) return null;
    const forwards_queries = policy.form == .rest or policy.query;
    return if (!forwards_queries or hasGeneratedShape(value) or isPolicyKey(policy, value)) value else null;
}

/// A request target (path and query) split into its first API key and the target with all keys removed.
pub const Split = struct { secret: ?[]const u8 = null, target: []const u8 };

threadlocal var rest: std.ArrayList(u8) = .empty;

/// Remove all API keys from a request's path and query, and return the first key with the remaining target. The
/// returned target is valid until this thread's next call.
pub fn splitTarget(policy: *const Policy, target: []const u8) Split {
    if (target.len < "/?apikey=".len or target[0] != '/') return .{ .target = target };
    rest.clearRetainingCapacity();
    rest.ensureTotalCapacity(std.heap.c_allocator, target.len) catch @panic("no memory");
    var secret: ?[]const u8 = null;
    const path_end = find(target, 0, '?') orelse target.len;
    var start: usize = 1;
    while (start <= path_end) {
        const end = find(target[0..path_end], start, '/') orelse path_end;
        if (isKeySegment(policy, target[start..end], start == 1)) {
            secret = secret orelse target[start..end];
        } else rest.appendSliceAssumeCapacity(target[start - 1 .. end]);
        start = end + 1;
    }
    if (rest.items.len == 0) rest.appendAssumeCapacity('/');
    var separator: u8 = '?';
    while (start <= target.len) {
        const end = find(target, start, '&') orelse target.len;
        if (keyOfParameter(policy, target[start..end])) |found| {
            secret = secret orelse found;
        } else {
            rest.appendAssumeCapacity(separator);
            rest.appendSliceAssumeCapacity(target[start..end]);
            separator = '&';
        }
        start = end + 1;
    }
    // Removing API keys can only shorten the URL, so the unchecked appends above stayed within the reserved capacity.
    verify(rest.items.len <= target.len);
    return .{ .secret = secret, .target = if (secret == null) target else rest.items };
}

threadlocal var login: [512]u8 = undefined;

/// Return the API key sent as a Bearer token, or as the password or user of Basic authentication; null without one. The
/// slice is valid until this thread's next call.
pub fn fromAuthorization(policy: *const Policy, headers: *const Headers) ?[]const u8 {
    var values = headers.values("authorization");
    while (values.next()) |value| {
        const text = std.mem.trimStart(u8, value[find(value, 0, ' ') orelse 0 ..], " ");
        const decoded = if (ascii.startsWithIgnoreCase(value, "basic ")) decodeLogin(text) orelse text else text;
        var parts = std.mem.splitBackwardsScalar(u8, decoded, ':');
        for (0..2) |_| {
            const part = parts.next() orelse break;
            if (isJwt(part)) continue;
            if (resemblesStored(part) or isPolicyKey(policy, part)) return part;
            if (resemblesGenerated(policy, part) and !headers.has("x-api-key")) return part;
        }
    }
    return null;
}

/// True if `text` looks like a JWT. Callers skip JWTs, which are long enough to contain the API key prefix by chance.
pub fn isJwt(text: []const u8) bool {
    return std.mem.startsWith(u8, text, "eyJ") and std.mem.count(u8, text, ".") == 2;
}

fn decodeLogin(text: []const u8) ?[]const u8 {
    const decoder = std.base64.standard_no_pad.Decoder;
    const digits = std.mem.trimEnd(u8, text, "=");
    const length = decoder.calcSizeForSlice(digits) catch return null;
    if (length > login.len) return null;
    decoder.decode(login[0..length], digits) catch return null;
    return login[0..length];
}

/// Copy `path` to `out` for the access log, with `***` for each segment that may be a key. What does not fit is cut
/// off.
pub fn maskPath(path: []const u8, out: []u8) []const u8 {
    var writer: std.Io.Writer = .fixed(out);
    var start: usize = 0;
    while (start < path.len) {
        const end = find(path, start, '/') orelse path.len;
        const segment = path[start..end];
        const may_be_key = resemblesStored(segment) or isRandom(segment);
        const shown = if (may_be_key) "***" else segment[0..@min(segment.len, writer.unusedCapacityLen())];
        _ = writer.write(shown) catch break;
        if (end < path.len) writer.writeByte('/') catch break;
        start = end + 1;
    }
    return writer.buffered();
}
