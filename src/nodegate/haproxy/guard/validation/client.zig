//! Client identification: the address behind trusted proxies, network allowlists and denylists, and the API key. From
//! the address and the key, `accounts.zig` determines whose rate limits a request is charged to.

const std = @import("std");
const credentials = @import("../keys/credentials.zig");
const json = @import("json.zig");
const key_table = @import("../keys/table.zig");
const policies = @import("policy.zig");
const Headers = @import("headers.zig").Headers;
const Error = json.Error;
const verify = @import("../assertions.zig").verify;

extern "c" fn inet_pton(family: c_int, text: [*:0]const u8, address: *anyopaque) c_int;
extern "c" fn inet_ntop(family: c_int, address: *const anyopaque, text: [*]u8, size: c_uint) ?[*:0]const u8;
const inet = 2;
const inet6 = 10;

/// Maximum number of X-Forwarded-For entries to follow.
const max_hops = 4;
const max_address_bytes = 45;
const v4_mapped_prefix = @as([10]u8, @splat(0)) ++ @as([2]u8, @splat(0xff));

pub const Address = struct {
    /// The address in network byte order. IPv4 uses the last four bytes.
    bytes: [16]u8,
    v4: bool,

    pub fn fromV4(bytes: [4]u8) Address {
        return .{ .bytes = @as([12]u8, @splat(0)) ++ bytes, .v4 = true };
    }

    /// Create an address from IPv6 bytes. IPv4-mapped addresses become IPv4.
    pub fn fromV6(bytes: [16]u8) Address {
        if (std.mem.eql(u8, bytes[0..12], &v4_mapped_prefix)) return fromV4(bytes[12..].*);
        return .{ .bytes = bytes, .v4 = false };
    }

    pub fn parse(text: []const u8) ?Address {
        var buffer: [max_address_bytes + 1]u8 = undefined;
        if (text.len > max_address_bytes or std.mem.indexOfScalar(u8, text, 0) != null) return null;
        @memcpy(buffer[0..text.len], text);
        buffer[text.len] = 0;
        var bytes: [16]u8 = undefined;
        const v4 = std.mem.indexOfScalar(u8, text, ':') == null;
        if (inet_pton(if (v4) inet else inet6, buffer[0..text.len :0], &bytes) != 1) return null;
        return if (v4) fromV4(bytes[0..4].*) else fromV6(bytes);
    }

    /// Parse an X-Forwarded-For entry. IPv4 may have a port and leading zeros; IPv6 may be in brackets.
    fn parseForwarded(text: []const u8) ?Address {
        const is_dotted = std.mem.indexOfScalar(u8, text, '.') != null and std.mem.count(u8, text, ":") <= 1;
        if (is_dotted) return parseDotted(text);
        const bracketed = text.len >= 2 and text[0] == '[' and text[text.len - 1] == ']';
        const inner = if (bracketed) text[1 .. text.len - 1] else text;
        return if (std.mem.indexOfScalar(u8, inner, ':') == null) null else parse(inner);
    }

    fn parseDotted(text: []const u8) ?Address {
        const colon = std.mem.indexOfScalar(u8, text, ':');
        if (colon) |at| _ = parseNumber(text[at + 1 ..], 65_535) orelse return null;
        var found: Address = .{ .bytes = @splat(0), .v4 = true };
        var parts = std.mem.splitScalar(u8, text[0 .. colon orelse text.len], '.');
        for (found.bytes[12..]) |*byte| {
            const part = parts.next() orelse return null;
            byte.* = @intCast(parseNumber(part, 255) orelse return null);
        }
        return if (parts.next() == null) found else null;
    }

    fn parseNumber(text: []const u8, max: u32) ?u32 {
        if (text.len == 0 or text.len > 20) return null;
        var value: u32 = 0;
        for (text) |char| {
            if (!std.ascii.isDigit(char)) return null;
            value = value * 10 + (char - '0');
            if (value > max) return null;
        }
        return value;
    }

    /// Return the address under which limits count a client: an IPv4 address unchanged, or an IPv6 address reduced to
    /// its /64, because one household gets a whole /64.
    pub fn network(self: Address) Address {
        var found = self;
        if (!self.v4) @memset(found.bytes[8..], 0);
        return found;
    }
};

