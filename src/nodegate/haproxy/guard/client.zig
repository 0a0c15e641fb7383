//! Who asks: the client's address behind trusted proxies, the standing of its network, its API key, and whose counters and
//! limits hold for it.

const std = @import("std");
const json = @import("json.zig");
const policies = @import("policy.zig");
const Head = @import("head.zig").Head;
const Fault = json.Fault;

extern "c" fn inet_pton(family: c_int, text: [*:0]const u8, address: *anyopaque) c_int;
extern "c" fn inet_ntop(family: c_int, address: *const anyopaque, text: [*]u8, size: c_uint) ?[*:0]const u8;
const inet = 2;
const inet6 = 10;

/// Proxies that are believed at most in one X-Forwarded-For.
const max_hops = 4;
const longest_address = 45;
const mapped = @as([10]u8, @splat(0)) ++ @as([2]u8, @splat(0xff));

pub const Address = struct {
    /// An IPv4 address stands in the last four.
    bytes: [16]u8,
    v4: bool,

    pub fn ofV4(bytes: [4]u8) Address {
        return .{ .bytes = @as([12]u8, @splat(0)) ++ bytes, .v4 = true };
    }

    /// An IPv4 address that came through an IPv6 socket is that IPv4 address.
    pub fn ofV6(bytes: [16]u8) Address {
        return if (std.mem.eql(u8, bytes[0..12], &mapped)) ofV4(bytes[12..].*) else .{ .bytes = bytes, .v4 = false };
    }

    pub fn parse(text: []const u8) ?Address {
        var room: [longest_address + 1]u8 = undefined;
        if (text.len > longest_address or std.mem.indexOfScalar(u8, text, 0) != null) return null;
        @memcpy(room[0..text.len], text);
        room[text.len] = 0;
        var bytes: [16]u8 = undefined;
        const v4 = std.mem.indexOfScalar(u8, text, ':') == null;
        if (inet_pton(if (v4) inet else inet6, room[0..text.len :0], &bytes) != 1) return null;
        return if (v4) ofV4(bytes[0..4].*) else ofV6(bytes);
    }

    /// What a proxy names: an IPv4 address may have a port and leading zeros, an IPv6 address may stand in brackets.
    fn named(text: []const u8) ?Address {
        if (std.mem.indexOfScalar(u8, text, '.') != null and std.mem.count(u8, text, ":") <= 1) return dotted(text);
        const bare = text.len >= 2 and text[0] == '[' and text[text.len - 1] == ']';
        const inner = if (bare) text[1 .. text.len - 1] else text;
        return if (std.mem.indexOfScalar(u8, inner, ':') == null) null else parse(inner);
    }

    fn dotted(text: []const u8) ?Address {
        const colon = std.mem.indexOfScalar(u8, text, ':');
        if (colon) |at| _ = number(text[at + 1 ..], 65_535) orelse return null;
        var found: Address = .{ .bytes = @splat(0), .v4 = true };
        var parts = std.mem.splitScalar(u8, text[0 .. colon orelse text.len], '.');
        for (found.bytes[12..]) |*byte| byte.* = @intCast(number(parts.next() orelse return null, 255) orelse return null);
        return if (parts.next() == null) found else null;
    }

    fn number(text: []const u8, most: u32) ?u32 {
        if (text.len == 0 or text.len > 20) return null;
        var value: u32 = 0;
        for (text) |char| {
            if (!std.ascii.isDigit(char)) return null;
            value = value * 10 + (char - '0');
            if (value > most) return null;
        }
        return value;
    }

    /// What is counted as one client: of IPv6 a /64, which is what one household gets.
    fn household(self: Address) Address {
        var found = self;
        if (!self.v4) @memset(found.bytes[8..], 0);
        return found;
    }
};

const Text = struct {
    room: [longest_address + 1]u8 = undefined,
    length: usize = 0,

    fn of(address: Address) Text {
        var text: Text = .{};
        if (!address.v4) {
            _ = inet_ntop(inet6, &address.bytes, &text.room, text.room.len) orelse return text;
            text.length = std.mem.indexOfScalar(u8, &text.room, 0) orelse 0;
        } else for (address.bytes[12..], 0..) |byte, at| {
            if (at > 0) text.put('.');
            if (byte >= 100) text.put('0' + byte / 100);
            if (byte >= 10) text.put('0' + byte / 10 % 10);
            text.put('0' + byte % 10);
        }
        return text;
    }

    fn put(self: *Text, char: u8) void {
        self.room[self.length] = char;
        self.length += 1;
    }

    pub fn slice(self: *const Text) []const u8 {
        return self.room[0..self.length];
    }
};

