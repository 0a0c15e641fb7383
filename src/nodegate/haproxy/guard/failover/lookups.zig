//! Lookups: calls that ask for one thing, such as a transaction receipt, which a node that is behind does not have yet.
//! This file reads what a request looks up, and what the response has found. Pure.

const std = @import("std");
const blocks = @import("../validation/blocks.zig");
const classify = @import("classify.zig");
const decisions = @import("../decision.zig");
const json = @import("../validation/json.zig");
const phrases = @import("phrases.zig");
const policies = @import("../validation/policy.zig");
const shown_block = @import("../chain/shown_block.zig");
const Block = @import("../chain/block_history.zig").Block;
const Document = @import("../cache/keys.zig").Document;
const Recent = @import("../chain/recent_hashes.zig").Recent;
const find = @import("../validation/headers.zig").find;
const rawText = @import("../validation/compare.zig").rawText;
const Value = json.Value;
const Wyhash = std.hash.Wyhash;
const base64 = std.base64.standard;
const assert = @import("../assertions.zig").assert;

/// The most requested items, such as transaction hashes, that the guard tracks per request in order to retry missing
/// ones. It equals the most calls that HAProxy forwards in one batch.
pub const max_items = 100;
/// The shortest string in a write's response that is taken for the id of a new transaction or object. This is the
/// length of a digest in base58.
const min_id_bytes = 43;
/// The shortest string in a response that is compared with the requested ids, to find ids that the node has left out.
/// This is the length of the shortest digest in base58, one with leading zeros.
const min_named_bytes = 32;
/// The longest string in a write's response that is taken for the id of a new transaction or object. This is the length
/// of an IOTA hash in trytes.
const max_id_bytes = 81;
/// The offsets of the address and of the bundle hash in an IRI transaction, in trytes.
const iri_address_offset = 2187;
const iri_bundle_offset = 2349;

const ok_status = 200;
const first_redirect_status = 300;
const not_found_status = 404;

/// One thing that a request looks up, such as a transaction receipt.
///
/// - `key`: a hash that identifies the item across all pools.
/// - `call`: the hash of its JSON-RPC call's id.
/// - `method`: the index of the call's method in the policy.
/// - `is_new`: 1 if a batch's call names a hash that has just been sent or mined, so that no node has pruned the item.
pub const Item = extern struct { key: u64, call: u32 = 0, method: u16 = 0, is_new: u16 = 0 };

/// The items that a request asks for, such as transactions. HAProxy keeps this struct, without its unused slots, in a
/// variable, so that the guard can check the response for missing items.
pub const Request = extern struct {
    /// When the request was read, in ms.
    at: i64,
    shape: Shape,
    count: u32 = 0,
    items: [max_items]Item = undefined,

    /// How a request asks for items, such as transactions.
    ///
    /// - `single`: one call for one item.
    /// - `list`: one call for several ids.
    /// - `batch`: a JSON-RPC batch.
    /// - `write`: the request looks nothing up, but creates items.
    pub const Shape = enum(u32) { single, list, batch, write };
    const header_bytes = @offsetOf(Request, "items");

    pub fn bytes(self: *const Request) []const u8 {
        return std.mem.asBytes(self)[0 .. header_bytes + self.count * @sizeOf(Item)];
    }

    /// Deserialise the list of requested items from the value that HAProxy has kept in a variable; false if `text` is
    /// malformed.
    pub fn restore(self: *Request, text: []const u8) bool {
        if (text.len < header_bytes or text.len > @sizeOf(Request)) return false;
        @memcpy(std.mem.asBytes(self)[0..text.len], text);
        return text.len == header_bytes + @as(usize, self.count) * @sizeOf(Item);
    }

    pub fn all(self: *const Request) []const Item {
        return self.items[0..self.count];
    }

    fn add(self: *Request, item: Item) void {
        if (self.count == max_items) return;
        self.items[self.count] = item;
        self.count += 1;
    }
};

