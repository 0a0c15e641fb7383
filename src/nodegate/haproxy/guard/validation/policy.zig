//! The compiled policy, loaded from the JSON lines that `nodegate.policy.compiler.program` writes. Most struct fields
//! are filled by reflection, so their names must match the JSON keys. Fields that end in `say` are error messages.

const std = @import("std");
const Dependence = @import("../cache/epochs.zig").Dependence;
const contract = @import("../contract.zig");
const error_table = @import("../failover/error_table.zig");
const json = @import("json.zig");
const api_keys = @import("../keys/key.zig");
const Network = @import("client.zig").Network;
const Value = json.Value;

pub const RefusalTemplate = struct { rule: []const u8, status: i64, code: i64, say: []const u8 };
/// One step of the path to an argument: the field `name` or one of its `synonyms` in an object, or the position `index`
/// in a list.
pub const Part = struct { name: []const u8, index: ?u32, synonyms: []const []const u8 = &.{} };
pub const Path = struct { parts: []const Part, label: []const u8 };
/// One element of a string pattern: a character class with its minimum and maximum repeats. A `max` of 0 means no
/// limit.
pub const Atom = struct { chars: [256]bool, min: usize, max: usize };
pub const Atoms = []const Atom;
pub const Glob = []const []const u8;
pub const Segment = struct { is: ?[]const u8, atoms: ?Atoms };
pub const Target = struct { segments: []const Segment, rest: bool, exact: bool };
pub const Type = enum { any, string, text, integer, decimal, boolean, array, object, quantity, block, duration };
pub const Item = struct { type: Type, shortest: ?i64, longest: ?i64, atoms: ?Atoms };
pub const Arg = struct {
    path: Path,
    say: []const u8,
    required: bool,
    forbidden: bool,
    min: ?i64,
    max: ?i64,
    clamped_at: ?i64,
    one_of: ?[]const []const u8,
    fields: ?[]const []const u8,
    min_items: ?i64,
    max_items: ?i64,
    single: bool,
    items: ?Item,
    item: Item,
};
pub const Price = struct { path: Path, units: i64, clamped_at: ?i64 };
/// The condition that the argument at `path` has one of the JSON values in `one_of`.
pub const Condition = struct { path: Path, one_of: ?[]const []const u8 };
pub const Range = struct { start: Path, end: Path, unless: ?Path, max: i64, split: ?i64, units: ?i64, say: []const u8 };
pub const Rest = struct { http: []const []const u8, query: bool, target: Target };
pub const Method = struct {
    name: []const u8,
    deny: bool,
    restricted: bool,
    /// Another method whose name in an API key's allowlist also allows this one.
    part_of: ?[]const u8,
    class: []const u8,
    rank: i64,
    lane: []const u8,
    /// True if the method is idempotent, so that a call may be retried.
    idem: bool,
    /// The method's timeout, in milliseconds.
    ms: i64,
    cached_for: contract.CachedFor,
    /// The TTL in the head cache, in ms.
    cache: i64,
    final: bool,
    epoch: Dependence,
    stale: i64,
    /// The fields in which the method's responses give a block's height and hash, in the syntax of `shown_block.read`;
    /// null if they give no height.
    height: ?[]const u8,
    /// The field of a result that must equal the call's first argument, such as a block's `hash`, for the result to be
    /// cached. An empty string means that the whole result must equal the pool's chain id instead.
    subject: ?[]const u8,
    block: ?Path,
    state: ?Path,
    blocks: ?Path,
    receipts: ?Path,
    /// For a search method, the name by which its query refers to the block height: `tx.height` in the query
    /// `tx.height>=5`. The guard uses it to route searches of old blocks.
    search_height: ?[]const u8,
    /// The response field with a block's hash, for a method such as `getbestblockhash` that returns no height. An
    /// unknown hash shows that the node may have a new block.
    bare_hash: ?[]const u8,
    /// True if a call that names a block or transaction by hash may go to a pruned node first. After a "not found", the
    /// relay retries it on a node with more history; see config/retries/pruned.py.
    hash_lookup: bool,
    /// The name of a special case of this method in the policy, such as `tx_search_by_hash` for `tx_search`. If a
    /// call's arguments also satisfy the special case's rules, the call gets the special case's cost, limits and
    /// routing.
    variant: ?[]const u8,
    is_variant: bool,
    encoded_slash: bool,
    /// For REST, the factor that converts the number in the path, such as an epoch, to a block height.
    epoch_length: i64,
    /// An optional node capability that the method needs, such as the `trace` API. Nodes known to lack it get the
    /// method's calls only if no other node can take them.
    feature: ?[]const u8,
    /// The lane for this method's calls for old blocks, if the method needs an optional node capability such as
    /// `trace`. The pool's usual lane for old blocks does not fit, because its nodes may lack the capability.
    old_lane: ?[]const u8,
    persist: ?Path,
    persist_if: []const Condition,
    persist_depth: i64,
    /// True if a "not found" from this method is retried on a node that is ahead.
    lookup: bool,
    /// The arguments that hold ids which an earlier write may have created, such as a transaction hash. After a "not
    /// found", the node that took that write is tried too.
    lookup_ids: []const Path,
    /// True if a node may silently leave unknown ids out of this method's result, instead of reporting them as not
    /// found.
    omits_unknown: bool,
    /// Strings, such as `"block":null`, that mark an otherwise successful response as "not found", so that it may be
    /// retried on another node.
    not_found: ?[]const []const u8,
    /// True if, after a "not found", the relay asks the nodes for their heads and retries on the highest, even if no
    /// node is known to be ahead.
    compare_heads: bool,
    /// The boolean arguments that request data which a node may silently omit. If a call sets one of them to true, the
    /// relay buffers the whole response and checks it for missing data. An empty list means that every call of the
    /// method is checked; null means that none is.
    held_if: ?[]const Path,
    /// True if the method's arguments may be given by name, where the policy allows that.
    takes_names: bool,
    null_is_missing: ?enum { always, @"known-block" },
    /// True if the method's results are so small that a hundred fit into HAProxy's buffer.
    small: bool,
    /// True if the method returns an account's nonce, which at `pending` counts unconfirmed transactions; see
    /// relay/routing/nonces.py.
    nonce: bool,
    /// True if the method submits a signed transaction that may be sent to a second node; see
    /// `failover/transactions.zig`.
    resend: bool,
    transaction_hash: ?enum { ethereum, bitcoin, cometbft },
    transaction: ?Path,
    /// The JSON result to return for a resent transaction that the node already has. `{hash}` stands for the
    /// transaction's hash.
    result_template: ?[]const u8,
    transaction_lookup: ?[]const u8,
    rates: Rates,
    batch: bool,
    /// Number of nodes that receive each call at once.
    nodes: i64,
    /// True if the method submits validator registrations, or depends on the node having received them. Its calls go
    /// through the relay, which stores the registrations.
    registrations: bool,
    /// Number of nodes that must agree on the response.
    quorum: i64,
    /// True if responses from different nodes can be compared, so that an API key's quorum applies.
    comparable: bool,
    trusted_only: bool,
    prefer_trusted: bool,
    /// Words in a REST request's body that make the request prefer trusted nodes.
    preferring_words: []const []const u8,
    cost: i64,
    items: []const Price,
    prices: []const Price,
    any: []const Path,
    any_say: []const u8,
    /// True if the method accepts arguments that the policy does not list.
    open: bool,
    known: []const []const u8,
    args: []const Arg,
    websocket: ?bool,
    token: bool,
    types: ?[]const []const u8,
    without_pow: ?[]const u8,
    range: ?Range,
    /// The list arguments, such as IRI transaction hashes, whose items are fetched from other nodes if the first node
    /// lacks them. Each is paired with the most items whose response HAProxy can buffer; calls with more go to the
    /// relay.
    gaps: []const Price,
    rest: ?Rest,

    /// True if the method's cache entries stay valid when the pool's head moves.
    pub fn outlivesHead(self: *const Method) bool {
        return self.final or self.epoch != .none;
    }

    /// True if the method returns blocks, transactions, receipts or logs.
    pub fn isChainData(self: *const Method) bool {
        return self.persist != null and self.height != null;
    }

    /// True if the size of this method's results can be predicted from the client's earlier ones. The prediction
    /// decides whether a batch's response fits into HAProxy's buffer, or must be buffered by the relay.
    ///
    /// False for blocks, logs and transactions, whose sizes depend on the chain, and for results that are always small.
    pub fn isHeldBySize(self: *const Method) bool {
        const reads_chain = self.lookup or self.range != null or self.blockArgument() != null;
        return !self.small and (self.state != null or !reads_chain);
    }

    /// The path of the argument that names the block or transaction which the method reads.
    pub fn blockArgument(self: *const Method) ?Path {
        return self.state orelse self.blocks orelse self.receipts;
    }
};
pub const Header = struct {
    name: []const u8,
    required: bool,
    forbidden: bool,
    except: []const []const u8,
    bytes: i64,
    atoms: ?Atoms,
};
/// A method's four rate limits: per 10 seconds and per minute for each client, then the same for all clients together.
/// They are preformatted as fixed-width digits for HAProxy, and 0 means no limit.
pub const Rates = struct { any: bool, digits: [4 * width]u8 };
const width = contract.fields.concurrent.length;
const unlimited: *const [width]u8 = "9999999999";

