//! Monotonic reads: routes a request to a node that has the client's *floor*, the newest block that the client has
//! seen. Then checks that the response is not older, and records its block as seen. A write is routed in the same way,
//! because it may depend on that block, as a payment does on the block that has funded its account.
//!
//! `chain/floors.zig` has the invariant, and config/retries/monotonic.py the HAProxy rules. Requests that must wait for
//! a node are handled in relay/routing/floors.py.

const std = @import("std");
const api = @import("../lua.zig");
const blocks = @import("../validation/blocks.zig");
const cache = @import("../cache/lookup.zig");
const classify = @import("../failover/classify.zig");
const clock = @import("../clock.zig");
const decisions = @import("../decision.zig");
const floors = @import("../chain/floors.zig");
const guard = @import("../guard.zig");
const haproxy = @import("../internals/converters.zig");
const history = @import("../chain/block_history.zig");
const lines = @import("../cache/miss.zig");
const recent_hashes = @import("../chain/recent_hashes.zig");
const node_heights = @import("../chain/node_heights.zig");
const policies = @import("../validation/policy.zig");
const pools = @import("../pools.zig");
const sessions = @import("../keys/sessions.zig");
const shortlist = @import("shortlist.zig");
const shown_block = @import("../chain/shown_block.zig");
const storage = @import("../cache/store.zig");
const writes = @import("../chain/writes.zig");
const Lua = api.Lua;
const Writer = std.Io.Writer;
const eql = std.mem.eql;

/// Milliseconds after a client has seen a block during which a node must have that very block. Afterwards its height
/// suffices, and an estimated or discredited height is given up (`Floor.release`).
const hold_ms = 5000;
/// Milliseconds for which older results are refused after a client has seen a block that may not exist, such as one
/// that only a third party has claimed. This is shorter than a request may wait for a node to catch up, so the client
/// gets an older result rather than an error.
const unconfirmed_hold_ms = 1400;
/// Milliseconds after a client has seen a block during which even a healthy node may not have received it yet.
const fresh_ms = 1000;
/// The interval, in ms and per pool, for checking whether lagging nodes have caught up. When a client's node seems to
/// lack a block that the client has seen, the guard normally diverts the request to a node that has it. Once per
/// interval it hands the request to the relay instead, which asks the nodes for their blocks.
const ask_interval_ms = 100;
/// The longest interval, in ms, between two tries to move a client off a provider whose backends differ in height. Each
/// try costs a call for the provider's head, to learn what the client may have seen there.
const max_leave_interval_ms = 10_000;
/// Milliseconds after a write during which the client's reads wait for the node that took the write, instead of going
/// to another node. After this long, the write is assumed to be in a block.
const write_hold_ms = 10_000;
/// Milliseconds for which other nodes may not know a client's write, if the write changes no state until it is in a
/// block. Meanwhile the client's next write waits for the same node, since another would see a gap in the nonces. After
/// this long, gossip is assumed to have spread the write.
const gossip_ms = 2000;
/// Milliseconds for which a client counts as having no sticky session, after one of its requests was balanced at
/// random. The guard must remember this for the head cache, which treats such clients differently but runs before load
/// balancing.
const spread_ms = 2000;
const reorg_blocks = node_heights.reorg_blocks;
/// The longest response that is searched for a null result or an error.
const max_null_bytes = 256;
/// The most blocks by which a number in a batch's response may exceed its node's height and still be taken for a
/// height.
const max_batch_lead = 16;
/// The most retries of a request whose responses suggest, but do not prove, that the node lacks the requested block,
/// such as a batch with a null result. This must be below the limit on all retries for outdated responses, `MAX_OLDER`
/// in relay/routing/faults.py.
const max_unsure_repeats = 2;
const ok_status = 200;

/// Who chooses a request's node.
const Route = enum {
    /// HAProxy's normal load balancing chooses the node.
    any,
    /// The guard has chosen the node, and names it in `Ticket.server`.
    use,
    /// The relay chooses the node, and may first ask the nodes for their blocks.
    ask,
    /// The relay has chosen a node because it keeps old data. Its response is accepted even if the node is behind what
    /// the client has seen, and is still recorded as seen.
    old,

    pub fn text(self: Route) []const u8 {
        return @tagName(self);
    }
};

/// An earlier response to the client that did not name its block, such as a balance. It holds the responding server's
/// id and the time of the response, as hexadecimal strings for storage in an HAProxy variable.
const OpenRead = extern struct {
    node: [lines.hex_digits]u8,
    ended: [lines.hex_digits]u8,

    fn parse(self: *const OpenRead) floors.Read {
        return .{ .node = lines.parseHex(&self.node).?, .ended = lines.parseHex(&self.ended).? };
    }
};