pub const AddressString = struct {
    buffer: [max_address_bytes + 1]u8 = undefined,
    length: usize = 0,

    pub fn of(address: Address) AddressString {
        var text: AddressString = .{};
        if (!address.v4) {
            _ = inet_ntop(inet6, &address.bytes, &text.buffer, text.buffer.len) orelse return text;
            text.length = std.mem.indexOfScalar(u8, &text.buffer, 0) orelse 0;
        } else for (address.bytes[12..], 0..) |byte, at| {
            if (at > 0) text.put('.');
            if (byte >= 100) text.put('0' + byte / 100);
            if (byte >= 10) text.put('0' + byte / 10 % 10);
            text.put('0' + byte % 10);
        }
        return text;
    }

    fn put(self: *AddressString, char: u8) void {
        self.buffer[self.length] = char;
        self.length += 1;
    }

    pub fn slice(self: *const AddressString) []const u8 {
        return self.buffer[0..self.length];
    }
};

pub const Network = struct {
    address: Address,
    bits: u8,

    /// Parse a network in CIDR notation, such as `10.0.0.0/8`; null if it is invalid.
    pub fn parse(text: []const u8) ?Network {
        const slash = std.mem.indexOfScalar(u8, text, '/') orelse return null;
        const address = Address.parse(text[0..slash]) orelse return null;
        const bits = Address.parseNumber(text[slash + 1 ..], if (address.v4) 32 else 128) orelse return null;
        return .{ .address = address, .bits = @intCast(bits) };
    }

    fn contains(self: *const Network, address: Address) bool {
        if (self.address.v4 != address.v4) return false;
        const start: usize = if (address.v4) 12 else 0;
        const full_bytes = start + self.bits / 8;
        // `Network.parse` has limited the prefix length to the size of the address.
        verify(full_bytes <= address.bytes.len);
        if (!std.mem.eql(u8, self.address.bytes[start..full_bytes], address.bytes[start..full_bytes])) return false;
        const rest: u3 = @intCast(self.bits % 8);
        if (rest == 0) return true;
        const difference = self.address.bytes[full_bytes] ^ address.bytes[full_bytes];
        return difference >> @intCast(8 - @as(u4, rest)) == 0;
    }
};

/// Return the prefix length of the most specific network that contains `address`, or -1 if none does.
pub fn longestPrefix(networks: []const Network, address: Address) i16 {
    var found: i16 = -1;
    for (networks) |*network| if (network.bits > found and network.contains(address)) {
        found = network.bits;
    };
    return found;
}

/// A callback that limits the guessing of API keys, and returns true to admit an attempt. Its arguments are the
/// client's network, whether the key is wrong, and the number of wrong keys allowed per minute.
pub const AdmitGuess = *const fn ([]const u8, bool, i64) bool;