/// A client's or an API key's limits on concurrent requests, and on compute units per 10 seconds and per minute.
pub const AccountLimits = struct {
    /// The limits on concurrency, units per 10 seconds and units per minute, preformatted as the zero-padded digits
    /// that HAProxy reads.
    digits: [3 * width]u8 = (unlimited ++ unlimited ++ unlimited).*,
    per_10s: i64 = 0,
    per_1m: i64 = 0,
    /// The most units that one request may cost, which is the lowest of the rate limits.
    max_cost: i64 = std.math.maxInt(i64),
    /// The words that name the client's lowest rate limit, such as "in 10 seconds", in the error for a request that
    /// alone exceeds it.
    max_cost_scope: []const u8 = "",

    /// Return the policy's limits, overridden by the rate limits of an API key.
    pub fn withKey(self: *const AccountLimits, key: *const api_keys.Key) AccountLimits {
        var limits: AccountLimits = .{ .digits = self.digits };
        limits.per_10s = if (key.per_10s > 0) key.per_10s else self.per_10s;
        limits.per_1m = if (key.per_1m > 0) key.per_1m else self.per_1m;
        if (key.per_10s > 0) limits.digits[width..][0..width].* = fixed(width, key.per_10s);
        if (key.per_1m > 0) limits.digits[2 * width ..][0..width].* = fixed(width, key.per_1m);
        limits.capCostByRates();
        limits.capCost(key.address_per_10s, "per address in 10 seconds");
        limits.capCost(key.address_per_1m, "per address in one minute");
        return limits;
    }

    fn capCostByRates(self: *AccountLimits) void {
        self.capCost(self.per_10s, "in 10 seconds");
        self.capCost(self.per_1m, "in one minute");
    }

    fn capCost(self: *AccountLimits, units: i64, scope: []const u8) void {
        if (units <= 0 or units >= self.max_cost) return;
        self.max_cost = units;
        self.max_cost_scope = scope;
    }
};
pub const trusted: AccountLimits = .{};