/// A request's state for monotonic reads, which HAProxy keeps in txn.floor until the response. HAProxy's rules read the
/// first two fields.
const Ticket = struct {
    route: Route = .any,
    server: []const u8 = "",
    /// How monotonic reads treat the request: the packed struct `Options`, as an integer.
    flags: u64 = 0,
    client: u64,
    /// When the request missed the head cache; if it was not looked up there, when it was first routed.
    started: u64,
    /// When the request's node was chosen.
    routed: u64,
    /// The height of the recent block that the request names; 0 if there is none.
    named: u64 = 0,
    /// The height of the client's floor when the request was routed. The next three fields are that block's hash, the
    /// node that supplied it, and when.
    height: u64 = 0,
    hash: u64 = 0,
    node: u64 = 0,
    at: u64 = 0,
    /// The node and time of each earlier response to the client that named no block, such as a balance: a serialised
    /// array of `OpenRead`.
    open: []const u8 = "",
    /// The response's fields that name its block, in the syntax of `shown_block.read`; empty if there are none.
    fields: []const u8 = "",
    pool: []const u8,

    fn floor(self: *const Ticket) floors.Floor {
        return .{ .block = .{ .height = self.height, .hash = self.hash }, .node = self.node, .at = self.at };
    }

    /// Return the block that a node must have to serve the client: the newest that the client may have seen. For
    /// example, node A has sent the client a balance, which names no block. That balance is no newer than the head that
    /// A reports afterwards, so any other node must have that head. Return null until A has reported it.
    fn floorFor(self: *const Ticket, node: u64, pool: *node_heights.Pool, now: i64) ?floors.Floor {
        var advanced = self.floor();
        for (self.openReads()) |*open| {
            const read = open.parse();
            if (read.node == node) continue;
            // A node's next head is normally an upper bound on what it has sent the client before. That fails if the
            // node has gone back to a lower head since this request was routed. It is then unknown what the client has
            // seen, so the result is null.
            const has_gone_back = if (pool.byId(read.node)) |other| other.history.rewound_at > self.routed else false;
            if (has_gone_back or !advanced.close(pool, read, now)) return null;
        }
        return advanced;
    }

    fn options(self: *const Ticket) Options {
        return @bitCast(@as(OptionBits, @truncate(self.flags)));
    }

    fn steerTo(self: *Ticket, node: *const node_heights.Node) void {
        self.route = .use;
        self.server = node.name();
    }

    /// True if the request should wait for the client's usual node, because other nodes may not know its last write.
    fn followsWrite(self: *const Ticket, client: *const floors.Client, now: i64) bool {
        return now < client.writing_until and !self.options().ignores_writes;
    }

    fn openReads(self: *const Ticket) []const OpenRead {
        const reads: [*]const OpenRead = @ptrCast(self.open.ptr);
        return reads[0 .. self.open.len / @sizeOf(OpenRead)];
    }

    /// Copy what the client has seen into this request's state. The field `open` points into a buffer that this
    /// thread's next call overwrites.
    fn copyFrom(self: *Ticket, client: *const floors.Client) void {
        self.height = client.floor.block.height;
        self.hash = client.floor.block.hash;
        self.node = client.floor.node;
        self.at = client.floor.at;
        if (!self.options().follows_open_reads) return;
        var count: usize = 0;
        for (client.open) |read| if (read.node != 0) {
            open_reads_buffer[count] = .{ .node = lines.formatHex(read.node), .ended = lines.formatHex(read.ended) };
            count += 1;
        };
        self.open = std.mem.sliceAsBytes(open_reads_buffer[0..count]);
    }

    /// True if the node that served `read` was new enough for the request. The node must have the client's floor
    /// (`floor_now`) and, if the request reads a range of blocks, the end of that range.
    ///
    /// The client's block is required even for a call about an older block, since a node without it may be on an
    /// orphaned branch.
    fn allows(
        self: *const Ticket,
        floor_now: floors.Floor,
        pool: *node_heights.Pool,
        read: floors.Read,
        head: ?history.Block,
        now: i64,
    ) bool {
        if (self.options().requires_named) {
            const node = pool.byId(read.node) orelse return false;
            if (node.height(now) < self.named) return false;
        }
        return floor_now.allows(pool, read, head, now);
    }

    /// True if the node with this id has the client's floor. Earlier responses that named no block are ignored.
    fn allowsNode(self: *const Ticket, pool: *node_heights.Pool, id: u64, now: i64) bool {
        return self.allows(self.floor(), pool, .{ .node = id, .started = self.routed }, null, now);
    }

    /// The client's floor, for checking a response of `node`, a provider with several backends.
    ///
    /// `closed` is the client's floor, apart from this provider's responses that named no block, such as balances. If
    /// there was such a response, the most advanced backend may have served it, so the result is raised to the
    /// provider's highest block.
    fn floorAtBackends(
        self: *const Ticket,
        closed: floors.Floor,
        pool: *const node_heights.Pool,
        node: *const node_heights.Node,
    ) floors.Floor {
        var advanced = closed;
        for (self.openReads()) |*open| {
            const read = open.parse();
            if (read.node != node.id) continue;
            advanced.advance(pool, .{ .block = node.history.top(), .node = node.id, .at = read.ended });
        }
        return advanced;
    }

    /// True if the response proves that the node has the new block `block`, because the request has fetched it by
    /// number. Unlike a transaction receipt, such a result is never preconfirmed. Providers are rarely asked for their
    /// heads, so this may be the only proof.
    fn provesBlock(self: *const Ticket, block: history.Block, node: *const node_heights.Node) bool {
        if (!self.options().reads_named_only or !self.options().null_lacks_block) return false;
        if (block.height != self.named or block.height <= node.history.top().height) return false;
        const call = (pools.policyOf(self.pool) orelse return false).block_call orelse return false;
        return eql(u8, self.fields, call.height);
    }

    /// The greatest height that a node can have if it has not found the requested block: 99 after a null result for
    /// block 100. Null if nothing can be inferred. For example, some chains skip heights, so a null result proves
    /// nothing unless block 100 is known to exist.
    fn heightAfterNull(
        self: *const Ticket,
        seen: floors.Floor,
        pool: *const node_heights.Pool,
        node: *const node_heights.Node,
    ) ?u64 {
        const kind = self.options();
        const is_range = kind.requires_named and !kind.is_batch;
        const names_block = kind.reads_named_only or kind.has_batched_lookups or is_range;
        if (!kind.null_lacks_block or !names_block or self.named == 0) return null;
        const is_shown = self.named == seen.block.height or node.history.hasHeight(self.named);
        return if (is_shown or pool.branches.winnerAt(self.named).hash != 0) self.named - 1 else null;
    }

    /// The height that a node needs for a batch that asks about recent blocks or transactions: the greatest that any
    /// trusted node has mentioned, capped at the highest block that the batch names, if any.
    fn heightForBatch(self: *const Ticket, pool: *node_heights.Pool, now: i64) u64 {
        const newest = pool.greatestClaimedHeight(now);
        return if (self.named == 0) newest else @min(self.named, newest);
    }

    /// True if a node other than `node` has sent the client a response whose block is still unknown, such as a balance.
    fn isOpenElsewhere(self: *const Ticket, node: u64) bool {
        for (self.openReads()) |*open| if (open.parse().node != node) return true;
        return false;
    }
};

const OptionBits = u32;
/// How monotonic reads treat one request.
const Options = packed struct(OptionBits) {
    /// The request is routed to a node that has the newest block which its client has seen.
    is_routed: bool = false,
    /// The response is discarded if it may be older than what the client has seen.
    is_checked: bool = false,
    /// Only a null result is discarded if its node is behind the client. Any other result is accepted, because the
    /// requested item is the same on all nodes that have it.
    checks_null_only: bool = false,
    /// A response that shows a transaction as pending is accepted even from a node that is behind the client, because
    /// other nodes may not know the transaction.
    accepts_pending: bool = false,
    /// Load balancing keeps the client at one node. Only then does the guard track responses that name no block, such
    /// as balances: for a client that keeps changing nodes, each request would cost an extra call for a node's head.
    is_sticky: bool = false,
    /// The relay has fixed the request's node, as for a quorum read.
    is_pinned: bool = false,
    /// The response names the responding node's head, as that of `eth_blockNumber` does.
    names_head: bool = false,
    /// The request is a single call about one recent block, which it names by number.
    reads_named_only: bool = false,
    /// The request reads a range of blocks, which a node without the last block would cut short.
    requires_named: bool = false,
    /// The request reads a range of old blocks, such as logs. It needs a node with the client's floor only during a
    /// fork, so that the result is from the client's branch. At other times, any node that has the range will do.
    needs_branch_only: bool = false,
    /// The request is a write whose effects can be read on the receiving node at once, before they are in a block.
    is_readable_write: bool = false,
    /// The request looks up one item, such as a transaction receipt. If an up-to-date node returns null and a retry
    /// finds the item, the second node is taken to be ahead, and so new enough for the client.
    is_lookup: bool = false,
    /// The request's lane may lack some nodes, so load balancing may choose another node than in the other lanes.
    in_partial_lane: bool = false,
    is_batch: bool = false,
    /// The request is a batch with calls that may be about a new block.
    has_batched_lookups: bool = false,
    /// The request's node must also have caught up with the nodes that have sent the client responses without a block
    /// number, such as balances.
    follows_open_reads: bool = false,
    /// The call's result is null only if the node lacks the requested block.
    null_lacks_block: bool = false,
    /// The request is a single call that a pruned node may fail. Old data is accepted from a node that is behind, since
    /// the up-to-date nodes may have pruned it.
    may_be_pruned: bool = false,
    /// The call prefers trusted nodes, while its client's usual node may be a third party. The relay holds the call
    /// briefly, until a trusted node has the client's floor. If none gets that block, a trusted node's older response
    /// is accepted, since the third party may have invented the block. See relay/routing/preference.py.
    leaves_third_party: bool = false,
    /// The request is a write. If its node is behind the client, an error response may be discarded, but a success
    /// never is. The write is also never refused just because no node has caught up with the client.
    is_write: bool = false,
    /// The request does not wait for the node that took the client's last write. This is set for EVM reads. Most of
    /// them see a transaction only once it is in a block, and the others stay with the transaction's node anyway.
    ignores_writes: bool = false,
    unused: u11 = 0,

    /// True if the guard must know whether the response is null or an error, to decide if it is new enough for the
    /// client.
    fn dependsOnNull(self: Options) bool {
        return self.is_lookup or self.null_lacks_block or self.may_be_pruned;
    }
};

/// The most bytes of one node's line in the list that reports to the relay which nodes are new enough for a client.
const max_line_bytes = 280;
const max_ticket_bytes = 2048;
threadlocal var output: [max_ticket_bytes + shortlist.max_nodes * max_line_bytes]u8 = undefined;
threadlocal var open_reads_buffer: [floors.max_open_reads]OpenRead = undefined;
threadlocal var input_copy: [max_ticket_bytes]u8 = undefined;

// ---- The request

