//! Request validation: checks the request line and headers (`target.zig`), then the body, and writes a decision in the
//! format of `decision.zig`.

const std = @import("std");
const access = @import("access.zig");
const accounts = @import("../accounts.zig");
const arguments = @import("arguments.zig");
const Batches = @import("../failover/batch_sizes.zig").Batches;
const batches = @import("batches.zig");
const blocks = @import("blocks.zig");
const compare = @import("compare.zig");
const contract = @import("../contract.zig");
const credentials = @import("../keys/credentials.zig");
const finalized = @import("../chain/finalized.zig");
const Recent = @import("../chain/recent_hashes.zig").Recent;
const json = @import("json.zig");
const policies = @import("policy.zig");
const Client = @import("client.zig").Client;
const AdmitGuess = @import("client.zig").AdmitGuess;
const Address = @import("client.zig").Address;
const Headers = @import("headers.zig").Headers;
const Leaks = @import("../keys/leaks.zig").Leaks;
const target = @import("target.zig");
const trace = @import("trace.zig");
const Output = @import("../decision.zig").Output;
const Flag = @import("../decision.zig").Flag;
const TrustNeed = @import("../decision.zig").TrustNeed;
const Tally = @import("../keys/usage.zig").Tally;
const Outcome = contract.Outcome;
const Route = contract.Route;
const Value = json.Value;
const Error = json.Error;
const Policy = policies.Policy;
const Method = policies.Method;
const Path = policies.Path;
const eql = json.eql;
const verify = @import("../assertions.zig").verify;

pub const Heights = blocks.Heights;

const default_lane = "read";
/// The lanes whose backend HAProxy's ordinary routing rule cannot select. The guard flags their requests, so that
/// HAProxy runs its additional rules.
const special_lanes = [_][]const u8{ "subscriptions", "issuer" };
const max_id_bytes = 1024;
/// The most calls in a batch that skips the relay because the head cache can store all of them. Wallets poll in such
/// batches, and mostly get cache hits. A longer batch with possibly large results goes through the relay, which buffers
/// the response so that it can retry.
const max_polling_calls = 8;
/// Size of the proof-of-work nonce at the end of a block that is submitted in binary form.
const nonce_bytes = 8;
threadlocal var over_limit_text: [128]u8 = undefined;

/// An HTTP request to validate, with callbacks into the guard's shared state.
pub const Request = struct {
    verb: []const u8 = "",
    target: []const u8 = "",
    /// The header lines, in the format that `Headers` parses.
    headers: []const u8 = "",
    body: []const u8,
    /// The body's size in bytes as far as HAProxy knows it, since `body` may hold only the beginning. Null if `body` is
    /// certain to be complete.
    size: ?u64 = null,
    /// The connection's source address. Without it, the network rules are skipped.
    peer: ?Address = null,
    /// True to check the API key even without a client address. Otherwise a request without an address skips all client
    /// checks.
    check_key: bool = false,
    pool: []const u8 = "",
    /// Callback that takes a pool and the hash of a block or transaction, and returns whether it is recent, and its
    /// block's height if known.
    find_recent: ?*const fn ([]const u8, []const u8) Recent = null,
    /// Callback that is notified of each allowed write, with the pool's name and the client's address.
    on_write: ?*const fn ([]const u8, []const u8) void = null,
    /// Callback that takes a state read's method and arguments, and returns true if the same call was seen recently.
    /// Only repeated state reads are cached.
    is_repeated: ?*const fn ([]const u8, []const u8) bool = null,
    /// Callback that returns true if the response to a batch with the given number of calls is expected to fit into
    /// HAProxy's buffer.
    are_small: ?*const fn (Batches, u64) bool = null,
    admit_guess: ?AdmitGuess = null,
};

pub const Call = struct {
    method: *const Method,
    cost: i64,
    uncached: bool = false,
    blocks: blocks.Blocks = .{},
    /// The special handling that the call needs in the relay, such as a broadcast or a quorum read; `node` if it needs
    /// none. If the persistent cache may have the result, the call is normally routed to that cache instead.
    route: Route = .node,
    /// True if the persistent cache may have the call's result.
    finalized: bool = false,
    /// True if a node may silently omit requested parts of the call's result, so that the relay must check the whole
    /// response.
    may_have_gaps: bool = false,
    /// Number of nodes that must agree on the call's response.
    quorum: i64 = 1,
    /// True if the REST body may contain a word for which the policy prefers trusted nodes, such as
    /// `executeTransactionBlock`.
    has_preferring_word: bool = false,

    fn trust(self: Call) TrustNeed {
        if (self.method.trusted_only) return .only;
        return if (self.method.prefer_trusted or self.has_preferring_word) .preferred else .none;
    }

    /// True if the call may be sent to a node in a batch with other calls.
    pub fn isBatchable(self: Call) bool {
        const needs_own_checks = self.blocks.may_be_missing or self.may_have_gaps;
        return self.method.batch and self.route == .node and !needs_own_checks;
    }

    /// True if the call reads a nonce at `pending`, which the relay may have to compare with another node's; see
    /// relay/routing/nonces.py.
    pub fn isPendingNonce(self: Call) bool {
        return self.method.nonce and self.blocks.newest == blocks.pending;
    }

    /// Return a label for the set of nodes that can serve the call, such as the archive nodes; empty if all can.
    ///
    /// A batch is split so that only calls with the same label stay together: there may be no node that can serve all
    /// its calls, and one call must not fail because another's nodes are down. Reads of pending nonces get their own
    /// label, because the relay compares them between nodes.
    pub fn nodes(self: Call) []const u8 {
        if (self.isPendingNonce()) return self.method.name;
        return self.blocks.lane orelse self.method.feature orelse "";
    }
};