/// The policy's network rules, its API key requirements, and the limits for clients without a key.
pub const Clients = struct {
    proxies: []const Network,
    denied: []const Network,
    trusted: []const Network,
    allowed: []const Network,
    local: []const Network,
    key_required: bool,
    /// If the gateway's settings require API keys, the pools that are exempt from that; otherwise null.
    keyless_pools: ?[]const []const u8,
    /// Methods that an API key from `nodegate keys` may call only if the key's allowlist names them without a wildcard.
    reserved: []const []const u8,
    ban_after: i64,
    numbers: AccountLimits,
};
/// How to ask a node for its head: methods or paths to try in turn, and the field of the response with the height.
pub const Monotonic = struct { ask: []const []const u8, height: []const u8 };
/// How to ask a node for a block.
///
/// - `template`: the call, in which `{height:hex}` stands for a height or `latest`.
/// - `height`: the response's field with the block's height.
pub const BlockCall = struct { template: []const u8, height: []const u8 };
pub const Form = enum { command, jsonrpc, rest };

pub const Policy = struct {
    /// The policy's name in HAProxy's configuration.
    name: []const u8 = "",
    form: Form,
    allow: bool,
    cors: bool,
    http: []const []const u8,
    paths: []const Target,
    query: bool,
    head_bytes: i64,
    url_bytes: ?i64,
    websocket: bool,
    /// True if calls of the form `GET /METHOD?NAME=VALUE` are accepted. The relay translates them to JSON-RPC.
    url_calls: bool,
    agents: []const Glob,
    body_bytes: i64,
    /// The size limit in bytes for a request body without Content-Length, which the relay must buffer completely.
    unsized_bytes: i64,
    /// Largest body, in bytes, that is certain to fit into HAProxy's buffer.
    room: i64,
    depth: u32,
    values: u32,
    denied: []const Glob,
    named: bool,
    jsonrpc_1: bool,
    /// True if clients send Basic credentials, as Bitcoin's do, so that HAProxy must remove the Authorization header.
    basic_auth: bool,
    /// True if responses from the head cache must end with a newline, for clients that parse HTTP by hand, as Bitcoin's
    /// do. The policy sets it with `head.sized_responses`.
    sized: bool,
    batch: i64,
    /// Maximum calls sent to a node in one batch; 0 means no limit.
    split: i64,
    cost: i64,
    /// Maximum number of entries in the head cache.
    answers: i64,
    /// The head cache's size limit, in bytes.
    answer_bytes: i64,
    archive_lane: []const u8,
    blocks_lane: []const u8,
    receipts_lane: []const u8,
    /// How to ask a node for its current height, for monotonic reads. Null for EVM, whose nodes are asked for their
    /// latest block instead.
    monotonic: ?Monotonic,
    block_call: ?BlockCall,
    logs_method: ?[]const u8,
    /// Strings by which a node says that it has pruned the requested data without returning a JSON-RPC error, such as
    /// "failed to load state at height".
    pruned_results: ?[]const []const u8,
    /// True if a node may not know a transaction yet when it has returned its result.
    await_writes: bool,
    /// True if any method allows `%2F` in its path.
    encoded_slashes: bool,
    /// True if calls give block heights as JSON numbers or decimal strings, and hashes in any encoding. False for EVM's
    /// hexadecimal notation.
    decimal: bool,
    /// True if the policy itself says where JSON-RPC calls and responses name blocks, instead of relying on EVM's
    /// conventions.
    describes_blocks: bool,
    refusals: []const RefusalTemplate = &.{},
    headers: []const Header = &.{},
    methods: []const Method = &.{},
    by_name: std.StringHashMapUnmanaged(*const Method) = .empty,
    unlisted: ?Method = null,
    client: Clients = undefined,
    keys: api_keys.Index = .{},
    errors: error_table.Table = &.{},

    pub fn refusal(self: *const Policy, rule: []const u8) ?*const RefusalTemplate {
        for (self.refusals) |*found| if (std.mem.eql(u8, found.rule, rule)) return found;
        return null;
    }

    pub fn hasMethodIgnoreCase(self: *const Policy, name: []const u8) bool {
        for (self.methods) |method| if (json.eqlIgnoreCase(method.name, name)) return true;
        return false;
    }
};