/// An allowed request: its pool, the pool's policy and the guard's decision.
pub const Context = struct {
    pool: []const u8,
    policy: *const policies.Policy,
    decision: []const u8,
    /// The guard steered the request to a node with a new enough block, but HAProxy has sent it to another node.
    is_diverted: bool = false,
    find_recent: ?*const fn ([]const u8, []const u8) Recent = null,

    /// The policy's entry for the request's method. A batch is represented by one of its methods, the one whose class
    /// (such as `read` or `heavy`) ranks highest in the policy.
    pub fn method(self: Context) ?*const policies.Method {
        const key = decisions.extract(self.decision, .key);
        const slash = find(key, 0, '/') orelse return null;
        return self.policy.by_name.get(key[slash + 1 ..]);
    }

    /// The policy's entry for the method of the call that asks for `item`. In a batch, each item may have a different
    /// one.
    pub fn methodOf(self: Context, request: *const Request, item: Item) ?*const policies.Method {
        if (request.shape != .batch) return self.method();
        return if (item.method < self.policy.methods.len) &self.policy.methods[item.method] else null;
    }

    pub fn isBatch(self: Context) bool {
        return json.eql(decisions.extract(self.decision, .id), "[");
    }

    /// True if a call of this method may find nothing on a node that is behind. False for calls about the latest block
    /// or an old one, which every node can serve. Also false for block ranges, because they are only routed to nodes
    /// that have the whole range.
    fn isLookup(self: Context, called: *const policies.Method) bool {
        if (!called.lookup) return called.search_height != null and self.namesRecentHeight();
        if (called.blockArgument() == null or self.policy.form == .rest) return true;
        const newest = decisions.newestOf(self.decision);
        return newest != 0 and (called.range == null or newest < blocks.required);
    }

    /// True if the request names a recent block by its height. Only then is an empty search retried: one without a last
    /// block may scan the whole index, and no client can expect a particular block of it.
    fn namesRecentHeight(self: Context) bool {
        const newest = decisions.newestOf(self.decision);
        return newest != 0 and newest < decisions.any_block;
    }

    /// Determine from the guard's decision whether the request asks for an item that a lagging node may lack, such as a
    /// transaction receipt (`single`), is a batch that may have such calls (`batch`), or creates items (`write`). Null
    /// if it does none of these.
    pub fn shape(self: Context) ?Request.Shape {
        const called = self.method() orelse return null;
        if (json.eql(called.class, "write")) return .write;
        // On IOTA, a REST request for proof of work counts as a write, because the node (HORNET) also submits the
        // finished message. The older IRI nodes, which have no REST API, only return it.
        if (json.eql(called.class, "pow") and self.policy.form == .rest) return .write;
        if (!self.isBatch()) return if (self.isLookup(called)) .single else null;
        if (decisions.newestOf(self.decision) != 0) return .batch;
        for (self.policy.methods) |*each| if (each.batch and self.isLookup(each)) return .batch;
        return null;
    }

    /// True if the first argument of a batch's call is the hash of a recent block or transaction, which no node can
    /// have pruned. Always false outside a batch: a single call with such a hash is never routed to the nodes that keep
    /// old data, so it needs no such test.
    fn namesNewHash(self: Context, document: Document, arguments: *const Value) bool {
        const find_recent = self.find_recent orelse return false;
        if (!self.isBatch() or arguments.kind != .array or arguments.count == 0) return false;
        const first = &document.values[document.firstChild(arguments)];
        return first.kind == .string and find_recent(self.pool, first.text).is_new;
    }

    /// The key under which the guard tracks an id from a call's arguments, such as a transaction hash. All spellings of
    /// a hash get the same key: CometBFT, for example, returns it in hexadecimal, but clients ask for it in base64 or
    /// in a query like `tx.hash='AB12'`.
    fn keyOfId(self: Context, text: []const u8) u64 {
        if (std.mem.cutScalar(u8, text, '\'')) |around| return self.keyOf("", std.mem.sliceTo(around[1], '\''));
        var hash: [32]u8 = undefined;
        const is_base64 = text.len == base64.Encoder.calcSize(hash.len) and text[text.len - 1] == '=';
        if (!is_base64 or text[text.len - 2] == '=') return self.keyOf("", text);
        base64.Decoder.decode(&hash, text) catch return self.keyOf("", text);
        return self.keyOf("", &std.fmt.bytesToHex(hash, .lower));
    }

    /// Hash an id, or a method's name and arguments, into the key under which the guard remembers which nodes have the
    /// requested item. Case and whitespace in `text` are ignored.
    fn keyOf(self: Context, method_name: []const u8, text: []const u8) u64 {
        var hash: Wyhash = .init(Wyhash.hash(Wyhash.hash(0, self.pool), method_name));
        var buffer: [128]u8 = undefined;
        var used: usize = 0;
        for (text) |char| {
            if (char <= ' ') continue;
            buffer[used] = std.ascii.toLower(char);
            used += 1;
            if (used < buffer.len) continue;
            hash.update(&buffer);
            used = 0;
        }
        hash.update(buffer[0..used]);
        return hash.final();
    }
};