/// Decide how monotonic reads treat a write that the relay has not pinned to a node.
fn optionsOfWrite(policy: *const policies.Policy, method: *const policies.Method, decision: []const u8) Options {
    const is_single = decisions.numberPart(decision, .batch_size) == 1;
    return .{
        .is_routed = true,
        .is_write = true,
        .is_readable_write = policy.monotonic != null and isAboutChain(policy, method),
        // The response is checked if the write may be resent. A retry or a change of weights may take the write to a
        // lagging node, and a rejection from such a node does not prove that the write is invalid.
        .is_checked = is_single and method.resend,
        .is_batch = !is_single,
        .in_partial_lane = isPartialLane(policy, decisions.extract(decision, .lane)),
    };
}

/// Decide how monotonic reads treat a request; null if its result does not depend on the recent chain.
fn optionsOf(
    policy: *const policies.Policy,
    method: *const policies.Method,
    pool: []const u8,
    decision: []const u8,
    is_pinned: bool,
    now: i64,
) ?Options {
    const is_single = decisions.numberPart(decision, .batch_size) == 1;
    const is_volatile = !is_single or (method.idem and !method.final);
    if (!is_volatile and method.height == null) return null;
    const newest = decisions.newestOf(decision);
    const is_old_range = newest >= blocks.required and
        @as(i64, @intCast(newest % blocks.required)) < pools.headOf(pool) - reorg_blocks;
    var options: Options = .{
        .is_pinned = is_pinned,
        .names_head = is_single and shown_block.evidenceOf(method, decisions.isCacheable(decision)) == .head,
        .reads_named_only = is_single and method.range == null and newest > 0 and newest < decisions.any_block,
        .requires_named = newest >= blocks.required,
        .needs_branch_only = is_single and is_old_range,
        .null_lacks_block = method.null_is_missing != null,
        .is_batch = !is_single,
        .has_batched_lookups = !is_single and newest > 0 and newest <= decisions.any_block,
        .is_lookup = is_single and newest == decisions.any_block,
    };
    const lane = decisions.extract(decision, .lane);
    const is_old = newest == 0 and method.range == null and isHistoryLane(policy, lane);
    if (is_old and is_single) return null;
    options.in_partial_lane = isPartialLane(policy, lane);
    // A request counts as a read if the guard has marked it as idempotent. Calls that the relay has pinned to a node,
    // as for a quorum read, count too: they lack that mark only so that HAProxy does not retry them.
    const is_read = is_pinned or decisions.extract(decision, .idempotent).len > 0;
    if (is_old or !is_read) return options;
    if (!is_volatile) {
        options.checks_null_only = options.is_lookup and method.idem and !is_pinned;
        options.is_checked = options.checks_null_only;
        return options;
    }
    const is_by_hash = is_single and newest == decisions.any_block and method.search_height == null;
    if (newest == blocks.pending or is_by_hash) {
        // Read-your-writes: a client that has just sent a transaction is not diverted, because only its usual node is
        // sure to know the transaction.
        if (writes.isWriter(pool, sessions.of(decision), now)) {
            options.accepts_pending = options.is_lookup and !is_pinned;
            // Although the request stays with the node that took the client's transaction, its response may still be
            // checked. For example, if that node lacks a block that the client has seen, a second node is asked for the
            // nonce, and the client gets the greater one.
            options.is_checked = options.accepts_pending or (method.nonce and !is_pinned);
            return options;
        }
    }
    options.is_routed = true;
    options.is_checked = !is_pinned;
    return options;
}

/// Decide how monotonic reads treat a request, for a policy that configures them in its section `monotonic`; null if
/// they do not apply. If the policy does not declare which JSON-RPC arguments name blocks, every JSON-RPC read is
/// assumed to be about the latest block.
fn optionsByTable(
    policy: *const policies.Policy,
    method: *const policies.Method,
    pool: []const u8,
    decision: []const u8,
    target: []const u8,
    now: i64,
) ?Options {
    const is_rest = policy.form == .rest;
    if (!isAboutChain(policy, method)) return null;
    if (policy.describes_blocks and !is_rest) {
        var options = optionsOf(policy, method, pool, decision, false, now) orelse return null;
        options.may_be_pruned = !options.is_batch;
        options.is_lookup = options.is_lookup or (method.lookup_ids.len > 0 and !options.is_batch);
        return options;
    }
    if (!method.idem or method.final or isHistoryLane(policy, decisions.extract(decision, .lane))) return null;
    const block = if (is_rest) shown_block.blockOfTarget(method, target) else "head";
    const at_latest = eql(u8, block, "head");
    const number: ?u63 = std.fmt.parseUnsigned(u63, block, 10) catch null;
    const is_recent = number != null and number.? > pools.headOf(pool) - reorg_blocks;
    return .{
        .is_routed = true,
        // A response from a node that is behind the client is discarded only if it is about the head or a recent slot,
        // where that node may return an orphan. Older blocks are the same on all nodes.
        .is_checked = at_latest or is_recent,
        .names_head = shown_block.evidenceOf(method, at_latest) == .head,
        .is_lookup = method.lookup and method.block == null,
    };
}

/// True if the method may concern the chain's data. False only for a REST method that neither names a block nor looks
/// anything up, such as one that returns the node's version.
fn isAboutChain(policy: *const policies.Policy, method: *const policies.Method) bool {
    return policy.form != .rest or method.height != null or method.block != null or method.lookup;
}

/// True if the named lane may lack some of the pool's nodes.
fn isPartialLane(policy: *const policies.Policy, name: []const u8) bool {
    return isHistoryLane(policy, name) or std.mem.findScalar(u8, name, '.') != null;
}

/// True if the named lane is for old state, blocks or receipts. That includes lanes such as `heavy.debug.archive`.
fn isHistoryLane(policy: *const policies.Policy, name: []const u8) bool {
    const lane = lastPart(name);
    return eql(u8, lane, policy.archive_lane) or
        eql(u8, lane, policy.blocks_lane) or
        eql(u8, lane, policy.receipts_lane);
}

/// The part of a name after its last dot, such as `height` of `tx.height`.
fn lastPart(name: []const u8) []const u8 {
    return if (std.mem.findScalarLast(u8, name, '.')) |dot| name[dot + 1 ..] else name;
}