pub const Network = struct {
    address: Address,
    bits: u8,

    /// Such as `10.0.0.0/8`.
    pub fn parse(text: []const u8) ?Network {
        const slash = std.mem.indexOfScalar(u8, text, '/') orelse return null;
        const address = Address.parse(text[0..slash]) orelse return null;
        const bits = Address.number(text[slash + 1 ..], if (address.v4) 32 else 128) orelse return null;
        return .{ .address = address, .bits = @intCast(bits) };
    }

    fn has(self: *const Network, address: Address) bool {
        if (self.address.v4 != address.v4) return false;
        const start: usize = if (address.v4) 12 else 0;
        const whole = start + self.bits / 8;
        if (!std.mem.eql(u8, self.address.bytes[start..whole], address.bytes[start..whole])) return false;
        const rest: u3 = @intCast(self.bits % 8);
        return rest == 0 or (self.address.bytes[whole] ^ address.bytes[whole]) >> @intCast(8 - @as(u4, rest)) == 0;
    }
};

pub fn longest(networks: []const Network, address: Address) i16 {
    var found: i16 = -1;
    for (networks) |*network| if (network.bits > found and network.has(address)) {
        found = network.bits;
    };
    return found;
}

pub const Client = struct {
    address: Text = .{},
    counted_as: Text = .{},
    trusted: bool = false,
    key: ?*const policies.Key = null,

    /// `peer` is the address of the connection; without it no network is looked at. No browser
    /// sends a key with the question whether it may send one: such requests are `keyless`.
    pub fn identify(self: *Client, policy: *const policies.Policy, peer: ?Address, head: *const Head, keyless: bool, why: *json.Reason) Fault!void {
        const rules = &policy.client;
        if (peer) |known| {
            const address = behind(rules.proxies, known, head);
            self.address = .of(address);
            self.counted_as = if (address.v4) self.address else .of(address.household());
            const denied, const trusted, const allowed = .{ longest(rules.denied, address), longest(rules.trusted, address), longest(rules.allowed, address) };
            self.trusted = trusted > denied and trusted >= allowed;
            if (denied >= 0 and denied >= @max(trusted, allowed)) return why.refuse("network-denied", .nothing);
            if (rules.allowed.len > 0 and @max(trusted, allowed) < 0) return why.refuse("network-not-allowed", .nothing);
        }
        var keys = head.values("x-api-key");
        const secret = keys.next() orelse return if (rules.key_required and !keyless) why.refuse("key-required", .nothing);
        if (keys.next() != null) return why.refuse("header-repeated", .{ .text = "x-api-key" });
        var digest: [32]u8 = undefined;
        std.crypto.hash.sha2.Sha256.hash(secret, &digest, .{});
        const hex = std.fmt.bytesToHex(digest, .lower);
        for (policy.keys) |*key| if (std.mem.eql(u8, key.hash, &hex)) {
            self.key = key;
        };
        if (self.key == null) return why.refuse("key-unknown", .nothing);
    }

    /// Whether the key is for some methods only, of which this is none.
    pub fn isBarred(self: *const Client, method: []const u8) bool {
        const key = self.key orelse return false;
        for (key.methods orelse return false) |name| if (std.mem.eql(u8, name, method)) return false;
        return true;
    }

    /// Whether the key is for some methods only.
    pub fn isLimited(self: *const Client) bool {
        return if (self.key) |key| key.methods != null else false;
    }
};

/// Walk X-Forwarded-For from its end for as long as the last speaker is a trusted proxy. What is no address ends the walk: the
/// last believed speaker is the client then.
fn behind(proxies: []const Network, peer: Address, head: *const Head) Address {
    if (longest(proxies, peer) < 0) return peer;
    var hops: [max_hops][]const u8 = undefined;
    var count: usize = 0;
    var values = head.values("x-forwarded-for");
    while (values.next()) |value| {
        var parts = std.mem.splitScalar(u8, value, ',');
        while (parts.next()) |part| : (count += 1) hops[count % max_hops] = std.mem.trim(u8, part, " \t\r\n\x0b\x0c");
    }
    var address = peer;
    for (0..@min(count, max_hops)) |back| {
        if (longest(proxies, address) < 0) break;
        address = Address.named(hops[(count - 1 - back) % max_hops]) orelse break;
    }
    return address;
}
