//! Decides who may call restricted methods, which change a node's state without requiring a signature.

const clients = @import("client.zig");
const Validator = @import("validator.zig").Validator;

/// Headers that identify a request as coming from a browser, which sends one of them with every request from a page.
/// Sec-Fetch-Mode is not listed, because Node.js's fetch sends that header too.
const browser_headers = [_][]const u8{ "origin", "sec-fetch-site" };
const proxy_headers = [_][]const u8{
    "forwarded",        "via",            "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip",
    "cf-connecting-ip", "true-client-ip", "x-client-ip",     "cdn-loop",
};

/// True if the client may call restricted methods, which change a node's state without a signature.
///
/// A privileged API key always grants access. Without one, requests from browsers are refused, since any web page could
/// send them. Other requests must come from a trusted address, or from a local address without passing a proxy.
pub fn allowsRestricted(self: *const Validator) bool {
    if (self.client.is_privileged) return true;
    if (hasAny(self, &browser_headers)) return false;
    if (self.client.trusted) return true;
    if (hasAny(self, &proxy_headers)) return false;
    const peer = self.peer orelse return true;
    const rules = &self.policy.client;
    return clients.longestPrefix(rules.local, peer) >= 0 and clients.longestPrefix(rules.proxies, peer) < 0;
}

fn hasAny(self: *const Validator, names: []const []const u8) bool {
    for (names) |name| if (self.headers.has(name)) return true;
    return false;
}