/// Route a request for monotonic reads. Write the route and what the client has seen to `out`, as a serialised
/// `Ticket`; write nothing if monotonic reads do not apply.
///
/// `input` is POOL|STARTED|PINNED|AFFINITY|TARGET|DECISION: the pool's name, the time of the cache miss if any, the
/// server that the relay has chosen if any, the load-balancing key, the request's path, and the guard's decision on the
/// request.
fn route(input: []const u8, now: i64, out: *Writer) !void {
    const Input = struct {
        pool: []const u8,
        started: []const u8,
        pinned: []const u8,
        affinity: []const u8,
        target: []const u8,
        decision: []const u8,
    };
    const request = lines.parseFields(Input, input) orelse return;
    const decision = request.decision;
    const session = sessions.of(decision);
    if (session.len == 0) return;
    const policy = pools.policyOf(request.pool) orelse return;
    const method = policy.by_name.get(decisions.extract(decision, .method)) orelse &(policy.unlisted orelse return);
    const is_pinned = request.pinned.len > 0;
    if (is_pinned and policy.monotonic != null) return;
    // Monotonic reads need a way to ask a node for its head.
    if (policy.monotonic == null and policy.block_call == null) return;
    const found = if (!is_pinned and eql(u8, method.class, "write"))
        optionsOfWrite(policy, method, decision)
    else if (policy.monotonic != null)
        optionsByTable(policy, method, request.pool, decision, request.target, now)
    else
        optionsOf(policy, method, request.pool, decision, is_pinned, now);
    var options = found orelse return;
    const is_spread = isRandomNumber(request.affinity);
    options.is_sticky = !is_spread and !is_pinned;
    options.ignores_writes = policy.monotonic == null and !options.is_write;
    // Methods such as `eth_blockNumber` have the height directly in `result`. No height is read that way from a batch's
    // response, where a `result` may belong to another method, and be a balance, say.
    const is_single = decisions.numberPart(decision, .batch_size) == 1;
    const fields = method.height orelse method.bare_hash orelse "";
    const has_fields = is_single or !eql(u8, std.mem.sliceTo(fields, ';'), "result");
    const newest = decisions.newestOf(decision);
    const is_sticky_write = options.is_write and options.is_sticky;
    const written_to = if (is_sticky_write) writes.serverOf(request.affinity, request.pool, now) else null;
    // If this request is a write that gets diverted, its node is recorded at once, so that the client's next writes go
    // to the same node even before the first response arrives. The call is deferred so that it runs after the shared
    // memory's lock is released.
    var diverted_to: ?u64 = null;
    defer if (diverted_to) |id| writes.setServer(request.affinity, request.pool, id, now);

    defer node_heights.unlock();
    const pool = node_heights.lock(request.pool) orelse return;
    if (!pool.is_complete or (options.needs_branch_only and !pool.isForked(now))) {
        options.is_routed = false;
        options.is_checked = false;
    }
    options.follows_open_reads = options.is_sticky or is_pinned or pool.isForked(now);
    if (pool.trust.has_third_parties and !is_pinned and prefersTrusted(decision)) {
        const client = node_heights.client(pool, floors.keyOf(request.pool, session), now);
        options.leaves_third_party = !pool.trust.includes(client.home);
    }
    const routed = pool.stamp(now);
    var ticket: Ticket = .{
        .flags = @as(OptionBits, @bitCast(options)),
        .client = floors.keyOf(request.pool, session),
        .started = lines.parseHex(request.started) orelse routed,
        .routed = routed,
        .named = if (newest == decisions.any_block or newest == blocks.pending) 0 else newest % blocks.required,
        .fields = if (has_fields) fields else "",
        .pool = request.pool,
    };
    if (options.is_routed) {
        const client = node_heights.client(pool, ticket.client, now);
        if (!is_pinned) client.spread_until = if (is_spread) now +| spread_ms else 0;
        if (written_to) |id| client.homeIn(options.in_partial_lane).* = id;
        chooseRoute(&ticket, pool, client, request.pinned, now);
        if (is_sticky_write and ticket.route == .use) diverted_to = pool.find(ticket.server).?.id;
    } else if (options.is_checked) {
        ticket.copyFrom(node_heights.client(pool, ticket.client, now));
    }
    try lines.writeFields(out, &ticket);
}

fn prefersTrusted(decision: []const u8) bool {
    return eql(u8, decisions.extract(decision, .trust), @tagName(decisions.TrustNeed.preferred));
}

/// True if the load-balancing key is a random number, as for a client that is spread over the nodes. A sticky client's
/// key is its session.
fn isRandomNumber(affinity: []const u8) bool {
    for (affinity) |byte| if (!std.ascii.isDigit(byte)) return false;
    return true;
}

/// Set who chooses the request's node: normal load balancing, the guard or the relay.
fn chooseRoute(ticket: *Ticket, pool: *node_heights.Pool, client: *floors.Client, pinned: []const u8, now: i64) void {
    ticket.copyFrom(client);
    const open_reads = ticket.openReads().len;
    const at = ticket.routed;
    if (ticket.options().is_pinned) {
        // The relay has pinned the request to a node that is high enough for the call, without knowing what the client
        // has seen. The relay is consulted again if that node may be on another branch than the client, or behind
        // another node that has just served the client.
        const node = pool.find(pinned) orelse return;
        const is_open_elsewhere = ticket.isOpenElsewhere(node.id);
        const may_differ = pool.isForked(now) or node.history.highest(at).height == ticket.height;
        const has_floor = ticket.floor().allows(pool, .{ .node = node.id, .started = at }, null, now);
        if (is_open_elsewhere or (may_differ and !has_floor)) ticket.route = .ask;
        return;
    }
    if (ticket.options().leaves_third_party and pool.trust.count > 0 and (ticket.height > 0 or open_reads > 0)) {
        ticket.route = .ask;
        return;
    }
    const home_id = client.homeIn(ticket.options().in_partial_lane).*;
    const home = if (ticket.options().is_sticky) pool.byId(home_id) else null;
    const is_home_known = home != null and home.?.listed;
    if (is_home_known and now < home.?.avoided_until and leaveBackends(ticket, pool, client, home.?, now)) return;
    // A batch that asks about recent blocks or transactions keeps the node that routing by height has chosen. A node
    // that is merely new enough for this client may lack a block that another client has seen. Its null result could
    // then lie too deep in the response for the guard to read, and only the relay would notice it.
    if (ticket.options().has_batched_lookups and ticket.heightForBatch(pool, now) > @max(ticket.height, pool.level)) {
        return;
    }
    if (is_home_known and ticket.allowsNode(pool, home_id, now)) {
        if (ticket.isOpenElsewhere(home_id)) {
            ticket.route = .ask;
        } else if (ticket.options().is_write and !allHaveFloor(ticket, pool, now)) {
            // The write is steered explicitly to the client's usual node. Load balancing may have moved the client to a
            // lagging node since its last request, and not every write can be retried.
            const detour: Detour = .{ .ticket = ticket, .pool = pool, .now = now };
            if (detour.accepts(home.?)) ticket.steerTo(home.?);
        }
        return;
    }
    // A call for a newer block than the client has seen need not be diverted for monotonic reads: routing by height
    // (`block_routing.zig`) already sends it to a node with that block.
    if (ticket.options().reads_named_only and ticket.named > ticket.height and open_reads == 0) return;
    const all_have_it = !is_home_known and allHaveFloor(ticket, pool, now);
    if (all_have_it and open_reads == 0) return;
    // Two kinds of client wait for their usual node to catch up instead of being diverted. One has just sent a write,
    // which other nodes may not know yet. The other is served by a third party: requests are diverted only to trusted
    // nodes, and these few would end up with all the clients.
    const has_third_party = ticket.options().is_sticky and !pool.trust.includes(home_id);
    const needs_home = ticket.followsWrite(client, now) or has_third_party;
    // At intervals, a request is handed to the relay, which asks the nodes for their heads. A write is exempt, so that
    // it is not delayed if some node is already known to be new enough for it.
    const is_probe_due = !ticket.options().is_write and now -| pool.asked_at >= ask_interval_ms;
    const must_ask = all_have_it or needs_home or is_probe_due;
    if (if (must_ask) null else Detour.choose(.{ .ticket = ticket, .pool = pool, .now = now })) |node| {
        ticket.steerTo(node);
    } else {
        pool.asked_at = now;
        ticket.route = .ask;
    }
}

/// Divert the request from `home`, the client's usual node, which has several backends at different heights. Most
/// responses do not reveal a lagging backend, so an ordinary node that is new enough is safer. Return true if the
/// request was diverted.
fn leaveBackends(
    ticket: *Ticket,
    pool: *node_heights.Pool,
    client: *const floors.Client,
    home: *node_heights.Node,
    now: i64,
) bool {
    if (ticket.followsWrite(client, now)) return false;
    var needs_head = false;
    var last: ?*const node_heights.Node = null;
    for (ticket.openReads()) |*open| {
        const node = pool.byId(open.parse().node) orelse return false;
        if (node == home) needs_head = true else last = node;
    }
    if (needs_head and now < home.next_ask_at) return false;
    const steady: SteadyDetour = .{ .detour = .{ .ticket = ticket, .pool = pool, .now = now } };
    const stays = last != null and steady.accepts(last.?);
    const node = (if (stays) last else pool.table.choose(ticket.client, steady)) orelse return false;
    if (needs_head) {
        // Before the client can leave a provider, the gateway must ask for the provider's head, to learn what the
        // client may have seen there. If the other nodes are below that head, the client cannot leave and the call is
        // wasted. So the tries back off over time.
        const interval = @divFloor(home.avoidedFor(now), 2);
        home.next_ask_at = now +| std.math.clamp(interval, ask_interval_ms, max_leave_interval_ms);
    }
    ticket.steerTo(node);
    return true;
}