// ---- Requests

/// Add the item that a REST request asks for, such as a block or transaction, to the list in `request`. `target` is the
/// path and the query.
pub fn readTarget(context: Context, target: []const u8, request: *Request) void {
    const method = context.method() orelse return;
    if (method.lookup_ids.len == 0) return request.add(.{ .key = context.keyOf(method.name, target) });
    var segments = std.mem.tokenizeAny(u8, target, "/?");
    for (0..method.lookup_ids[0].parts[0].index orelse return) |_| _ = segments.next();
    request.add(.{ .key = context.keyOf("", segments.next() orelse return) });
}

/// Add the items that `body` looks up, such as transactions, to `request`. `body` is a JSON-RPC call or batch, or a
/// command for IOTA's IRI. For an IRI write, add the items that it creates.
pub fn readBody(context: Context, scratch: *json.Scratch, body: []const u8, request: *Request) void {
    const document = Document.parse(scratch, body, context.policy.depth, context.policy.values) orelse return;
    const root = &document.values[0];
    if (request.shape == .write) return readTransactions(context, document, root, request);
    if (root.kind != .array) return readCall(context, document, root, request);
    var at = document.firstChild(root);
    for (0..root.count) |_| {
        readCall(context, document, &document.values[at], request);
        at = document.values[at].next;
    }
}

fn readCall(context: Context, document: Document, call: *const Value, request: *Request) void {
    const is_command = context.policy.form == .command;
    const name = document.field(call, if (is_command) "command" else "method") orelse return;
    var method = context.policy.by_name.get(name.text) orelse return;
    // A policy may have several entries (variants) for one method, chosen by the call's arguments. The method name in
    // the body does not identify the variant, so it is taken from the guard's decision. Batches need no such step,
    // since calls of a variant are never batched.
    if (method.variant != null and decisions.numberPart(context.decision, .batch_size) == 1) {
        method = context.method() orelse return;
    }
    if (!context.isLookup(method)) return;
    const arguments = if (is_command) call else document.field(call, "params") orelse return;
    var item: Item = .{
        .key = context.keyOf(method.name, arguments.text),
        .call = if (document.field(call, "id")) |id| hashOfCall(rawText(id)) else 0,
        .method = @intCast(method - context.policy.methods.ptr),
        .is_new = @intFromBool(context.namesNewHash(document, arguments)),
    };
    const before = request.count;
    for (method.lookup_ids) |path| {
        const argument = argumentAt(document, arguments, path) orelse continue;
        for (stringsIn(document, argument)) |*id| {
            item.key = context.keyOfId(id.text);
            request.add(item);
        }
    }
    if (request.count == before) request.add(item);
    if (request.count > 1 and request.shape == .single) request.shape = .list;
}

fn hashOfCall(id: []const u8) u32 {
    return @truncate(Wyhash.hash(0, id));
}