const Error = error{ Invalid, OutOfMemory };

/// Format a number zero-padded to `length` digits, saturating if it is too large.
pub fn fixed(comptime length: usize, value: i64) [length]u8 {
    const max = comptime std.math.pow(u64, 10, length) - 1;
    var out: [length]u8 = @splat('0');
    var rest: u64 = @min(max, @as(u64, @intCast(@max(0, value))));
    var at = length;
    while (rest != 0) : (rest /= 10) {
        at -= 1;
        out[at] = '0' + @as(u8, @intCast(rest % 10));
    }
    return out;
}

const Reader = struct {
    allocator: std.mem.Allocator,
    values: []const Value = &.{},

    fn require(self: Reader, object: *const Value, name: []const u8) Error!*const Value {
        const values = self.values;
        var at = self.indexOf(object) + 1;
        for (0..object.count) |_| {
            if (std.mem.eql(u8, values[at].name, name)) return &values[at];
            at = values[at].next;
        }
        return error.Invalid;
    }

    fn indexOf(self: Reader, value: *const Value) usize {
        return (@intFromPtr(value) - @intFromPtr(self.values.ptr)) / @sizeOf(Value);
    }

    /// Default values for the fields that a compiled policy may lack. A new field belongs here for one release, because
    /// during an upgrade the new relay loads the policies of the preceding one.
    const defaults = .{
        .clamped_at = null,
        .keyless_pools = null,
        .epoch = .none,
        .omits_unknown = false,
        .await_writes = false,
    };

    /// Read a field as type `T`. JSON `null` is valid only for optional types.
    fn field(self: Reader, comptime T: type, object: *const Value, comptime name: []const u8) Error!T {
        if (@hasField(@TypeOf(defaults), name)) _ = self.require(object, name) catch return @field(defaults, name);
        return self.as(T, try self.require(object, name));
    }

    fn as(self: Reader, comptime T: type, value: *const Value) Error!T {
        switch (@typeInfo(T)) {
            .optional => |info| return if (value.kind == .null) null else try self.as(info.child, value),
            .bool => return switch (value.kind) {
                .true => true,
                .false => false,
                else => error.Invalid,
            },
            .int => {
                if (value.kind != .integer) return error.Invalid;
                return std.math.cast(T, value.number) orelse error.Invalid;
            },
            .@"enum" => return std.meta.stringToEnum(T, try self.string(value)) orelse error.Invalid,
            else => {},
        }
        if (T == []const u8) return self.string(value);
        if (T == Path) return self.path(value);
        if (T == Atom) return self.atom(value);
        if (T == Network) return Network.parse(try self.string(value)) orelse error.Invalid;
        if (T == Price) return .{
            .path = try self.as(Path, try self.item(value, 0)),
            .units = try self.as(i64, try self.item(value, 1)),
            .clamped_at = if (value.count > 2) try self.as(i64, try self.item(value, 2)) else null,
        };
        if (T == Segment) return .{
            .is = if (self.require(value, "is")) |is| try self.decodeHex(is) else |_| null,
            .atoms = if (self.require(value, "atoms")) |atoms| try self.as(?Atoms, atoms) else |_| null,
        };
        if (T == AccountLimits) return self.numbers(value);
        if (T == Rates) return self.rates(value);
        if (T == Rest) return .{
            .http = try self.field([]const []const u8, value, "http"),
            .query = try self.field(bool, value, "query"),
            .target = try self.as(Target, value),
        };
        if (@typeInfo(T) == .pointer) return self.list(std.meta.Child(T), value, as);
        return self.fields(T, value);
    }

    fn fields(self: Reader, comptime T: type, value: *const Value) Error!T {
        var out: T = undefined;
        inline for (comptime std.meta.fieldNames(T)) |name| @field(out, name) = try self.member(T, value, name);
        return out;
    }

    /// Read the field `name` of the struct `T` from a JSON object. Some fields are hex-encoded, or derived from others.
    fn member(
        self: Reader,
        comptime T: type,
        value: *const Value,
        comptime name: []const u8,
    ) Error!@FieldType(T, name) {
        if (comptime T == Arg and std.mem.eql(u8, name, "item")) return self.as(Item, value);
        if (comptime std.mem.eql(u8, name, "one_of")) return self.options(try self.require(value, name));
        if (comptime T == error_table.Entry and std.mem.eql(u8, name, "messages")) {
            return readGlob(self, Glob, try self.require(value, name));
        }
        if (comptime T == Method and std.mem.eql(u8, name, "not_found")) {
            return self.options(self.require(value, name) catch return null);
        }
        if (comptime T == Method and std.mem.eql(u8, name, "result_template")) {
            return try self.decodeHex(self.require(value, name) catch return null);
        }
        if (comptime T == Method and std.mem.eql(u8, name, "cached_for")) {
            if (try self.field(i64, value, "cache") == 0) return .nothing;
            return if (try self.field(bool, value, "final")) .chain else .head;
        }
        const is_hex = comptime std.mem.endsWith(u8, name, "say") or
            std.mem.eql(u8, name, "template") or
            (T == error_table.Entry and std.mem.eql(u8, name, "data"));
        if (is_hex) return self.decodeHex(try self.require(value, name));
        return self.field(@FieldType(T, name), value, name);
    }

    fn rates(self: Reader, value: *const Value) Error!Rates {
        var out: Rates = .{ .any = false, .digits = undefined };
        for (0..4) |at| {
            const rate = try self.as(i64, try self.item(value, at));
            out.any = out.any or rate != 0;
            out.digits[at * width ..][0..width].* = fixed(width, rate);
        }
        return out;
    }

    fn numbers(self: Reader, value: *const Value) Error!AccountLimits {
        var out: AccountLimits = .{};
        out.per_10s = try self.field(i64, value, "per_10s");
        out.per_1m = try self.field(i64, value, "per_1m");
        for ([_]i64{ try self.field(i64, value, "concurrent"), out.per_10s, out.per_1m }, 0..) |number, at| {
            if (number != 0) out.digits[at * width ..][0..width].* = fixed(width, number);
        }
        out.capCostByRates();
        return out;
    }

    fn addKey(self: Reader, index: *api_keys.Index, value: *const Value) Error!void {
        const key = try self.allocator.create(api_keys.Key);
        key.* = .{
            .source = .policy,
            .name = try self.field([]const u8, value, "name"),
            .methods = try self.field(?[]const []const u8, value, "methods"),
            .quorum = try self.field(i64, value, "quorum"),
            .trusted_only = @intFromBool(try self.field(bool, value, "trusted_only")),
        };
        if (try self.field(bool, value, "has_rate_limit")) {
            const limits = try self.field(AccountLimits, value, "numbers");
            key.per_10s = limits.per_10s;
            key.per_1m = limits.per_1m;
        }
        try index.add(self.allocator, try self.field([]const u8, value, "hash"), .{ .key = key });
    }

    fn options(self: Reader, value: *const Value) Error!?[]const []const u8 {
        return if (value.kind == .null) null else try self.list([]const u8, value, struct {
            fn read(reader: Reader, comptime _: type, option: *const Value) Error![]const u8 {
                return reader.decodeHex(option);
            }
        }.read);
    }

    fn item(self: Reader, array: *const Value, index: usize) Error!*const Value {
        if (array.kind != .array or index >= array.count) return error.Invalid;
        var at = self.indexOf(array) + 1;
        for (0..index) |_| at = self.values[at].next;
        return &self.values[at];
    }

    fn list(self: Reader, comptime T: type, array: *const Value, comptime read: anytype) Error![]const T {
        if (array.kind != .array) return error.Invalid;
        const out = try self.allocator.alloc(T, array.count);
        var at = self.indexOf(array) + 1;
        for (out) |*each| {
            each.* = try read(self, T, &self.values[at]);
            at = self.values[at].next;
        }
        return out;
    }

    fn string(self: Reader, value: *const Value) Error![]const u8 {
        return if (value.kind == .string) self.allocator.dupe(u8, value.text) else error.Invalid;
    }

    fn decodeHex(self: Reader, value: *const Value) Error![]const u8 {
        if (value.kind != .string or value.text.len % 2 != 0) return error.Invalid;
        const out = try self.allocator.alloc(u8, value.text.len / 2);
        for (out, 0..) |*char, at| {
            const high = json.hex(value.text[2 * at]) orelse return error.Invalid;
            char.* = high << 4 | (json.hex(value.text[2 * at + 1]) orelse return error.Invalid);
        }
        return out;
    }

    fn atom(self: Reader, value: *const Value) Error!Atom {
        var out: Atom = .{
            .chars = @splat(false),
            .min = try self.as(usize, try self.item(value, 1)),
            .max = try self.as(usize, try self.item(value, 2)),
        };
        for (try self.decodeHex(try self.item(value, 0))) |char| out.chars[char] = true;
        return out;
    }

    /// Read the path to an argument, and build its label for error messages, such as `params[0].topics[1]`.
    fn path(self: Reader, value: *const Value) Error!Path {
        const names = try self.list([]const u8, value, as);
        const parts = try self.allocator.alloc(Part, names.len);
        var label: std.ArrayList(u8) = .empty;
        for (names, parts, 0..) |spellings, *part, at| {
            const name = std.mem.sliceTo(spellings, '|');
            var digits: usize = 0;
            while (digits < name.len and std.ascii.isDigit(name[digits])) digits += 1;
            part.* = .{ .name = name, .index = null };
            if (digits > 0 and digits == name.len) part.index = std.fmt.parseInt(u32, name, 10) catch null;
            if (name.len < spellings.len) part.* = try self.parameter(spellings[name.len + 1 ..]);
            if (digits == 0) {
                try label.print(self.allocator, "{s}{s}", .{ if (at == 0) "" else ".", name });
            } else {
                const list_name = if (at == 0) "params" else "";
                try label.print(self.allocator, "{s}[{s}]{s}", .{ list_name, name[0..digits], name[digits..] });
            }
        }
        return .{ .parts = parts, .label = label.items };
    }

    /// Parse `POSITION|NAME|SYNONYM…`, which describes an argument that a call may give by position or by name.
    fn parameter(self: Reader, text: []const u8) Error!Part {
        var each = std.mem.splitScalar(u8, text, '|');
        const index = std.fmt.parseInt(u32, each.first(), 10) catch return error.Invalid;
        const name = each.next() orelse return error.Invalid;
        var synonyms: std.ArrayList([]const u8) = .empty;
        while (each.next()) |synonym| try synonyms.append(self.allocator, synonym);
        return .{ .name = name, .index = index, .synonyms = synonyms.items };
    }
};

