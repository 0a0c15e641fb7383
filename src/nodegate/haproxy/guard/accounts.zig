//! Defines who counts as one client for rate limits and bans. See also docs/concepts/firewall.md.
//!
//! An *account* is the stick table key under which HAProxy counts requests for rate limits, concurrency and fair
//! queuing. The guard writes it as the last line of its decision on a request:
//!
//!     POLICY|ADDRESS      without a valid API key; an IPv6 address stands for its /64
//!     POLICY|key:NAME     with a key that has only the policy's limits
//!     *|key:NAME          with a key that has its own rate limit, which applies to all pools together
//!     (empty)             from a trusted network
//!
//! A *client id* is the name under which a client is banned, and under which its subscriptions, streams and use of the
//! relay's memory are limited:
//!
//!     ADDRESS             without a valid key, or from a trusted network
//!     key:NAME            with a key that has a plan and is not public (`Key.isOneClient`)
//!     key:NAME/ADDRESS    with any other key, which may have many users

const std = @import("std");
const clients = @import("validation/client.zig");
const contract = @import("contract.zig");
const decisions = @import("decision.zig");
const table = @import("keys/table.zig");
const find = @import("validation/headers.zig").find;
const Key = @import("keys/key.zig").Key;

const key_prefix = contract.key_client_prefix;

/// Write the last line of the guard's decision on a request: the stick table key under which HAProxy counts the request
/// for rate limits, such as `POLICY|ADDRESS` or `POLICY|key:NAME`.
pub inline fn write(out: *decisions.Output, client: *const clients.Client, policy: []const u8) void {
    if (client.trusted or client.address.length == 0) return;
    const key = client.key orelse {
        out.put(policy);
        out.put("|");
        return out.put(client.network.slice());
    };
    out.put(if (key.hasRateLimit()) contract.all_policies else policy);
    out.put("|" ++ key_prefix);
    out.put(key.name);
}

/// Return whose rate limits a request counts against: `ADDRESS` or `key:NAME`. The result is empty for a client that is
/// exempt from limits.
fn holderOf(decision: []const u8) []const u8 {
    const account = decisions.extract(decision, .account);
    const bar = find(account, 0, '|') orelse return "";
    return account[bar + 1 ..];
}

pub fn hasKey(decision: []const u8) bool {
    return isKey(holderOf(decision));
}

fn isKey(holder: []const u8) bool {
    // A client is named either by `key:NAME` or by its IP address. The first letter suffices to distinguish the two,
    // because no IP address begins with a k.
    return holder.len > key_prefix.len and holder[0] == key_prefix[0];
}

/// Return the request's API key if it is public (meant for many users, as in a web page), or else null. The pointer is
/// valid until this thread next calls `table.current()`.
pub fn publicKey(decision: []const u8) ?*const Key {
    const stored = table.current() orelse return null;
    if (!stored.has_public_keys) return null;
    const holder = holderOf(decision);
    if (!isKey(holder)) return null;
    const key = stored.by_name.get(holder[key_prefix.len..]) orelse return null;
    return if (key.isPublic()) key else null;
}

/// Return `key:NAME` for a request with a valid API key. Return null without one, if the key is public (shared by many
/// users, as in a web page), or if the client's network is exempt from limits.
pub inline fn privateKeyId(decision: []const u8) ?[]const u8 {
    if (decisions.isPlain(decision)) return null;
    const holder = holderOf(decision);
    return if (isKey(holder) and publicKey(decision) == null) holder else null;
}

fn isOneClient(holder: []const u8) bool {
    const stored = table.current() orelse return false;
    const key = stored.by_name.get(holder[key_prefix.len..]) orelse return false;
    return key.isOneClient();
}

threadlocal var id_buffer: [contract.max_client_id_bytes]u8 = undefined;

/// Return the id under which a request's client is banned: `ADDRESS`, `key:NAME` or `key:NAME/ADDRESS`. The slice is
/// valid until this thread's next call.
pub fn clientId(decision: []const u8) []const u8 {
    const holder = holderOf(decision);
    if (holder.len == 0) return withNetwork("", "", decision);
    if (!isKey(holder) or isOneClient(holder)) return holder;
    return withNetwork(holder, "/", decision);
}

/// Return the id under which the user of a valid API key is banned: `key:NAME` or `key:NAME/ADDRESS`. Return an empty
/// string if the request has no valid key, or comes from a network that is exempt from limits.
pub fn keyClientId(decision: []const u8) []const u8 {
    const holder = holderOf(decision);
    if (!isKey(holder)) return "";
    if (isOneClient(holder)) return holder;
    return withNetwork(holder, "/", decision);
}

fn withNetwork(holder: []const u8, separator: []const u8, decision: []const u8) []const u8 {
    var out: decisions.Output = .{ .buffer = &id_buffer };
    out.put(holder);
    out.put(separator);
    const address = decisions.extract(decision, .client);
    if (find(address, 0, ':') == null) {
        out.put(address);
    } else if (clients.Address.parse(address)) |parsed| {
        const network: clients.AddressString = .of(parsed.network());
        out.put(network.slice());
    }
    return id_buffer[0..out.used];
}