/// The combined requirements of a request's calls.
pub const Totals = struct {
    /// The call whose method determines the whole request's lane and its name in the access log: normally the most
    /// expensive call of the highest-ranking method class.
    lead: ?Call = null,
    /// The last call that reads pending state.
    pending: ?Call = null,
    cost: i64 = 0,
    idempotent: bool = true,
    ms: i64 = 0,
    all_cached: bool = true,
    any_cached: bool = false,
    blocks: blocks.Blocks = .{},
    finalized: bool = false,
    /// The request's first method whose results may be large.
    large: ?*const Method = null,
    /// True if the request has a second method whose results may be large.
    has_other_large: bool = false,
    count: i64 = 0,
    trust: TrustNeed = .none,

    /// True if the request should go through the relay, so that the whole response is checked before the client gets
    /// it. That applies if a node may omit parts of the result, or if the response often exceeds HAProxy's buffer.
    fn isHeld(self: *const Totals) bool {
        if (self.count == 1 and self.lead.?.may_have_gaps) return true;
        if (self.large == null or !self.idempotent) return false;
        if (self.all_cached) return self.count > max_polling_calls;
        const method = self.lead.?.method;
        if (self.count > 1 or method.range != null) return true;
        // A single read of a recent block or its receipts goes through the relay, which retries it if a lagging node
        // lacks the block. Lag does not affect older blocks, so HAProxy handles those alone.
        return method.height != null and method.null_is_missing == .@"known-block" and self.blocks.newest > 0;
    }

    /// Return how the relay handles the whole request, such as by a broadcast or from the persistent cache; `node` if
    /// the relay is not needed.
    fn route(self: *const Totals) Route {
        const own = self.lead.?.route;
        if (self.finalized and self.idempotent and own != .validator) return .finalized;
        return if (self.count > contract.max_part_calls) .large_batch else own;
    }

    fn cachedFor(self: *const Totals) contract.CachedFor {
        if (!self.any_cached) return .nothing;
        if (!self.all_cached) return .some;
        return if (self.count == 1) self.lead.?.method.cached_for else .calls;
    }
};

