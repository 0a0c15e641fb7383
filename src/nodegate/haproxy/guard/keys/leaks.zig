//! Finds API keys in headers that would reach a node, such as Referer or a proxy's copy of the original URL.
//!
//! A header leaks a key if its value, as sent or percent-decoded, contains
//!   - a string that looks like an `ngk_` key, valid or not;
//!   - a word that is one of the policy's keys from `nodegate policy keygen`; or
//!   - the request's own key, as text or in base64.

const std = @import("std");
const credentials = @import("credentials.zig");
const json = @import("../validation/json.zig");
const Headers = @import("../validation/headers.zig").Headers;
const find = @import("../validation/headers.zig").find;
const Policy = @import("../validation/policy.zig").Policy;
const ascii = std.ascii;

/// Request headers are searched for leaked copies of the request's API key only if the key has at least this many
/// bytes. A shorter key would occur in them by chance.
const min_secret_length = 8;
/// The number of letters and digits after `ngk_` from which text counts as an API key, even a truncated one.
const min_stored_rest = 20;
/// The most bytes of an API key whose base64 encoding is searched for in headers.
const max_encoded_bytes = 24;

/// An iterator over the names of the request headers that would leak an API key to a node.
pub const Leaks = struct {
    policy: *const Policy,
    headers: *const Headers,
    /// The API key that the request itself uses, if any.
    secret: ?[]const u8,
    /// The header lines that have not been searched yet.
    rest: []const u8,

    pub fn init(policy: *const Policy, headers: *const Headers, secret: ?[]const u8) Leaks {
        const block = headers.block;
        // Fast path for most requests: if neither the request nor the policy has an API key, only an `ngk_` key could
        // leak. Headers that contain no such key and no percent-encoding need not be parsed line by line.
        const has_no_key = secret == null and policy.keys.isEmpty();
        const is_clear = has_no_key and find(block, 0, '%') == null and !hasStoredKey(block);
        return .{ .policy = policy, .headers = headers, .secret = secret, .rest = if (is_clear) "" else block };
    }

    pub fn next(self: *Leaks) ?[]const u8 {
        const min_length = self.minLength();
        while (find(self.rest, 0, '\n')) |end| {
            const line = self.rest[0..end];
            self.rest = self.rest[end + 1 ..];
            if (line.len < min_length) continue;
            const colon = find(line, 0, ':') orelse continue;
            const name = line[0..colon];
            const value = line[colon + 1 ..];
            if (value.len >= min_length and !self.isExempt(name, value) and self.leaks(value)) return name;
        }
        return null;
    }

    /// Return the length of the shortest header value that could contain a key. Most headers are shorter, and skipped.
    fn minLength(self: *const Leaks) usize {
        const min_stored = credentials.prefix.len + min_stored_rest;
        const secret = self.secret orelse return min_stored;
        return std.math.clamp(secret.len, min_secret_length, min_stored);
    }

    /// True for a header that is not searched for leaked API keys, and so is never redacted:
    ///
    /// - X-Api-Key, and an Authorization header with an API key, because HAProxy removes them anyway;
    /// - Content-Length, which must stay intact;
    /// - an Authorization header with a JWT, which the node needs, and which may contain `ngk_` by chance.
    fn isExempt(self: *const Leaks, name: []const u8, value: []const u8) bool {
        if (json.eql(name, "x-api-key") or json.eql(name, "content-length")) return true;
        if (!json.eql(name, "authorization")) return false;
        const token = value[std.mem.lastIndexOfScalar(u8, value, ' ') orelse 0 ..];
        return credentials.isJwt(token[1..]) or credentials.fromAuthorization(self.policy, self.headers) != null;
    }

    fn leaks(self: *const Leaks, value: []const u8) bool {
        if (self.hasKey(value)) return true;
        return find(value, 0, '%') != null and self.hasKey(percentDecoded(value));
    }

    fn hasKey(self: *const Leaks, text: []const u8) bool {
        if (hasStoredKey(text) or hasGeneratedKey(self.policy, text)) return true;
        return hasSecret(text, self.secret orelse return false);
    }
};

fn hasStoredKey(text: []const u8) bool {
    const prefix = credentials.prefix;
    if (text.len < prefix.len + min_stored_rest) return false;
    var at: usize = prefix.len - 1;
    while (find(text[0 .. text.len - min_stored_rest], at, '_')) |found| : (at = found + 1) {
        if (!ascii.eqlIgnoreCase(text[found + 1 - prefix.len ..][0..prefix.len], prefix)) continue;
        for (text[found + 1 ..][0..min_stored_rest]) |char| {
            if (!ascii.isAlphanumeric(char)) break;
        } else return true;
    }
    return false;
}

/// True if `text` contains, as a whole word, one of the policy's API keys from `nodegate policy keygen`. The policy
/// stores only hashes, so each candidate word must be hashed. To save time, only words as long as such a key are tried.
fn hasGeneratedKey(policy: *const Policy, text: []const u8) bool {
    if (policy.keys.isEmpty()) return false;
    const length = credentials.generated_length;
    var start: usize = 0;
    while (start + length <= text.len) {
        // A generated API key consists only of letters, digits, `_` and `-`. So each key-sized window is scanned
        // backwards for any other character, and the search resumes after that character. This skips most bytes of
        // ordinary text.
        var word = start + length;
        while (word > start and isWordChar(text[word - 1])) word -= 1;
        if (word > start) {
            start = word;
            continue;
        }
        var end = start + length;
        while (end < text.len and isWordChar(text[end])) end += 1;
        if (end - start == length and credentials.isPolicyKey(policy, text[start..end])) return true;
        start = end;
    }
    return false;
}

fn isWordChar(char: u8) bool {
    return ascii.isAlphanumeric(char) or char == '_' or char == '-';
}

fn hasSecret(text: []const u8, secret: []const u8) bool {
    if (secret.len < min_secret_length or text.len < secret.len) return false;
    if (contains(text, secret)) return true;
    // The API key may be part of a longer base64 string. Its encoding then depends on its offset within base64's groups
    // of three bytes, so all three alignments are searched for.
    for (0..3) |skipped| {
        const bytes = @min(max_encoded_bytes, (secret.len - skipped) / 3 * 3);
        var encoded: [max_encoded_bytes / 3 * 4]u8 = undefined;
        if (contains(text, std.base64.standard.Encoder.encode(&encoded, secret[skipped..][0..bytes]))) return true;
    }
    return false;
}

fn contains(text: []const u8, part: []const u8) bool {
    var at: usize = 0;
    while (find(text, at, part[0])) |found| : (at = found + 1) {
        if (std.mem.startsWith(u8, text[found..], part)) return true;
    }
    return false;
}

threadlocal var decoded: std.ArrayList(u8) = .empty;

/// Percent-decode `text` until no escapes remain, because a URL in a query parameter is encoded twice. The result is
/// valid until this thread's next call.
fn percentDecoded(text: []const u8) []const u8 {
    decoded.clearRetainingCapacity();
    decoded.ensureTotalCapacity(std.heap.c_allocator, text.len) catch @panic("no memory");
    for (text) |char| {
        decoded.appendAssumeCapacity(char);
        while (decoded.items.len >= 3) {
            const escape = decoded.items[decoded.items.len - 3 ..];
            if (escape[0] != '%') break;
            const high = json.hex(escape[1]) orelse break;
            const low = json.hex(escape[2]) orelse break;
            escape[0] = high << 4 | low;
            decoded.items.len -= 2;
        }
    }
    return decoded.items;
}