/// A filter for the nodes that already have the newest block that a request's client has seen, and do not have several
/// backends behind their address.
const SteadyDetour = struct {
    detour: Detour,

    pub fn accepts(self: SteadyDetour, node: *const node_heights.Node) bool {
        const detour = self.detour;
        if (node.has_backends or !detour.accepts(node)) return false;
        if (!detour.ticket.options().has_batched_lookups) return true;
        return node.mayHave(detour.now) >= detour.ticket.heightForBatch(detour.pool, detour.now);
    }
};

/// True if every node in normal load balancing has the client's floor. This runs for each request of a client without a
/// sticky session. So in a large pool, a positive result is cached until the daemon next sends the nodes' heights, or a
/// node is found to have lost blocks.
fn allHaveFloor(ticket: *const Ticket, pool: *node_heights.Pool, now: i64) bool {
    const floor = ticket.floor().block;
    const needs_floor_only = !ticket.options().requires_named;
    if (needs_floor_only and floor.height == 0) return true;
    const large = if (needs_floor_only and !pool.isForked(now)) pool.table.large() else null;
    if (large) |table| {
        const known = table.common_floor;
        const is_same = floor.height == known.block.height and (floor.hash == 0 or floor.hash == known.block.hash);
        const is_valid = known.at > @max(pool.fence, pool.lagged_at);
        if (is_valid and (is_same or floor.height < known.block.height)) return true;
    }
    for (pool.nodes()) |*node| {
        if (node.listed and node.preferred and !ticket.allowsNode(pool, node.id, now)) return false;
    }
    if (large) |table| table.common_floor = .{ .block = floor, .at = ticket.routed };
    return true;
}

/// Finds a node that already has a client's floor, for a request whose usual node may lack it.
const Detour = struct {
    ticket: *const Ticket,
    pool: *node_heights.Pool,
    now: i64,

    fn choose(self: Detour) ?*const node_heights.Node {
        const ticket = self.ticket;
        const open = ticket.openReads();
        const seed = if (ticket.options().is_sticky) ticket.client else ticket.routed;
        if (open.len == 0) return self.pool.table.choose(seed, self);
        // The client has had a response that named no block, such as a balance. Only the node that sent it is sure to
        // be new enough, so no other is chosen.
        const node = self.pool.byId(open[0].parse().node) orelse return null;
        return if (open.len == 1 and self.canServe(node)) node else null;
    }

    pub fn accepts(self: Detour, node: *const node_heights.Node) bool {
        return node.preferred and self.canServe(node);
    }

    fn canServe(self: Detour, node: *const node_heights.Node) bool {
        if (!node.listed or !node.isReachable(self.now) or !self.pool.trust.includes(node.id)) return false;
        return self.ticket.allowsNode(self.pool, node.id, self.now);
    }
};

// ---- The response

/// A summary of a request's discarded attempts at nodes.
const Attempts = struct {
    /// An earlier attempt has not found the requested item, such as a transaction receipt.
    has_miss: bool = false,
    /// An earlier attempt, on a node other than the one now responding, has not found the requested item, such as a
    /// transaction receipt.
    has_miss_elsewhere: bool = false,
    /// Some attempt has failed for a reason other than its node being behind, such as an error or pruned data.
    has_fault: bool = false,
    /// Some node has pruned the requested data.
    has_pruned: bool = false,
    /// How many responses were discarded as possibly older than what the client has seen.
    older_count: usize = 0,

    /// Summarise a request's discarded attempts. `text` has a word `SERVER=REASON` for each, such as `node1=behind`
    /// (contract/attempts.py). Words without `=` are ignored.
    fn parse(text: []const u8, responding_server: []const u8) Attempts {
        var attempts: Attempts = .{};
        var words = std.mem.tokenizeScalar(u8, text, ' ');
        while (words.next()) |word| {
            const server, const reason = std.mem.cutScalar(u8, word, '=') orelse continue;
            if (eql(u8, reason, "behind")) {
                attempts.has_miss = true;
                if (!eql(u8, server, responding_server)) attempts.has_miss_elsewhere = true;
            } else if (eql(u8, reason, "older")) {
                attempts.older_count += 1;
            } else {
                attempts.has_fault = true;
                if (eql(u8, reason, "pruned")) attempts.has_pruned = true;
            }
        }
        return attempts;
    }
};

/// A node's response, with the route by which its request got there.
const Response = struct {
    /// The node's server id, in decimal.
    node: []const u8,
    /// The node's server name in HAProxy.
    server: []const u8,
    /// Normal load balancing has chosen the node: the request was neither diverted nor retried.
    is_home: bool,
    attempts: Attempts,
    /// The body, possibly truncated or compressed; or the headers, if the method's height is in a header.
    body: []const u8,
};