/// Add to `request` the addresses and bundle hashes of the transactions that a client submits to an IOTA IRI node.
/// Later calls for them can then be retried on that node. They are read from the client's command, because the response
/// has no ids.
fn readTransactions(context: Context, document: Document, command: *const Value, request: *Request) void {
    for (stringsIn(document, document.field(command, "trytes") orelse return)) |*transaction| {
        if (transaction.text.len < iri_bundle_offset + max_id_bytes) continue;
        for ([_]usize{ iri_address_offset, iri_bundle_offset }) |offset| {
            request.add(.{ .key = context.keyOf("", transaction.text[offset..][0..max_id_bytes]) });
        }
    }
}

/// Return the items of `value` if it is a JSON array, which should hold only strings. Otherwise return `value` as a
/// list of one item.
fn stringsIn(document: Document, value: *const Value) []const Value {
    return if (value.kind == .array) document.values[document.firstChild(value)..][0..value.count] else value[0..1];
}

pub fn argumentAt(document: Document, arguments: *const Value, path: policies.Path) ?*const Value {
    var value = arguments;
    for (path.parts) |part| switch (value.kind) {
        .object => value = document.field(value, part.name) orelse for (part.synonyms) |name| {
            if (document.field(value, name)) |found| break found;
        } else return null,
        .array => {
            const index = part.index orelse return null;
            if (index >= value.count) return null;
            var at = document.firstChild(value);
            for (0..index) |_| at = document.values[at].next;
            value = &document.values[at];
        },
        else => return null,
    };
    return value;
}

// ---- Responses

/// What a node's response says about one requested item, such as a transaction.
pub const Result = union(enum) {
    /// The response does not reveal whether the node has the item: it has an unrelated error, or the item's result lies
    /// beyond the part that the guard reads.
    unknown,
    /// The item's result lies beyond the part of a batch's response that the guard reads, and may well be null: the
    /// guard had chosen an up-to-date node for the batch, but another node has responded. The item is treated as
    /// missing, so that the batch can be retried.
    unread,
    found,
    /// The result is a transaction receipt that names this block. It may still be only preconfirmed, since some nodes
    /// give such receipts a block hash that looks real.
    receipt: Block,
    /// A transaction that is in none of the node's blocks.
    pending,
    not_found,
    /// The node lacks the item's block: the result is preconfirmed, or an error such as `header not found`. If another
    /// node is ahead, the call is retried there. Otherwise such an error is handled as a fault of the node.
    no_block,

    pub fn isMissing(self: Result) bool {
        return self == .not_found or self == .no_block or self == .unread;
    }
};

/// How many bytes of a response are searched for the block that its result belongs to.
const block_search_bytes = 2048;

/// True if more of the response's body could change which requested items count as found. `body` is decompressed.
pub fn needsMore(context: Context, request: *const Request, body: []const u8) bool {
    if (request.shape != .single) return true;
    const method = context.method() orelse return false;
    if (method.not_found != null) return true;
    return context.policy.form == .jsonrpc and classify.readCall(&.{}, ok_status, body).needs_more;
}

/// Fill `results` with what the response says about each item that `request` looks up: found, pending, missing and so
/// on.
pub fn readResponse(context: Context, request: *const Request, status: i64, body: []const u8, results: []Result) void {
    assert(results.len == request.count);
    if (request.shape != .batch) {
        const result = resultOfCall(context.policy, context.method(), status, body);
        return @memset(results, if (result == .found and omitsItem(context, request, body)) .not_found else result);
    }
    if (status != ok_status or !std.mem.startsWith(u8, body, "[")) return @memset(results, .unknown);
    @memset(results, if (context.is_diverted) .unread else .unknown);
    var responses: classify.Responses = .{ .batch = body };
    while (responses.next()) |response| {
        const call = hashOfCall(callIdOf(response) orelse continue);
        for (request.all(), results) |item, *result| {
            if (item.call != call) continue;
            result.* = resultOfCall(context.policy, context.methodOf(request, item), status, response);
        }
    }
}

