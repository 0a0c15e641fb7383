//! Who a request counts for. This is the only definition of a *client*; docs/concepts/firewall.md explains it.
//!
//! The decision's last line is the *account*, which has the counters for rate limits, concurrency and fair queuing:
//!
//!     POLICY|ADDRESS      without a valid API key; an IPv6 address stands for its /64
//!     POLICY|key:NAME     with a key that has only the policy's limits
//!     *|key:NAME          with a key that has its own rate limit, which applies to all pools together
//!     (empty)             from a trusted network
//!
//! The *client id* is what is banned, and what holds subscriptions, streams and the relay's memory:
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

/// Write the decision's last line: the account to which the client's requests are charged.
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

/// Return who is charged for a request: the `ADDRESS` or `key:NAME` in the decision's last line. Empty if nobody is.
fn holderOf(decision: []const u8) []const u8 {
    const account = decisions.extract(decision, .account);
    const bar = find(account, 0, '|') orelse return "";
    return account[bar + 1 ..];
}

pub fn hasKey(decision: []const u8) bool {
    return isKey(holderOf(decision));
}

fn isKey(holder: []const u8) bool {
    // The first letter suffices to recognise `key:`, because no IP address begins with a k.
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

/// Return `key:NAME` for a request with a valid API key that is not public. Return null for any other request, and for
/// one from a trusted network.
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

/// Return the client id of a request with a valid API key: `key:NAME` or `key:NAME/ADDRESS`. Return an empty string for
/// a request without one, or from a trusted network.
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