/// Return true if the response is new enough for its client, and in that case record it as seen.
fn check(ticket: *const Ticket, response: Response, now: i64) bool {
    const options = ticket.options();
    const is_short = response.body.len <= max_null_bytes;
    // The body is decompressed only if the guard must find a block height, a null or an error in it. Nodes such as geth
    // compress even the shortest response, so doing it always would slow every request.
    const may_be_rejected = options.is_write and options.is_checked;
    const needs_text = ticket.fields.len > 0 or (is_short and options.dependsOnNull()) or may_be_rejected;
    const whole = if (needs_text) classify.decompressed(response.body, .start) else response.body;
    // The opening bracket of a batch with one call is skipped, so that it is read like a single call's response.
    const text = if (options.is_batch) whole else std.mem.trimStart(u8, whole, "[ \t\r\n");
    const has_envelope = (is_short or may_be_rejected) and std.mem.startsWith(u8, text, "{");
    const envelope: classify.Envelope = if (has_envelope) classify.readSingle(text) else .{};
    const is_null = envelope.is_null;
    const is_error = envelope.failure != null;
    var bare_hash: u64 = 0;
    var shown: ?floors.Shown = null;
    if (ticket.fields.len > 0) {
        shown = shown_block.read(text, ticket.fields, if (options.names_head) .head else .claim);
        bare_hash = shown_block.bareHash(text, ticket.fields);
    }
    const id = std.fmt.parseInt(u64, response.node, 10) catch return true;
    if (shown != null and isOldClaim(ticket.pool, shown.?)) {
        _ = node_heights.report(ticket.pool, response.node, response.server, shown.?, ticket.started, now);
    } else if (shown) |named| {
        const store = cache.lock();
        defer cache.unlock();
        const source: storage.Node = .{ .id = response.node, .server = response.server };
        const is_accepted = store.learn(ticket.pool, source, named, ticket.started, now);
        const names_head_hash = named.evidence == .head and named.block.hash != 0;
        if (is_accepted and names_head_hash and node_heights.isTrusted(ticket.pool, id)) {
            markAsNew(ticket.pool, response.body, now);
        }
    }
    const in_batch = if (options.is_batch) readBatch(ticket.pool, id, response, now) else null;
    defer node_heights.unlock();
    const pool = node_heights.lock(ticket.pool) orelse return true;
    const node = pool.findOrAdd(id, response.server) orelse return true;
    node.unreachable_until = 0;
    if (shown != null and !pool.isPlausible(shown.?.block.height, now)) shown = null;
    // The response has a block hash but no height, as with `getbestblockhash`. If that is not the node's known head,
    // the node may have a new block. It is marked, so that calls which find nothing on other nodes are retried on it.
    if (bare_hash != 0 and bare_hash != node.history.top().hash) {
        node.uncompared_at = pool.stamp(now);
        if (pool.trust.includes(id)) pool.tip.guess(id, node.mayHave(now) +| 1);
    }
    if (in_batch) |found| {
        const height = found.heightToRetry(&pool.branches);
        pool.learn(node, .{ .block = .{ .height = height }, .evidence = .claim }, ticket.started, now);
        pool.recordIfUncompared(node, found.hashed[0], now);
    }
    const client = node_heights.client(pool, ticket.client, now);
    // The responding node becomes the client's usual node if load balancing chose it.
    if (response.is_home and options.is_sticky) client.homeIn(options.in_partial_lane).* = id;
    const read: floors.Read = .{ .node = id, .started = ticket.started, .ended = pool.stamp(now) };
    const head = if (shown != null and options.names_head) shown.?.block else null;
    const is_same_everywhere = options.checks_null_only and !is_null;
    const is_unconfirmed = options.accepts_pending and !is_null and shown == null;
    // A response that says the client's transaction is still pending is normally accepted even from a lagging node,
    // since other nodes may not know the transaction. That does not apply after a failover: the failed node may have
    // had the transaction in a block that the client has already seen.
    const may_be_mined = is_unconfirmed and response.attempts.has_fault and !response.attempts.has_miss_elsewhere;
    const is_pending = is_unconfirmed and !may_be_mined;
    // Normally only a non-null result counts as having found the requested item. For data that may be pruned, an error
    // counts too: the node with the longest history has the last word, so its error is not discarded merely because
    // that node lags.
    const is_found = !is_null and (!is_error or options.may_be_pruned);
    const is_found_elsewhere = options.is_lookup and response.attempts.has_miss and is_found and !may_be_mined;
    const cannot_be_orphan = is_found_elsewhere and (shown == null or shown.?.block.hash == 0);
    const has_found_hash = options.is_lookup and shown != null and shown.?.block.hash == 0;
    const is_history = options.may_be_pruned and ((response.attempts.has_pruned and !is_error) or has_found_hash);
    const is_waived = ticket.route == .old or (options.leaves_third_party and pool.trust.includes(id));
    const is_checked = options.is_checked and !is_waived and (is_error or !options.is_write);
    if (is_checked and !is_same_everywhere and !is_pending and !cannot_be_orphan and !is_history) {
        const floor = ticket.floorFor(id, pool, now) orelse return false;
        if (node.has_backends) {
            if (shown != null and ticket.provesBlock(shown.?.block, node)) {
                pool.learn(node, .{ .block = shown.?.block, .evidence = .present }, ticket.started, now);
            }
            const seen = ticket.floorAtBackends(floor, pool, node);
            const may_show_lack = is_error or in_batch != null;
            const lacks_named = is_null or (may_show_lack and mayLackNamed(ticket, in_batch, response));
            const after_null = if (lacks_named) ticket.heightAfterNull(seen, pool, node) else null;
            const limit = if (head) |block| block.height else after_null;
            if (limit != null and seen.isAboveBackend(pool, id, limit.?)) {
                if (seen.block.height > floor.block.height) client.floor.advance(pool, seen);
                pool.learnLag(node, limit.?, now);
                return false;
            }
        }
        const routed: floors.Read = .{ .node = id, .started = ticket.routed };
        const is_found_beyond = is_found_elsewhere and floor.allowsFound(pool, read, shown.?.block, now);
        // A node that has passed the client's newest block on another branch is normally rejected, so that the client
        // sees a reorg only when its usual node does. It is accepted if an earlier attempt found nothing, since the
        // requested item may exist only on the new branch.
        const is_on_newer_branch = response.attempts.has_miss and floor.isPassedBy(pool, routed);
        if (!is_found_beyond and !is_on_newer_branch and !ticket.allows(floor, pool, routed, head, now)) return false;
    }
    if (options.is_write) {
        // The node that took the write becomes the client's usual node, because HAProxy sends the client's next
        // requests there (config/backend/writers.py).
        if (options.is_sticky) client.homeIn(options.in_partial_lane).* = id;
        const held_ms: i64 = if (options.is_readable_write) write_hold_ms else gossip_ms;
        client.writing_until = now +| held_ms;
        // If the write has no effect until it is in a block, and the response names no block, the client has learned
        // nothing about the chain. So no block is recorded as seen.
        if (!options.is_readable_write and shown == null) return true;
    }
    if (is_null) return true;
    if (ticket.named > client.floor.block.height and node.height(now) >= ticket.named) {
        client.floor.advance(pool, .{ .block = .{ .height = ticket.named }, .node = id, .at = read.ended });
    }
    client.record(pool, read, shown, options.is_sticky and !pool.identifies(head, now), now);
    return true;
}

/// True if the response suggests that the node lacks the requested block. The signs are a "not found" error, or a
/// batch's response that has a null result and does not mention that block.
///
/// Both can have other causes, such as a transaction index that is out of range. So they are ignored once two of the
/// request's responses have been discarded as too old, to avoid using up its retries.
fn mayLackNamed(ticket: *const Ticket, in_batch: ?shown_block.BatchBlocks, response: Response) bool {
    if (response.attempts.older_count >= max_unsure_repeats) return false;
    if (in_batch) |found| return found.has_null and found.height < ticket.named;
    const policy = pools.policyOf(ticket.pool) orelse return false;
    return classify.read(policy.errors, ok_status, response.body).class == .missing;
}

/// Mark the hashes of the head block in `body`, and of its transactions, as new. This keeps calls for them from being
/// routed to the nodes with full history, as calls for unknown hashes may be. Those nodes may not have this block yet.
fn markAsNew(pool: []const u8, body: []const u8, now: i64) void {
    const block_hash = shown_block.valueAt(classify.decompressed(body, .start), "hash") orelse return;
    const prefix = hashPrefix(block_hash) orelse return;
    if (recent_hashes.find(pool, block_hash["\"".len..]).is_new) return;
    recent_hashes.add(pool, prefix, now);
    const list = shown_block.valueAt(classify.decompressed(body, .all), "transactions") orelse return;
    var items = std.mem.tokenizeAny(u8, std.mem.sliceTo(list, ']'), "[, \t\r\n");
    while (items.next()) |item| recent_hashes.add(pool, hashPrefix(item) orelse return, now);
}

/// The first 12 digits of the quoted `0x` hash with which `value` starts; null if it starts with anything else.
fn hashPrefix(value: []const u8) ?[]const u8 {
    const digits = std.mem.cutPrefix(u8, value, "\"0x") orelse return null;
    return if (digits.len < history.hash_digits) null else digits[0..history.hash_digits];
}

/// Scan a batch's response for blocks, since any of its calls may have returned a new one. The body is decompressed and
/// scanned without the shared memory's lock, which all threads need.
fn readBatch(pool_name: []const u8, id: u64, response: Response, now: i64) ?shown_block.BatchBlocks {
    const known_height = locked: {
        defer node_heights.unlock();
        const pool = node_heights.lock(pool_name) orelse return null;
        const node = pool.findOrAdd(id, response.server) orelse return null;
        break :locked node.mayHave(now);
    };
    return shown_block.readBatch(classify.decompressed(response.body, .all), known_height +| max_batch_lead);
}

/// True if a response only mentions a block far below the head, as an old transaction's receipt does. Such a block
/// cannot outdate the head cache, so recording it does not need the cache's lock.
fn isOldClaim(pool: []const u8, shown: floors.Shown) bool {
    return shown.evidence == .claim and shown.block.height < pools.headOf(pool) - reorg_blocks;
}

/// Call `work` with `arguments`, the current time and a writer, and return what it writes. If it fails or panics, the
/// result is empty, and HAProxy keeps running.
fn protect(comptime work: anytype, arguments: anytype) []const u8 {
    const Task = struct {
        arguments: @TypeOf(arguments),
        out: Writer,

        fn run(context: *anyopaque) callconv(.c) void {
            const self: *@This() = @ptrCast(@alignCast(context));
            @call(.auto, work, self.arguments ++ .{ clock.monotonic(), &self.out }) catch {
                self.out.end = 0;
            };
        }
    };
    var task: Task = .{ .arguments = arguments, .out = .fixed(&output) };
    return if (guard.protected(Task.run, &task)) task.out.buffered() else "";
}