/// True if the response `body` is complete, yet leaves out one of the ids that the request has asked for. The relay
/// detects such gaps too, but the guard must work while the relay is down.
fn omitsItem(context: Context, request: *const Request, body: []const u8) bool {
    const method = context.method() orelse return false;
    if (!method.omits_unknown or classify.endOfObject(body) == null) return false;
    var named: std.StaticBitSet(max_items) = .empty;
    var ids: Ids = .{ .body = body, .min_bytes = min_named_bytes };
    while (ids.next()) |text| {
        const key = context.keyOfId(text);
        for (request.all(), 0..) |item, index| if (item.key == key) named.set(index);
    }
    return named.count() < request.count;
}

pub fn resultOfCall(
    policy: *const policies.Policy,
    called: ?*const policies.Method,
    status: i64,
    body: []const u8,
) Result {
    const is_rpc = policy.form == .jsonrpc;
    if (status != ok_status and !is_rpc) return if (status == not_found_status) .not_found else .unknown;
    // JSON-RPC 1.0 nodes send errors with HTTP error statuses, so such a response may still say "not found".
    if (status != ok_status and classify.readSingle(body).failure == null) return .unknown;
    if (phrases.containsAny(body, (called orelse return .unknown).not_found)) return .not_found;
    return if (is_rpc) resultOfRpc(policy, status, body) else .found;
}

fn resultOfRpc(policy: *const policies.Policy, status: i64, response: []const u8) Result {
    const reading = classify.readCall(policy.errors, status, response);
    if (reading.is_null or reading.class == .@"not-found") return .not_found;
    if (reading.outcome == .missing) return .no_block;
    if (reading.outcome != .ok or reading.needs_more) return .unknown;
    const start = response[0..@min(response.len, block_search_bytes)];
    const result = shown_block.valueAt(start, "result") orelse return .found;
    const hash = shown_block.valueAt(result, "blockHash") orelse return .found;
    if (std.mem.startsWith(u8, hash, shown_block.zero_hash)) return .no_block;
    if (!std.mem.startsWith(u8, result, "{")) return .found;
    if (std.mem.startsWith(u8, hash, "null")) return .pending;
    if (shown_block.valueAt(result, "cumulativeGasUsed") == null) return .found;
    const shown = shown_block.read(result, "blockNumber", .claim) orelse return .found;
    return .{ .receipt = shown.block };
}

/// The JSON text of a response's top-level `id`, which may follow the result; null if it is missing or cut off.
pub fn callIdOf(response: []const u8) ?[]const u8 {
    var at: usize = 1;
    while (at < response.len) switch (response[at]) {
        '{' => at += classify.endOfObject(response[at..]) orelse return null,
        '"' => {
            const start = at;
            at = classify.endOfString(response, start) orelse return null;
            if (!json.eql(response[start..at], "\"id\"")) continue;
            const value = classify.valueAt(response, at) orelse continue;
            const is_string = std.mem.startsWith(u8, value, "\"");
            const end = if (is_string) classify.endOfString(value, 0) else std.mem.findAny(u8, value, ",} \r\n\t");
            return value[0 .. end orelse return null];
        },
        else => at += 1,
    };
    return null;
}

/// Add the ids of the transactions, blocks and objects that a write has created to `request`, reading them from the
/// response's `body`. A failed write leaves `request` empty.
pub fn readCreated(context: Context, status: i64, body: []const u8, request: *Request) void {
    const is_failure = status >= first_redirect_status or
        (context.policy.form == .jsonrpc and classify.readSingle(body).failure != null);
    if (is_failure) {
        request.count = 0;
        return;
    }
    var ids: Ids = .{ .body = body, .min_bytes = min_id_bytes };
    while (ids.next()) |text| request.add(.{ .key = context.keyOf("", text) });
}

/// An iterator over the complete strings in a response that have the length of an id.
const Ids = struct {
    body: []const u8,
    min_bytes: usize,
    at: usize = 0,

    fn next(self: *Ids) ?[]const u8 {
        while (find(self.body, self.at, '"')) |start| {
            self.at = classify.endOfString(self.body, start) orelse return null;
            const text = self.body[start + 1 .. self.at - 1];
            if (text.len >= self.min_bytes and text.len <= max_id_bytes) return text;
        }
        return null;
    }
};