pub const Client = struct {
    address: AddressString = .{},
    /// The address under which limits count the client: its IPv4 address, or its IPv6 /64.
    network: AddressString = .{},
    trusted: bool = false,
    admit_guess: ?AdmitGuess = null,
    /// The client's API key; null if it has sent none, or if the key is refused for this request. A refused key is left
    /// out so that nobody can use up its owner's limits with it.
    key: ?*const key_table.Key = null,
    /// The API key's name for the access log. It is set even if the key is refused.
    key_name: []const u8 = "-",
    /// The API key's secret, as the client has sent it.
    secret: ?[]const u8 = null,
    /// The rate and concurrency limits of the API key. Undefined while `key` is null.
    key_limits: policies.AccountLimits = undefined,
    /// The methods that the client's API key may call; null if it is not limited to a list.
    methods: ?[]const []const u8 = null,
    /// Methods that the API key's allowlist must name explicitly, because wildcards do not match them.
    reserved: []const []const u8 = &.{},
    /// True if the API key grants access to restricted methods. A key from the policy file always does. A key from the
    /// key store, which may be any customer's, does only if it has a method allowlist.
    is_privileged: bool = false,

    /// Determine the client's address behind trusted proxies, and apply the network allowlists and denylists. `peer` is
    /// the connection's address; without it, nothing is checked.
    pub fn identify(
        self: *Client,
        policy: *const policies.Policy,
        peer: ?Address,
        headers: *const Headers,
        reason: *json.Reason,
    ) Error!void {
        const rules = &policy.client;
        const address = forwardedClient(rules.proxies, peer orelse return, headers);
        self.address = .of(address);
        self.network = if (address.v4) self.address else .of(address.network());
        const denied = longestPrefix(rules.denied, address);
        const trusted = longestPrefix(rules.trusted, address);
        const allowed = longestPrefix(rules.allowed, address);
        self.trusted = trusted > denied and trusted >= allowed;
        if (denied >= 0 and denied >= @max(trusted, allowed)) return reason.refuse("network-denied", .none);
        if (rules.allowed.len > 0 and @max(trusted, allowed) < 0) return reason.refuse("network-not-allowed", .none);
    }

    /// Find and check the API key. A key from the URL (`in_url`) takes precedence over the headers. A CORS preflight
    /// needs no key, because browsers send no credentials with it.
    pub fn authenticate(
        self: *Client,
        policy: *const policies.Policy,
        pool: []const u8,
        in_url: ?[]const u8,
        headers: *const Headers,
        preflight: bool,
        reason: *json.Reason,
    ) Error!void {
        var keys = headers.values("x-api-key");
        const in_header = keys.next();
        const is_repeated = in_header != null and keys.next() != null;
        if (is_repeated) return reason.refuse("header-repeated", .{ .text = "x-api-key" });
        const secret = in_url orelse credentials.fromAuthorization(policy, headers) orelse in_header orelse {
            if (requiresKey(policy, pool) and !preflight) return reason.refuse("key-required", .none);
            return;
        };
        self.secret = secret;
        const found = key_table.find(policy, secret);
        if (credentials.isGuessable(secret) and !self.mayGuess(policy, found == null)) {
            return reason.refuse("key-unknown", .none);
        }
        const match = found orelse return reason.refuse("key-unknown", .none);
        self.key_name = match.key.name;
        var origins = headers.values("origin");
        if (match.refusal(pool, origins.next())) |rule| return reason.refuse(rule, .none);
        self.accept(policy, match.key);
    }

    fn mayGuess(self: *const Client, policy: *const policies.Policy, is_wrong: bool) bool {
        const admit = self.admit_guess orelse return true;
        if (self.trusted or policy.client.ban_after == 0 or policy.keys.isEmpty()) return true;
        return admit(self.network.slice(), is_wrong, policy.client.ban_after);
    }

    fn accept(self: *Client, policy: *const policies.Policy, key: *const key_table.Key) void {
        verify(key.revoked == 0);
        self.key = key;
        self.key_limits = policy.client.numbers.withKey(key);
        self.methods = key.methods;
        self.is_privileged = key.source == .policy or key.methods != null;
        if (key.source == .store and policy.client.reserved.len > 0) {
            self.reserved = policy.client.reserved;
            self.methods = key.methods orelse &.{"*"};
        }
    }

    pub inline fn limits(self: *const Client, policy: *const policies.Policy) *const policies.AccountLimits {
        if (self.trusted) return &policies.trusted;
        return if (self.key != null) &self.key_limits else &policy.client.numbers;
    }

    /// True if the API key has a method allowlist that lacks `method`. An entry that ends in `*` is a prefix.
    pub fn isMethodBlocked(self: *const Client, method: *const policies.Method) bool {
        const names = self.methods orelse return false;
        const whole = method.part_of orelse method.name;
        for (names) |name| if (std.mem.eql(u8, name, method.name) or std.mem.eql(u8, name, whole)) return false;
        for (self.reserved) |name| if (std.mem.eql(u8, name, method.name)) return true;
        for (names) |name| {
            if (!std.mem.endsWith(u8, name, "*")) continue;
            const prefix = name[0 .. name.len - 1];
            if (std.mem.startsWith(u8, method.name, prefix) or std.mem.startsWith(u8, whole, prefix)) return false;
        }
        return true;
    }

    pub fn hasMethodAllowlist(self: *const Client) bool {
        return self.methods != null;
    }
};

/// True if requests to `pool` need an API key, because either the policy or the gateway's settings require one. With an
/// empty pool name, only the policy counts. The relay passes that for requests which HAProxy has already checked
/// against the settings.
fn requiresKey(policy: *const policies.Policy, pool: []const u8) bool {
    if (policy.client.key_required) return true;
    const keyless_pools = policy.client.keyless_pools orelse return false;
    for (keyless_pools) |name| if (std.mem.eql(u8, name, pool)) return false;
    return pool.len > 0;
}

/// Walk X-Forwarded-For from right to left while the current hop is a trusted proxy. An invalid entry ends the walk,
/// and the last valid hop is the client.
fn forwardedClient(proxies: []const Network, peer: Address, headers: *const Headers) Address {
    if (longestPrefix(proxies, peer) < 0) return peer;
    var hops: [max_hops][]const u8 = undefined;
    var count: usize = 0;
    var values = headers.values("x-forwarded-for");
    while (values.next()) |value| {
        var parts = std.mem.splitScalar(u8, value, ',');
        while (parts.next()) |part| : (count += 1) hops[count % max_hops] = std.mem.trim(u8, part, " \t\r\n\x0b\x0c");
    }
    var address = peer;
    for (0..@min(count, max_hops)) |back| {
        if (longestPrefix(proxies, address) < 0) break;
        address = Address.parseForwarded(hops[(count - 1 - back) % max_hops]) orelse break;
    }
    return address;
}