/// Write `older` if the response may be older than what its client has seen, and otherwise record it as seen. `input`
/// is SERVER_ID|NEXT_SERVER|TRIED|TICKET:
///
/// - NEXT_SERVER: the server to which the request was steered; empty if load balancing has chosen the node.
/// - TRIED: the request's discarded attempts.
/// - TICKET: the request's state for monotonic reads, as `route` has written it.
fn checkInput(input: []const u8, server: []const u8, body: []const u8, now: i64, out: *Writer) !void {
    const Input = struct { node: []const u8, next_server: []const u8, tried: []const u8, ticket: []const u8 };
    const fields = lines.parseFields(Input, input) orelse return;
    const ticket = lines.parseFields(Ticket, fields.ticket) orelse return;
    const response: Response = .{
        .node = fields.node,
        .server = server,
        .is_home = fields.next_server.len == 0 and fields.tried.len == 0,
        .attempts = .parse(fields.tried, server),
        .body = body,
    };
    if (!check(&ticket, response, now)) try out.writeAll("older");
}

// ---- Native converters

pub fn register() !void {
    try haproxy.addConverter("nodegate_floor_route", routeConverter, 0);
    try haproxy.addConverter("nodegate_floor_check", checkConverter, 0);
    try haproxy.addConverter("nodegate_floor_for_relay", floorForRelayConverter, 0);
}

/// Make `found` a converter's result. An empty string yields no sample.
fn setFound(sample: *haproxy.Sample, found: []const u8) c_int {
    haproxy.setString(sample, found);
    return @intFromBool(found.len > 0);
}

fn floorForRelayConverter(_: ?*const anyopaque, sample: *haproxy.Sample, _: ?*anyopaque) callconv(.c) c_int {
    return setFound(sample, protect(writeFloorForRelay, .{sample.bytes()}));
}

fn routeConverter(_: ?*const anyopaque, sample: *haproxy.Sample, _: ?*anyopaque) callconv(.c) c_int {
    return setFound(sample, protect(route, .{sample.bytes()}));
}

fn checkConverter(_: ?*const anyopaque, sample: *haproxy.Sample, _: ?*anyopaque) callconv(.c) c_int {
    const length = sample.bytes().len;
    if (length > input_copy.len) return 0;
    @memcpy(input_copy[0..length], sample.bytes());
    // The input includes where the policy expects the response's block height. `@NAME` stands for a header, so the
    // response's headers are fetched instead of its body.
    const names_header = std.mem.findScalar(u8, input_copy[0..length], '@') != null;
    const source: haproxy.FetchName = if (names_header) .@"res.hdrs" else .@"res.body";
    const body = if (haproxy.fetch(source, sample)) sample.bytes() else "";
    const server = if (haproxy.fetch(.srv_name, sample)) sample.bytes() else "";
    return setFound(sample, protect(checkInput, .{ @as([]const u8, input_copy[0..length]), server, body }));
}

// ---- Lua

fn pushFound(lua: *Lua, found: []const u8) c_int {
    return if (found.len > 0) api.pushString(lua, found) else 0;
}

/// floor_check(INPUT, SERVER, BODY): return "older" if a response may be older than what its client has seen. Otherwise
/// record the response as seen. `checkInput` describes INPUT.
fn luaCheck(lua: *Lua) callconv(.c) c_int {
    return pushFound(lua, protect(checkInput, .{ api.toString(lua, 1), api.toString(lua, 2), api.toString(lua, 3) }));
}

/// The criteria for listing nodes for a request under monotonic reads: whether a node can take requests, and whether it
/// has the client's floor.
const ByFloor = struct {
    ticket: *const Ticket,
    pool: *node_heights.Pool,
    /// A node must also be as new as the client's responses that named no block, such as balances. Each of those counts
    /// as being from the next head that the responding node has reported.
    closes_reads: bool,
    now: i64,

    pub fn isUsable(self: ByFloor, node: *const node_heights.Node) bool {
        return node.listed and node.isReachable(self.now);
    }

    pub fn suffices(self: ByFloor, node: *const node_heights.Node) bool {
        const ticket = self.ticket;
        const next_read: floors.Read = .{ .node = node.id, .started = ticket.routed };
        const closed = if (self.closes_reads) ticket.floorFor(node.id, self.pool, self.now) else null;
        return ticket.allows(closed orelse ticket.floor(), self.pool, next_read, null, self.now);
    }
};

/// Write, for the relay, which nodes have the client's floor. The lines are:
///
/// - The request's `Ticket`, which `text` holds, updated for an attempt that starts now.
/// - `HEIGHT HELD WRITING`:
///   - HEIGHT is that of the client's block.
///   - HELD falls with the time since the client saw that block. It is 2 while even a healthy node may lack the block,
///     1 while older results are still refused, and 0 after that.
///   - WRITING is 1 after a recent write by the client.
/// - `ID PREFERRED HAS_FLOOR OPEN HOME USABLE NEWEST SERVER` for each selected node, with these flags:
///   - PREFERRED: the node is in normal load balancing.
///   - HAS_FLOOR: it has the client's block.
///   - OPEN: it has sent the client a response whose block is still unknown.
///   - HOME: it is the client's usual node.
///   - USABLE: it can take requests.
///   - NEWEST: it has gone through the last reorg.
///
/// If `release` is set, the guard first relaxes which block the client requires (`Floor.release`), because no node has
/// it. In a pool of more than 48 nodes, `query` selects the nodes to list, and nothing is written without it.
fn writeState(text: []const u8, release: bool, query: ?shortlist.Query, now: i64, out: *Writer) !void {
    var ticket = lines.parseFields(Ticket, text) orelse return;
    defer node_heights.unlock();
    const pool = node_heights.lock(ticket.pool) orelse return;
    if (query == null and shortlist.needsQuery(pool)) return;
    const client = node_heights.client(pool, ticket.client, now);
    if (release) client.floor.release(pool, now);
    // While a request waits for a node, its client may see newer blocks, which the node then normally needs too. In a
    // pool with third parties, blocks from subscriptions are not added. They come from other owners' nodes, and the
    // client's own node might always be one block behind them.
    const has_risen = client.floor.node == 0 and ticket.height > 0 and client.floor.block.height > ticket.height;
    const keeps_floor = pool.trust.has_third_parties and has_risen and !release and !pool.isForked(now);
    if (!keeps_floor) ticket.copyFrom(client);
    ticket.route = .any;
    ticket.routed = pool.stamp(now);
    try lines.writeFields(out, &ticket);
    const held_ms: i64 = if (client.floor.isConfirmed(pool, now)) hold_ms else unconfirmed_hold_ms;
    const is_held = ticket.at > history.stampAt(now -| held_ms);
    const is_fresh = ticket.at > history.stampAt(now -| fresh_ms);
    const hold: u2 = if (is_fresh) 2 else @intFromBool(is_held);
    const is_writing = ticket.followsWrite(client, now);
    try out.print("\n{d} {d} {d}\n", .{ ticket.height, hold, @intFromBool(is_writing) });
    const is_sticky = ticket.options().is_sticky;
    const home_id = client.homeIn(ticket.options().in_partial_lane).*;
    var required: [floors.max_open_reads + 1]u64 = @splat(home_id);
    for (client.open, required[1..]) |read, *id| id.* = read.node;
    const filter: ByFloor = .{ .ticket = &ticket, .pool = pool, .closes_reads = keeps_floor, .now = now };
    for (shortlist.select(pool, query, &required, filter)) |node| {
        const is_open = for (client.open) |read| {
            if (read.node == node.id) break ticket.options().follows_open_reads;
        } else false;
        const has_floor = filter.suffices(node);
        try out.print("{d} ", .{node.id});
        const is_home = is_sticky and node.id == home_id;
        const is_usable = filter.isUsable(node);
        const is_newest = pool.isOnNewestBranch(node, ticket.routed);
        for ([_]bool{ node.preferred, has_floor, is_open, is_home, is_usable, is_newest }) |flag| {
            try out.writeAll(if (flag) "1 " else "0 ");
        }
        try out.print("{s}\n", .{node.name()});
    }
}

/// floor_state(TICKET, RELEASE, QUERY...): list which nodes have a client's floor. TICKET is the request's state for
/// monotonic reads, from txn.floor. `writeState` describes the other arguments and the result's format.
fn luaState(lua: *Lua) callconv(.c) c_int {
    const query = shortlist.Query.read(lua, 3);
    return pushFound(lua, protect(writeState, .{ api.toString(lua, 1), api.toBoolean(lua, 2), query }));
}