/// Load a compiled policy from `source`, which has one JSON object per line. All of the policy's memory comes from
/// `allocator`.
pub fn load(allocator: std.mem.Allocator, name: []const u8, source: []const u8) Error!Policy {
    var reader: Reader = .{ .allocator = allocator };
    var base: ?Policy = null;
    var templates: std.ArrayList(RefusalTemplate) = .empty;
    var headers: std.ArrayList(Header) = .empty;
    var methods: std.ArrayList(Method) = .empty;
    var unlisted: ?Method = null;
    var client: ?Clients = null;
    var keys: api_keys.Index = .{};
    var errors: std.ArrayList(error_table.Entry) = .empty;
    var scratch = try json.Scratch.init(100_000);
    defer scratch.deinit();
    var lines = std.mem.tokenizeScalar(u8, source, '\n');
    while (lines.next()) |line| {
        var reason: json.Reason = .{};
        var scanner: json.Scanner = .{
            .text = line,
            .scratch = &scratch,
            .reason = &reason,
            .depth = 64,
            .max_values = 100_000,
        };
        reader.values = scanner.parse() catch return error.Invalid;
        const part = &reader.values[0];
        const Parts = enum { base, client, key, text, header, method, unlisted, @"error" };
        switch (try reader.field(Parts, part, "t")) {
            .base => base = try readBase(reader, part),
            .client => client = try reader.fields(Clients, part),
            .key => try reader.addKey(&keys, part),
            .text => try templates.append(allocator, try reader.fields(RefusalTemplate, part)),
            .header => try headers.append(allocator, try reader.fields(Header, part)),
            .method => try methods.append(allocator, try reader.fields(Method, part)),
            .@"error" => try errors.append(allocator, try reader.fields(error_table.Entry, part)),
            .unlisted => unlisted = try reader.fields(Method, part),
        }
    }
    var policy = base orelse return error.Invalid;
    policy.name = try allocator.dupe(u8, name);
    policy.refusals = templates.items;
    policy.headers = headers.items;
    policy.methods = methods.items;
    policy.unlisted = unlisted orelse return error.Invalid;
    policy.client = client orelse return error.Invalid;
    policy.keys = keys;
    policy.errors = errors.items;
    for (policy.methods) |*method| try policy.by_name.put(allocator, method.name, method);
    return if (policy.refusal("policy") == null) error.Invalid else policy;
}