pub const Validator = struct {
    policy: *const Policy,
    scratch: *json.Scratch,
    heights: Heights = .{},
    out: Output,
    reason: json.Reason = .{},
    method_name: ?[]const u8 = null,
    /// A REST request's decoded path, without its leading slash.
    path: []const u8 = "",
    values: []const Value = &.{},
    /// The JSON source that was parsed last, into which the parsed values' strings point.
    text: []const u8 = "",
    /// The JSON-RPC id to echo in an error response, as the client has sent it; empty if there is no usable one. A
    /// batch has no single id, and is marked by the placeholder `[`.
    id: []const u8 = "",
    /// The offset in `out` at which the current call's validation result starts. When a batch is validated call by
    /// call, earlier calls' results precede it.
    start: usize = 0,
    client: Client = .{},
    tally: Tally = .{},
    peer: ?Address = null,
    /// True if HAProxy has received a body without Content-Length, so that its later rules must check for trailers.
    may_have_trailers: bool = false,
    is_in_haproxy: bool = false,
    headers: Headers = .{},
    groups: batches.Groups = .{},
    pool: []const u8 = "",
    find_recent: ?*const fn ([]const u8, []const u8) Recent = null,
    on_write: ?*const fn ([]const u8, []const u8) void = null,
    is_repeated: ?*const fn ([]const u8, []const u8) bool = null,
    are_small: ?*const fn (Batches, u64) bool = null,

    pub fn refuse(self: *Validator, rule: []const u8, detail: []const u8) Error {
        return self.reason.refuse(rule, if (detail.len == 0) .none else .{ .text = detail });
    }

    pub fn refuseWithLimit(self: *Validator, rule: []const u8, limit: i64) Error {
        return self.reason.refuse(rule, .{ .number = @intCast(limit) });
    }

    /// Validate a request against the policy, and write to `out` whether it is refused or how it is routed.
    pub fn validateRequest(self: *Validator, request: Request) void {
        self.checkRequest(request) catch self.writeRefusal();
    }

    pub fn validateBody(self: *Validator, text: []const u8) void {
        self.checkBody(text) catch self.writeRefusal();
    }

    /// Identify the client, and check its address and API key. Return the request's target without the key.
    pub fn identify(self: *Validator, request: Request) Error![]const u8 {
        self.peer = request.peer;
        self.client.admit_guess = request.admit_guess;
        if (request.peer == null and !request.check_key) return request.target;
        try self.client.identify(self.policy, request.peer, &self.headers, &self.reason);
        const url = credentials.splitTarget(self.policy, request.target);
        const is_preflight = eql(request.verb, "OPTIONS");
        try self.client.authenticate(self.policy, self.pool, url.secret, &self.headers, is_preflight, &self.reason);
        var leaks: Leaks = .init(self.policy, &self.headers, self.client.secret);
        if (leaks.next() != null) self.headers.needs_stripping = true;
        return url.target;
    }

    fn checkRequest(self: *Validator, request: Request) Error!void {
        const policy = self.policy;
        self.headers.parse(request.headers);
        if (policy.basic_auth and self.headers.has("authorization")) self.headers.needs_stripping = true;
        var for_node = request;
        for_node.target = try self.identify(request);
        const posted = switch (try target.validate(self, for_node)) {
            .decided => return,
            .body => null,
            .method => |method| method,
        };
        const size = @max(request.size orelse 0, request.body.len);
        if (size > policy.body_bytes) return self.refuseWithLimit("body-size", policy.body_bytes);
        const unsized = !self.headers.has("content-length") and (size > 0 or self.headers.has("transfer-encoding"));
        self.is_in_haproxy = request.size != null;
        self.may_have_trailers = unsized and request.size != null;
        const is_inspected = if (posted) |method| policy.denied.len > 0 or method.without_pow != null else true;
        // A body without Content-Length must be measured to enforce the size limit, by the relay if it exceeds
        // HAProxy's buffer. Uninspected gRPC bodies are exempt: they never have a length, and are streamed.
        const needs_counting = unsized and (is_inspected or !target.isGrpc(&self.headers));
        if (needs_counting and size > policy.unsized_bytes) return self.refuse("length-required", "");
        // A body that must be inspected or measured goes to the relay if HAProxy may have only part of it. A chunked
        // body is known to be complete only if HAProxy's buffer is not full.
        if ((is_inspected or needs_counting) and request.size != null) {
            const buffered = request.headers.len + request.target.len + request.body.len;
            if (size > request.body.len or (buffered > policy.room and unsized)) return self.writeOutcome(.large);
        }
        const method = posted orelse return self.checkBody(request.body);
        verify(policy.form == .rest);
        if (compare.matchesAnyGlob(policy.denied, request.body, false)) return self.refuse("body-pattern", "");
        const effective = try self.blockSubmissionMethod(method, request);
        return self.allowSingle(.{
            .method = effective,
            .cost = effective.cost,
            .blocks = try blocks.blocksOfPath(self, effective),
            .route = restRouteOf(effective),
            .has_preferring_word = mayHaveAny(effective.preferring_words, request.body, size),
            .finalized = finalized.isPath(self, effective, request.verb, for_node.target),
        });
    }

    /// True if the body contains one of `words`, or may contain one in a part that has not arrived yet. `size` is the
    /// body's full size.
    fn mayHaveAny(words: []const []const u8, body: []const u8, size: u64) bool {
        for (words) |word| if (size > body.len or std.mem.indexOf(u8, body, word) != null) return true;
        return false;
    }

    fn restRouteOf(method: *const Method) Route {
        if (method.registrations) return .validator;
        return if (method.nodes > 1) .rest_broadcast else .node;
    }

    pub fn writeRefusal(self: *Validator) void {
        const template = self.policy.refusal(self.reason.rule) orelse self.policy.refusal("policy").?;
        const out = &self.out;
        out.used = self.start;
        self.writePrefix(.refused);
        out.put("|");
        out.put(template.rule);
        out.put("|");
        out.number(template.status);
        out.put("|");
        out.put(self.method_name orelse "-");
        out.put("|");
        out.number(template.code);
        out.put("|");
        var parts = std.mem.splitSequence(u8, template.say, "{}");
        out.put(parts.first());
        while (parts.next()) |part| {
            switch (self.reason.detail) {
                .none => {},
                .number => |value| out.number(@intCast(value)),
                .text => |value| out.put(value),
                .argument => |names| {
                    out.put(names[0]);
                    out.put(": ");
                    out.put(names[1]);
                },
            }
            out.put(part);
        }
        self.writeTail(self.method_name orelse "-", "-", "-", 0, .node, .none);
    }

    /// Write the start of every validation result: the outcome's two-letter code, and the client's concurrency and rate
    /// limits.
    inline fn writePrefix(self: *Validator, outcome: Outcome) void {
        self.out.put(&outcome.letters());
        self.out.put(&self.client.limits(self.policy).digits);
    }

    /// Write the lines that end every validation result: the JSON-RPC id, the access log's fields, the client's
    /// address, the relay's handler, and the account that rate limits charge.
    fn writeTail(
        self: *Validator,
        method: []const u8,
        class: []const u8,
        lane: []const u8,
        cost: i64,
        route: Route,
        of_calls: TrustNeed,
    ) void {
        const out = &self.out;
        const client = &self.client;
        const parts = .{
            "\n",               self.id,
            "\n\"key\":\"",     client.key_name,
            "\",\"method\":\"", method,
            "\",\"class\":\"",  class,
            "\",\"lane\":\"",   lane,
        };
        inline for (parts) |part| out.put(part);
        if (client.key != null and class[0] != '-') self.tally.write(out);
        trace.writeField(out, &self.headers);
        const trust: TrustNeed = if (client.key != null and client.key.?.trusted_only != 0) .only else of_calls;
        if (trust != .none) {
            out.put(TrustNeed.label);
            out.put(@tagName(trust));
        }
        out.put("\",\"cost\":");
        out.number(cost);
        out.put("\n");
        out.put(client.address.slice());
        switch (route) {
            inline else => |known| out.put("\n" ++ @tagName(known) ++ "\n"),
        }
        accounts.write(out, client, self.policy.name);
    }

    /// Write the validation result for a request that is neither refused nor simply forwarded, such as a batch to split
    /// or a WebSocket upgrade.
    pub fn writeOutcome(self: *Validator, outcome: Outcome) void {
        // Refused and allowed requests need further fields, which `writeRefusal` and `writeAllowed` write.
        verify(outcome != .refused and outcome != .allowed);
        self.writePrefix(outcome);
        const trust: TrustNeed = if (outcome == .upgrade and target.tunnelsTrustedOnly(self.policy)) .only else .none;
        self.writeTail("-", "-", "-", 0, if (outcome == .split or outcome == .single) .batch else .node, trust);
    }

    /// Write the validation result that sends a call of the form `GET /METHOD?NAME=VALUE` to the relay. The relay
    /// resubmits it to HAProxy as JSON-RPC, which is then validated and charged.
    pub fn writeUrlCall(self: *Validator) void {
        self.writePrefix(.large);
        self.writeTail("-", "-", "-", 0, .url_call, .none);
    }

    // ---- Access to parsed values

    pub fn firstChild(self: *const Validator, container: *const Value) usize {
        const index = (@intFromPtr(container) - @intFromPtr(self.values.ptr)) / @sizeOf(Value);
        // The object or array must come from the most recent parse, because its index was computed from its address.
        verify(index < self.values.len);
        return index + 1;
    }

    pub inline fn field(self: *const Validator, object: *const Value, name: anytype) ?*const Value {
        var at = self.firstChild(object);
        for (0..object.count) |_| {
            if (eql(self.values[at].name, name)) return &self.values[at];
            at = self.values[at].next;
        }
        return null;
    }

    fn fieldAmong(self: *const Validator, object: *const Value, names: []const []const u8) ?*const Value {
        for (names) |name| if (self.field(object, name)) |value| return value;
        return null;
    }

    pub fn lookup(self: *Validator, root: ?*const Value, path: Path) Error!?*const Value {
        var value = root orelse return null;
        for (path.parts) |part| switch (value.kind) {
            .array => {
                const index = part.index orelse return null;
                if (index >= value.count) return null;
                var at = self.firstChild(value);
                for (0..index) |_| at = self.values[at].next;
                value = &self.values[at];
            },
            .object => value = self.field(value, part.name) orelse self.fieldAmong(value, part.synonyms) orelse {
                var at = self.firstChild(value);
                for (0..value.count) |_| {
                    if (json.eqlIgnoreCase(self.values[at].name, part.name)) return self.refuse("arg-case", path.label);
                    at = self.values[at].next;
                }
                return null;
            },
            else => return null,
        };
        return if (value.kind == .null) null else value;
    }

    // ---- Validation of the body

    fn resolveMethod(self: *Validator, found: ?*const Value) Error!*const Method {
        self.method_name = null;
        const value = found orelse return self.refuse("method-missing", "");
        if (value.kind == .escaped) return self.refuse("json-escape", "");
        if (value.kind != .string) return self.refuse("method-missing", "");
        if (compare.isPlainName(value.text)) self.method_name = value.text;
        const detail = self.method_name orelse "asked for";
        const method = self.policy.by_name.get(value.text) orelse unlisted: {
            const is_unknown = !self.policy.allow or self.policy.hasMethodIgnoreCase(value.text);
            if (is_unknown) return self.refuse("method-unknown", detail);
            break :unlisted &self.policy.unlisted.?;
        };
        if (method.is_variant) return self.refuse("method-unknown", detail);
        try self.checkAccess(method, detail);
        return method;
    }

    /// Return the policy's special case of the called method, such as `tx_search_by_hash` for `tx_search`, if the
    /// arguments satisfy the rules of both. Otherwise return the called method.
    noinline fn variantOf(self: *Validator, called: *const Method, params: ?*const Value) Error!*const Method {
        _ = try arguments.price(self, called, params, "");
        const variant = self.policy.by_name.get(called.variant.?) orelse return called;
        _ = arguments.price(self, variant, params, "") catch return called;
        try self.checkAccess(variant, called.name);
        return variant;
    }

    /// Refuse a method that this client may not call. `name` appears in the error message.
    pub fn checkAccess(self: *Validator, method: *const Method, name: []const u8) Error!void {
        if (method.deny) return self.refuse("method-denied", name);
        if (method.restricted and !access.allowsRestricted(self)) return self.refuse("method-restricted", name);
    }

    pub fn add(self: *Validator, totals: *Totals, call: Call) void {
        const method = call.method;
        if (totals.count == 0) self.tally.length = 0;
        if (self.client.key != null) self.tally.add(method.name, call.cost);
        totals.count += 1;
        totals.cost += call.cost;
        totals.trust = totals.trust.max(call.trust());
        totals.idempotent = totals.idempotent and method.idem;
        const cached = method.cached_for != .nothing and !call.uncached;
        totals.all_cached = totals.all_cached and cached;
        totals.any_cached = totals.any_cached or cached;
        totals.ms = @max(totals.ms, method.ms);
        totals.finalized = totals.finalized or call.finalized;
        if (!method.small) {
            totals.large = totals.large orelse method;
            totals.has_other_large = totals.has_other_large or totals.large != method;
        }
        totals.blocks.newest = @max(totals.blocks.newest, call.blocks.newest);
        totals.blocks.lane = totals.blocks.lane orelse call.blocks.lane;
        const lead = totals.lead orelse call;
        const outranks = method.rank > lead.method.rank or (method.rank == lead.method.rank and call.cost > lead.cost);
        totals.lead = if (outranks) call else lead;
        // The guard describes a batch to the relay by one of its methods, and by whether any call reads pending state.
        // A nonce read at `latest` batched with a balance read at `pending` could thus look like a batch of pending
        // nonce reads, which gets special handling. To prevent that, the call at `pending` supplies the method.
        if (call.blocks.newest == blocks.pending) totals.pending = call;
        if (totals.lead.?.method.nonce) totals.lead = totals.pending orelse totals.lead;
    }

    pub fn writeAllowed(self: *Validator, totals: *const Totals) Error!void {
        const method = totals.lead.?.method;
        verify(totals.count > 0);
        verify(!method.deny);
        // A batch must not contain a call that needs its own handling in the relay, such as a broadcast, because the
        // whole batch is routed by just one of its calls.
        verify(totals.count == 1 or totals.lead.?.route == .node);
        if (totals.count > 1 and self.client.hasMethodAllowlist()) return self.writeOutcome(.single);
        if (totals.cost > self.policy.cost) {
            if (totals.count > 1) return self.writeOutcome(.split);
            return self.refuseWithLimit("cost", self.policy.cost);
        }
        if (self.client.isMethodBlocked(method)) return self.refuse("key-method", method.name);
        if (totals.cost > self.client.limits(self.policy).max_cost) try self.refuseOverLimit(totals);
        const lane = totals.blocks.lane orelse method.lane;
        const out = &self.out;
        const rated = method.rates.any;
        const other_lane = !eql(lane, default_lane);
        const special = other_lane and for (special_lanes) |name| {
            if (eql(lane, name)) break true;
        } else false;
        const needs_rules = rated or special or self.headers.needs_stripping or self.may_have_trailers;
        var route = totals.route();
        if (route == .node and self.is_in_haproxy and totals.isHeld() and !self.isKnownSmall(totals)) route = .held;
        self.writePrefix(self.outcomeOf(route, needs_rules, other_lane));
        out.put(&[_]u8{
            @backingInt(Flag.of(totals.idempotent)),
            @backingInt(totals.cachedFor()),
            @backingInt(self.rulesOf(route, rated, needs_rules)),
            @backingInt(Flag.of(other_lane)),
        });
        out.fixed(contract.fields.newest_block.length, totals.blocks.newest);
        out.fixed(contract.fields.cost.length, totals.cost);
        out.fixed(contract.fields.timeout.length, totals.ms);
        out.fixed(contract.fields.batch_size.length, totals.count);
        out.put(&method.rates.digits);
        out.fixed(contract.fields.nodes.length, if (route == .quorum) totals.lead.?.quorum else method.nodes);
        // The fields of the validation result written so far must have their exact widths, because HAProxy's rules read
        // them at fixed offsets.
        verify(out.used == self.start + contract.fields.key.start or out.used == out.buffer.len);
        out.put(self.policy.name);
        out.put("/");
        out.put(method.name);
        self.writeTail(method.name, method.class, lane, totals.cost, route, totals.trust);
        const notify = self.on_write orelse return;
        if (!totals.all_cached and eql(method.class, "write")) notify(self.pool, self.client.address.slice());
    }

    /// True if the client's earlier batches suggest that this batch's response fits into HAProxy's buffer, so that the
    /// relay need not buffer it. Sizes are recorded only under a batch's most expensive method, so the result is false
    /// if any other of its methods may return large results.
    noinline fn isKnownSmall(self: *const Validator, totals: *const Totals) bool {
        const are_small = self.are_small orelse return false;
        const method = totals.lead.?.method;
        if (totals.count == 1 or totals.large != method or totals.has_other_large) return false;
        const own: Batches = .{ .pool = self.pool, .client = self.client.address.slice(), .method = method.name };
        return method.isHeldBySize() and are_small(own, @intCast(totals.count));
    }

    /// The most compute units that one batch may cost: the policy's limit per request, or the client's lowest rate
    /// limit if that is less.
    pub fn maxCost(self: *const Validator) i64 {
        return @min(self.policy.cost, self.client.limits(self.policy).max_cost);
    }

    /// Refuse a request that alone costs more compute units than the client's rate limit allows per period. It gets its
    /// own error, because retrying later would not help.
    noinline fn refuseOverLimit(self: *Validator, totals: *const Totals) Error!void {
        const rule = contract.over_limit_rule;
        // An over-expensive request is not refused here if the client's address is unknown.
        if (self.client.address.length == 0) return;
        const limits = self.client.limits(self.policy);
        var text: Output = .{ .buffer = &over_limit_text };
        text.number(totals.cost);
        text.put(" units, but the rate limit is ");
        text.number(limits.max_cost);
        text.put(" units ");
        text.put(limits.max_cost_scope);
        if (totals.count > 1) self.method_name = null;
        return self.refuse(rule, over_limit_text[0..text.used]);
    }

    inline fn outcomeOf(self: *const Validator, route: Route, needs_rules: bool, other_lane: bool) Outcome {
        // A read whose response may have to be buffered is not sent to the relay unconditionally. It is flagged for
        // HAProxy's additional rules (config/relay/held.py), which make that choice.
        if (route == .held) return .extra_rules;
        // Requests that need special handling, such as broadcasts, are sent to the relay. A batch with very many calls
        // is exempt because it is already there: such batches are validated in the relay, which then passes them back
        // to HAProxy whole.
        if (route != .node and route != .large_batch) return .fan_out;
        if (needs_rules or self.client.key != null) return .extra_rules;
        return if (other_lane) .other_lane else .allowed;
    }

    inline fn rulesOf(self: *const Validator, route: Route, rated: bool, needs_rules: bool) contract.Rules {
        if (rated) return .rate_limits;
        if (needs_rules) return .by_outcome;
        const opaque_encoding = self.policy.form == .jsonrpc and self.headers.acceptsOpaqueEncoding();
        if (self.client.key != null) return if (opaque_encoding) .key_and_encoding else .key;
        if (route == .finalized or (route == .held and !opaque_encoding)) return .none;
        return if (opaque_encoding) .encoding else .by_outcome;
    }

    const Members = struct {
        jsonrpc: ?*const Value = null,
        id: ?*const Value = null,
        method: ?*const Value = null,
        params: ?*const Value = null,
    };

    /// Return a call's fields `jsonrpc`, `id`, `method` and `params`. Refuse other capitalisations, such as `Method`,
    /// which some nodes would accept although the guard has not checked them.
    fn membersOf(self: *Validator, call: *const Value) Error!Members {
        var members: Members = .{};
        var at = self.firstChild(call);
        for (0..call.count) |_| {
            const member = &self.values[at];
            at = member.next;
            inline for (.{ "jsonrpc", "id", "method", "params" }) |known| {
                if (eql(member.name, known)) {
                    @field(members, known) = member;
                    break;
                }
                if (json.eqlIgnoreCase(member.name, known)) return self.refuse("rpc-member", "");
            }
        }
        return members;
    }

    /// Return the JSON text of a call's id; empty if it has none that can be echoed.
    pub fn idOf(self: *const Validator, call: *const Value) []const u8 {
        if (call.kind != .object) return "";
        const id = self.field(call, "id") orelse return self.missingId(call);
        return switch (id.kind) {
            .string => if (id.text.len > max_id_bytes) "" else compare.rawText(id),
            .true, .false, .array, .object => "",
            else => id.text,
        };
    }

    /// Return a substitute id for a call that has none: a special marker for a JSON-RPC 2.0 notification, or else
    /// `null` if the policy allows JSON-RPC 1.0. Otherwise return an empty string, for which the caller refuses the
    /// call.
    fn missingId(self: *const Validator, call: *const Value) []const u8 {
        if (self.isNotification(call)) return contract.no_id;
        return if (self.policy.jsonrpc_1) "null" else "";
    }

    inline fn allowsVersion(self: *const Validator, found: ?*const Value) bool {
        const version = found orelse return self.policy.jsonrpc_1;
        return version.is("2.0") or (self.policy.jsonrpc_1 and (version.is("1.0") or version.is("1.1")));
    }

    fn isNotification(self: *const Validator, call: *const Value) bool {
        const version = self.field(call, "jsonrpc") orelse return false;
        const method = self.field(call, "method") orelse return false;
        return version.is("2.0") and method.kind == .string;
    }

    /// True if a call asks for so many items, such as IRI transactions, that it must go to the relay. HAProxy could not
    /// buffer the response in order to fetch missing items from other nodes.
    fn exceedsGapLimit(self: *Validator, method: *const Method, root: *const Value) Error!bool {
        for (method.gaps) |list| if (try self.lookup(root, list.path)) |value| {
            if (value.kind == .array and value.count > list.units) return true;
        };
        return false;
    }

    /// True if a call's block range is so long that nodes may reject it. The call then goes to the relay, which can
    /// split the range.
    fn needsRangeSplit(self: *Validator, method: *const Method, root: ?*const Value) Error!bool {
        const range = if (method.range) |*range| range else return false;
        return try arguments.rangeLength(self, method, root) > range.split orelse return false;
    }

    /// True for a state read, such as `eth_call`, that bypasses the head cache: the same call was not seen recently, or
    /// the client has sent `Cache-Control: no-cache`. The cache need not even inspect the response for new blocks,
    /// because a state read's result names no block.
    fn isUnadmittedStateRead(self: *const Validator, method: *const Method, params: ?*const Value) bool {
        if (method.state == null or method.cache == 0) return false;
        const is_repeated = self.is_repeated orelse return false;
        var directives = self.headers.values("cache-control");
        if (eql(directives.next() orelse "", "no-cache")) return true;
        return !is_repeated(method.name, if (params) |found| found.text else "");
    }

    pub fn parseCall(self: *Validator, value: *const Value) Error!Call {
        self.method_name = null;
        if (value.kind != .object) return self.refuse("json-shape", "");
        const members = try self.membersOf(value);
        if (!self.allowsVersion(members.jsonrpc)) return self.refuse("rpc-version", "");
        const id = self.idOf(value);
        if (id.len == 0) return self.refuse("rpc-id", "");
        const is_notification = eql(id, contract.no_id);
        var method = try self.resolveMethod(members.method);
        var params = members.params;
        if (params) |found| switch (found.kind) {
            .null => params = null,
            .array => {},
            .object => {
                const would_bypass_rules = found.count > 0 and !method.takes_names;
                if (!self.policy.named or would_bypass_rules) return self.refuse("rpc-params", "");
            },
            else => return self.refuse("rpc-params", ""),
        };
        if (method.variant != null) method = try self.variantOf(method, params);
        const quorum = if (is_notification) 1 else @max(method.quorum, self.quorumOfKey(method));
        return .{
            .method = method,
            .quorum = quorum,
            .cost = try arguments.price(self, method, params, ""),
            .uncached = is_notification or
                quorum > 1 or
                try blocks.namesOtherBlock(self, method, params) or
                self.isUnadmittedStateRead(method, params),
            .finalized = !is_notification and quorum == 1 and try finalized.isCall(self, method, params),
            .may_have_gaps = method.held_if != null and try self.isAnyTrue(method.held_if.?, params),
            .blocks = try blocks.blocksNeeded(self, method, params),
            .route = try self.routeOf(method, params, quorum, is_notification),
        };
    }

    /// True if one of the arguments at `paths` is `true`, or if `paths` is empty.
    noinline fn isAnyTrue(self: *Validator, paths: []const Path, params: ?*const Value) Error!bool {
        for (paths) |path| {
            const value = try self.lookup(params, path) orelse continue;
            if (value.kind == .true) return true;
        }
        return paths.len == 0;
    }

    inline fn quorumOfKey(self: *const Validator, method: *const Method) i64 {
        const key = self.client.key orelse return 1;
        return if (method.comparable) key.quorum else 1;
    }

    inline fn routeOf(
        self: *Validator,
        method: *const Method,
        params: ?*const Value,
        quorum: i64,
        is_notification: bool,
    ) Error!Route {
        if (quorum > 1) return .quorum;
        if (method.nodes > 1) return .broadcast;
        if (is_notification) return .notification;
        if (try self.needsRangeSplit(method, params)) return .block_range;
        return if (try blocks.readsFinality(self, method, params)) .finality else .node;
    }

    /// Refuse a request with integers beyond ±2**53, which some nodes would round. JSON-RPC ids are exempt, because
    /// nodes only echo them. `large` is the number of such integers that the parser has found.
    fn refuseLargeIntegers(self: *Validator, large: u32) Error!void {
        if (large == 0) return;
        var remaining = large;
        const root = &self.values[0];
        var at: usize = if (root.kind == .array) 1 else 0;
        for (0..if (root.kind == .array) root.count else 1) |_| {
            const item = &self.values[at];
            at = item.next;
            if (item.kind != .object) continue;
            const id = self.field(item, "id") orelse continue;
            remaining -= @intFromBool(id.kind == .large);
        }
        if (remaining != 0) return self.reason.refuse("json-number", .none);
    }

    fn checkBody(self: *Validator, text: []const u8) Error!void {
        const policy = self.policy;
        if (text.len > policy.body_bytes) return self.refuseWithLimit("body-size", policy.body_bytes);
        if (text.len == 0) return self.refuse("body-empty", "");
        const large = try self.parse(text);
        if (compare.matchesAnyGlob(policy.denied, text, false)) return self.refuse("body-pattern", "");
        const root = &self.values[0];
        if (policy.form == .jsonrpc) {
            self.id = self.idOfBody(root);
            try self.refuseLargeIntegers(large);
            if (root.kind == .array) return batches.validateBatch(self, root);
            return self.allowSingle(try self.parseCall(root));
        }
        if (large > 0) return self.refuse("json-number", "");
        return self.allowSingle(try self.parseCommand(root));
    }

    inline fn idOfBody(self: *const Validator, root: *const Value) []const u8 {
        if (root.kind != .array) return self.idOf(root);
        return if (root.count > 0) contract.batch_id else "";
    }

    pub fn parseCommand(self: *Validator, root: *const Value) Error!Call {
        if (root.kind != .object) return self.refuse("json-shape", "");
        const method = try self.resolveMethod(self.field(root, "command"));
        var at = self.firstChild(root);
        for (0..root.count) |_| {
            // A null argument is refused, because IRI nodes would respond to it with status 500.
            if (self.values[at].kind == .null) return self.refuse("arg-null", method.name);
            at = self.values[at].next;
        }
        const cost = try arguments.price(self, method, root, "command");
        return .{
            .method = method,
            .cost = cost,
            .uncached = try blocks.namesOtherBlock(self, method, root),
            .route = if (try self.exceedsGapLimit(method, root)) .iri_transactions else .node,
        };
    }

    pub fn allowSingle(self: *Validator, call: Call) Error!void {
        var totals: Totals = .{};
        self.add(&totals, call);
        return self.writeAllowed(&totals);
    }

    pub fn parse(self: *Validator, text: []const u8) Error!u32 {
        var scanner: json.Scanner = .{
            .text = text,
            .scratch = self.scratch,
            .reason = &self.reason,
            .depth = self.policy.depth,
            .max_values = self.policy.values,
        };
        self.values = try scanner.parse();
        self.text = scanner.text;
        return scanner.large;
    }

    /// Return the policy's method for a REST request: normally `posted`, which its path has matched. An IOTA block that
    /// is submitted with a missing or zero nonce makes the node do proof of work, so a separate method's rules apply to
    /// it.
    fn blockSubmissionMethod(self: *Validator, posted: *const Method, request: Request) Error!*const Method {
        const other = posted.without_pow orelse return posted;
        if (try self.hasNonce(request.body)) return posted;
        const method = self.policy.by_name.get(other).?;
        self.method_name = method.name;
        try self.checkAccess(method, method.name);
        return method;
    }

    fn hasNonce(self: *Validator, block: []const u8) Error!bool {
        const is_json = json.eqlIgnoreCase(target.mediaType(&self.headers) orelse "", "application/json");
        if (!is_json) return !std.mem.allEqual(u8, block[block.len -| nonce_bytes..], 0);
        _ = try self.parse(block);
        const root = &self.values[0];
        if (root.kind != .object) return false;
        const nonce = self.field(root, "nonce") orelse return false;
        if (nonce.kind != .string) return false;
        const digits = std.mem.trimStart(u8, nonce.text, "0");
        for (digits) |char| if (!std.ascii.isDigit(char)) return false;
        return digits.len > 0;
    }
};
