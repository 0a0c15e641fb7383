//! Access to restricted methods: those that change a node's state without a signature.

const clients = @import("client.zig");
const Judge = @import("judge.zig").Judge;

/// Browsers send one of these with each request of a page. Sec-Fetch-Mode is no sign: the fetch of Node.js sends it, too.
const browser_headers = [_][]const u8{ "origin", "sec-fetch-site" };
const proxy_headers = [_][]const u8{
    "forwarded",        "via",            "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip",
    "cf-connecting-ip", "true-client-ip", "x-client-ip",     "cdn-loop",
};

/// An API key is always enough. An address is not if a web page or a proxy may be speaking for somebody else from there.
pub fn allowsRestricted(self: *const Judge) bool {
    if (self.client.key != null) return true;
    if (hasAny(self, &browser_headers)) return false;
    if (self.client.trusted) return true;
    if (hasAny(self, &proxy_headers)) return false;
    const peer = self.peer orelse return true;
    const rules = &self.policy.client;
    return clients.longest(rules.local, peer) >= 0 and clients.longest(rules.proxies, peer) < 0;
}

fn hasAny(self: *const Judge, names: []const []const u8) bool {
    for (names) |name| if (self.head.has(name)) return true;
    return false;
}