/// Read the policy-wide settings from their line of the compiled policy's JSON. Fields that come from other lines, such
/// as the methods and API keys, are left for the caller to fill in.
fn readBase(reader: Reader, part: *const Value) Error!Policy {
    var out: Policy = undefined;
    out.by_name = .empty;
    const derived_names = .{
        "name",
        "refusals",
        "headers",
        "methods",
        "by_name",
        "unlisted",
        "client",
        "keys",
        "errors",
    };
    inline for (comptime std.meta.fieldNames(Policy)) |name| {
        const is_derived = comptime for (derived_names) |each| {
            if (std.mem.eql(u8, each, name)) break true;
        } else false;
        if (is_derived) continue;
        if (comptime std.mem.eql(u8, name, "pruned_results")) {
            out.pruned_results = if (reader.require(part, name)) |texts| try reader.options(texts) else |_| null;
            continue;
        }
        const is_globs = comptime std.mem.eql(u8, name, "agents") or std.mem.eql(u8, name, "denied");
        @field(out, name) = if (is_globs)
            try reader.list(Glob, try reader.require(part, name), readGlob)
        else
            try reader.field(@FieldType(Policy, name), part, name);
    }
    return out;
}

fn readGlob(reader: Reader, comptime _: type, value: *const Value) Error!Glob {
    return (try reader.options(value)) orelse error.Invalid;
}