fn writeIfUnconfirmed(text: []const u8, now: i64, out: *Writer) !void {
    const ticket = lines.parseFields(Ticket, text) orelse return;
    defer node_heights.unlock();
    const pool = node_heights.lock(ticket.pool) orelse return;
    const client = node_heights.client(pool, ticket.client, now);
    if (!client.floor.isConfirmed(pool, now)) try out.writeAll("1");
}

/// floor_is_unconfirmed(TICKET): return "1" if the newest block that the request's client has seen may not exist, and
/// nil otherwise. See `Floor.isConfirmed`.
fn luaIsUnconfirmed(lua: *Lua) callconv(.c) c_int {
    return pushFound(lua, protect(writeIfUnconfirmed, .{api.toString(lua, 1)}));
}

/// Write the greatest height that the client is known to have seen. `input` is POOL|DECISION.
fn writeFloorForRelay(input: []const u8, now: i64, out: *Writer) !void {
    const Input = struct { pool: []const u8, decision: []const u8 };
    const request = lines.parseFields(Input, input) orelse return;
    const session = sessions.of(request.decision);
    defer node_heights.unlock();
    const pool = node_heights.lock(request.pool) orelse return;
    const client = node_heights.client(pool, floors.keyOf(request.pool, session), now);
    const newest = decisions.newestOf(request.decision);
    if (newest > 0 and decisions.isFinalized(request.decision)) {
        // A requested finalized block is recorded as seen in advance, because the guard does not inspect hits of the
        // persistent cache. This matters with instant finality, where some nodes may still lack a finalized block.
        const cacheable = std.math.cast(u64, pools.cacheableOf(request.pool)) orelse 0;
        const named = if (newest == decisions.any_block) cacheable else newest % blocks.required;
        client.floor.advance(pool, .{ .block = .{ .height = @min(named, cacheable) }, .at = pool.stamp(now) });
    }
    var height = client.floor.block.height;
    for (client.open) |read| {
        const node = pool.byId(read.node) orelse continue;
        height = @max(height, node.history.highest(read.ended).height);
    }
    try out.print("{d}", .{height});
}

/// floor_for_relay(INPUT): return the greatest height that the client is known to have seen, for a request that the
/// relay is about to get. INPUT is POOL|DECISION.
fn luaFloorForRelay(lua: *Lua) callconv(.c) c_int {
    return pushFound(lua, protect(writeFloorForRelay, .{api.toString(lua, 1)}));
}

fn writeStamp(name: []const u8, now: i64, out: *Writer) !void {
    defer node_heights.unlock();
    const pool = node_heights.lock(name) orelse return;
    try out.writeAll(&lines.formatHex(pool.stamp(now)));
}

/// stamp(POOL): return the pool's current timestamp. The relay gets one before it asks a node for a block, and passes
/// it back with the response, so that the guard knows that the call started after this time.
fn luaStamp(lua: *Lua) callconv(.c) c_int {
    return pushFound(lua, protect(writeStamp, .{api.toString(lua, 1)}));
}

/// Record the block that a node's response `body` names, and write its height. `input` is
/// POOL|SERVER_ID|SERVER|STARTED|EVIDENCE|FIELD. STARTED is the request's timestamp, EVIDENCE says whether the block is
/// the node's `head` or just `present` on it, and FIELD is the JSON field with the height.
fn learn(input: []const u8, body: []const u8, now: i64, out: *Writer) !void {
    const Input = struct {
        pool: []const u8,
        node: []const u8,
        server: []const u8,
        started: u64,
        evidence: []const u8,
        field: []const u8,
    };
    const request = lines.parseFields(Input, input) orelse return;
    var shown = shown_block.read(body, request.field, .head) orelse return;
    shown.evidence = std.meta.stringToEnum(history.Evidence, request.evidence) orelse return;
    const store = cache.lock();
    defer cache.unlock();
    _ = store.learn(request.pool, .{ .id = request.node, .server = request.server }, shown, request.started, now);
    try out.print("{d}", .{shown.block.height});
}

/// learn_block(INPUT, BODY): record the block in the response to one of the gateway's own calls, and return its height.
/// `learn` describes INPUT.
fn luaLearnBlock(lua: *Lua) callconv(.c) c_int {
    return pushFound(lua, protect(learn, .{ api.toString(lua, 1), api.toString(lua, 2) }));
}

/// head_requests(POOL): return how the pool's policy asks a node for its head: the response's field with the height,
/// and the methods or paths, separated by spaces. Nil if the policy has no table `monotonic`.
fn luaHeadRequests(lua: *Lua) callconv(.c) c_int {
    const policy = pools.policyOf(api.toString(lua, 1)) orelse return 0;
    const table = policy.monotonic orelse return 0;
    var out: Writer = .fixed(&output);
    for (table.ask) |request| out.print("{s} ", .{request}) catch return 0;
    return api.pushString(lua, table.height) + api.pushString(lua, out.buffered());
}

/// block_call(POOL): return how the pool's policy asks a node for a block: the response's field with the height, and
/// the call's template. Nil if the policy has no such call.
fn luaBlockCall(lua: *Lua) callconv(.c) c_int {
    const policy = pools.policyOf(api.toString(lua, 1)) orelse return 0;
    const call = policy.block_call orelse return 0;
    return api.pushString(lua, call.height) + api.pushString(lua, call.template);
}

/// logs_method(POOL): the policy's method for EVM logs; nil if it has none.
fn luaLogsMethod(lua: *Lua) callconv(.c) c_int {
    const policy = pools.policyOf(api.toString(lua, 1)) orelse return 0;
    return pushFound(lua, policy.logs_method orelse "");
}

fn setUnreachable(name: []const u8, server: []const u8, now: i64, _: *Writer) error{}!void {
    defer node_heights.unlock();
    const pool = node_heights.lock(name) orelse return;
    const node = pool.find(server) orelse return;
    node.unreachable_until = now +| node_heights.unreachable_ms;
    node.no_head_until = node.unreachable_until;
}

/// report_unreachable(POOL, SERVER): mark a node as unreachable for a while, after one of the gateway's own calls has
/// failed.
fn luaReportUnreachable(lua: *Lua) callconv(.c) c_int {
    return pushFound(lua, protect(setUnreachable, .{ api.toString(lua, 1), api.toString(lua, 2) }));
}

/// True if the pool's call for a node's head returns the block's hash. If it does not, the guard must ignore the hashes
/// from the daemon's probes too. Once it knows one hash from a node, it accepts only heads with hashes, so requests
/// that need the node's head would wait for the next probe.
fn tracksHashes(pool: []const u8) bool {
    const policy = pools.policyOf(pool) orelse return true;
    const table = policy.monotonic orelse return true;
    return !std.mem.endsWith(u8, table.height, ";");
}

fn setHeads(name: []const u8, text: []const u8, now: i64, out: *Writer) !void {
    try node_heights.updateHeads(name, text, tracksHashes(name), now -| clock.sinceEpoch(), now);
    try out.writeAll("ok");
}

/// set_heads(POOL, REPORT): apply the heads that the daemon's probes have found; nil if the report is invalid.
fn luaSetHeads(lua: *Lua) callconv(.c) c_int {
    return pushFound(lua, protect(setHeads, .{ api.toString(lua, 1), api.toString(lua, 2) }));
}

pub const functions = .{
    .{ "floor_check", luaCheck },
    .{ "floor_state", luaState },
    .{ "floor_is_unconfirmed", luaIsUnconfirmed },
    .{ "floor_for_relay", luaFloorForRelay },
    .{ "stamp", luaStamp },
    .{ "learn_block", luaLearnBlock },
    .{ "head_requests", luaHeadRequests },
    .{ "block_call", luaBlockCall },
    .{ "logs_method", luaLogsMethod },
    .{ "report_unreachable", luaReportUnreachable },
    .{ "set_heads", luaSetHeads },
};
