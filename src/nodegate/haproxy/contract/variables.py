"""All HAProxy variables. A frontend's rules share them, so each has one meaning throughout the configuration and
Lua."""

from __future__ import annotations

from enum import StrEnum


class Var(StrEnum):
    """The names of HAProxy's variables, grouped by the module that mainly uses them. To find all writers, search for
    `set.*Var.NAME`.

    `sess` variables last for a connection, `txn` variables for a request and its response. Each variable is named after
    its member: `NEXT_SERVER` is `txn.next_server`."""

    # The client and the pool (`listeners`, `pool_lookup`).
    SESS_CLIENT = "sess.client"
    """The connection's source address, as a string."""
    SESS_CLIENT_NETWORK = "sess.client_network"
    """The connection's source address, or its /64 for IPv6."""
    CLIENT = "txn.client"
    """The client's address: the connection's, or the one that trusted proxies report."""
    ROUTE = "txn.route"
    """The route that the request has matched, from a routes map: `POOL/DEPTH/KIND`, where DEPTH is the number of path
    segments to strip."""
    POOL = "txn.pool"
    DEPTH = "txn.depth"
    """The number of leading path segments to strip."""
    POLICY = "txn.policy"
    """The policy's name (`firewall.policies`); unset in pools without one."""
    VERDICT = "txn.verdict"
    """The request's outcome for the access log, such as `served` or `refused`."""

    # Fields for the access log (`log_format`).
    ARRIVAL = "txn.arrival"
    """The request's arrival time, in ms. It is unset for the gateway's own calls."""
    BODY = "txn.body"
    """The start of the request's body, for the access log."""
    PATH = "txn.path"
    """The request's path before any rewriting."""
    TRACE = "txn.trace"
    """The W3C trace id, in pools without a policy."""

    # Headers from proxies in front of the gateway (`proxy_headers`).
    REQUEST_ID = "txn.request_id"
    TRUSTED = "txn.trusted"
    """Set if the connection comes from a trusted proxy."""
    REPORTED_PROTO = "txn.reported_proto"
    """The scheme that one of `gateway.trusted_proxies` has reported."""
    PROTO = "txn.proto"
    """The client's scheme, http or https."""

    # Connection limits (`firewall.connections`).
    SESS_CROWDED = "sess.crowded"
    """Set if the client's address was near its connection limit, so that this connection is not kept alive."""
    SESS_CONNECTIONS = "sess.connections"
    """The number of the client's open connections."""
    SESS_ESTABLISHED = "sess.established"
    """The number of all clients' connections that are past their TLS handshake."""
    SESS_BAN_END = "sess.ban_end"
    """The end of the address's last ban, in seconds since 1970."""
    SESS_REFUSED = "sess.refused"
    """Set if HAProxy refuses this connection because of its source address."""

    # Limits on open requests (`firewall.open_requests`), and waiting for bodies (`firewall.uploads`).
    RECEIVED = "txn.received"
    """Bytes of the body that have arrived together with the headers."""
    BUFFERED = "txn.buffered"
    """Bytes of the request that are in HAProxy's buffer. It is set only if the request may exceed the buffer, and could
    be handed to the relay for that reason (`relay.unbuffered`)."""
    REFUSED_BODY = "txn.refused_body"
    """Bytes of a refused upload's body that have arrived."""
    UPLOAD = "txn.upload"
    """Set if the rest of the body may still be on its way."""
    HOLDER = "txn.holder"
    """The client's IPv4 address or IPv6 /64. It is set only if the request counts towards that address's limit on open
    requests."""
    HELD = "txn.held"
    """The number of open requests from the client's IPv4 address or IPv6 /64."""
    UPLOAD_ENTRY = "txn.upload_entry"
    """The stick table key by which the daemon finds an upload (`protocol.uploads`)."""
    POSTPONED = "txn.postponed"
    """Set if the client's address may be banned or denied. HAProxy then waits for the request's body only after the
    guard has identified the client from the headers."""
    UNWELCOME = "txn.unwelcome"
    """Set if the guard has refused the client from the headers alone, so that HAProxy need not wait for the whole
    body."""

    # Validation and rate limits (`firewall.rules`).
    DECISION = "txn.decision"
    """The guard's decision (`nodegate.haproxy.contract.decision`)."""
    CORS = "txn.cors"
    """The value for Access-Control-Allow-Origin."""
    OFFERED = "txn.offered"
    """Present if the request has an Upgrade header."""
    CLIENT_NETWORK = "txn.client_network"
    """The address in `CLIENT`, or its /64 for IPv6. It is set only if some proxies are trusted."""
    SIZE = "txn.size"
    """Bytes of the buffered request without its trailers."""
    SPENT = "txn.spent"
    """How much is used of the rate limit or quota that a rule is checking."""
    METHOD = "txn.method"
    """The name of the called method."""
    RATED = "txn.rated"
    """The stick table key under which the method's calls are counted, if the method has its own rate limits."""
    PAIR = "txn.pair"
    """The key `ACCOUNT|METHOD` of the counters for a method's per-client rate limits."""
    RULE = "txn.rule"
    """The name of the rule behind a refusal or a node error. After a refusal, the frontend's remaining rules are
    skipped."""

    # API keys and billing (`firewall.api_keys`).
    URL_KEY = "txn.url_key"
    """The API key that was in the path or query."""
    AUTHORIZATION_KEY = "txn.authorization_key"
    """The API key that was in the Authorization header."""
    ONLY_KEYED = "txn.only_keyed"
    """Set to `POLICY/METHOD` if the request has an API key, but needs no other special handling, such as per-method
    rate limits."""
    CHARGED = "txn.charged"
    """The result of reserving the request's calls in its API key's quota. Normally it is a token `charged:...` by which
    the calls are billed once served. The bare word `charged` means that there is nothing to bill, as for a retry. Any
    other value names the quota rule that refuses the request."""
    TUNNEL = "txn.tunnel"
    """The API key's name and HAProxy's stream id, for a long-lived request such as a WebSocket to a node. It is tracked
    in a stick table, so that the daemon can find and close the key's streams."""

    # The choice of a backend by lane and trust (`backend.credentials`).
    LANE = "txn.lane"
    """The lane in the guard's decision."""
    TRUST = "txn.trust"
    """Whether the request prefers or requires trusted nodes (`TrustNeed`), in a pool with third parties."""

    # Calls that prefer trusted nodes (`retries.preference`).
    PREFERENCE = "txn.preference"
    """Which node is to get the call (`attempts.Preference`)."""
    DIVERTED = "txn.diverted"
    """Set if the request follows a transaction that preferred trusted nodes to the same node."""
    OWN_KEY = "txn.own_key"
    """A copy of the client's sticky session key, which the steering of a retry overwrites."""

    # Requests that return from the relay (`relay.handover`).
    PEER = "txn.peer"
    """The address of the connection that the original request came on."""
    CONNECTION = "txn.connection"
    """The WebSocket that the call came through."""

    # Forwarding to home gateways (`cluster`).
    HOME_KEY = "txn.home_key"
    """The client's network and the pool, as the key under which the client's home gateway is looked up or assigned."""
    HOME = "txn.home"
    """The number of the client's home gateway; 0 if there is none."""
    HOME_SERVER = "txn.home_server"
    """The server name of the home gateway, if the request is forwarded there."""
    SENDER_VERSION = "txn.sender_version"
    """The checksum of the forwarding gateway's policy version."""

    # Load shedding (`firewall.shedding`).
    IN_LANE = "txn.in_lane"
    """The number of the lane's requests that are queued or at a node."""
    AT_NODES = "txn.at_nodes"
    """The number of the lane's requests that are not queued, including this one."""
    BACKLOG = "txn.backlog"
    """The number of the lane's unfinished requests that arrived while others were queued."""
    COMPLETED = "txn.completed"
    """The lane's recent throughput under load: the number of completed requests that had arrived while others were
    queued. 1 is added to avoid a division by zero."""

    # Retries and pinned nodes (`retries.failover`).
    TRIED = "txn.tried"
    """The request's discarded attempts, in the format of `contract.attempts`."""
    REJECTED = "txn.rejected"
    """Set if the request needs another attempt that only the relay can make."""
    REPLACED = "txn.replaced"
    """The server and the status of the last discarded response."""
    LOOKUPS = "txn.lookups"
    """The items, such as transactions, that the request looks up (`Request` in guard/failover/lookups.zig)."""
    OWN_NODE = "txn.own_node"
    """The client's sticky node in a pool with third parties, as the relay has found it: `ID HEIGHT SERVER`, where
    HEIGHT is the node's head."""
    PICK = "txn.pick"
    """The value of the header `PICK`, with which the relay asks for one particular node."""
    PINNED = "txn.pinned"
    """The server to which the relay has pinned the request."""
    PINNED_THIRD_PARTY = "txn.pinned_third_party"
    """Set if the request is pinned to a third party's node."""

    # Checks of third parties' responses (`backend.screening`).
    INVALID = "txn.invalid"
    """The server and the status of a third party's invalid response."""
    SUSPECTS = "txn.suspects"
    """The third parties' servers that have returned an invalid response through no fault of the request. It counts
    against them if another node then serves the request."""
    HELD_BACK = "txn.held_back"
    """The name of a volunteer's server that has not served the request because of its rate limit, quota or
    allowlist."""

    # Resending of transactions (`retries.transactions`).
    TRANSACTION = "txn.transaction"
    """The hash of a transaction that may be resent, or `-` if that is unknown."""
    DOUBTFUL = "txn.doubtful"
    """Set if a node may have received the transaction, but has neither accepted nor rejected it."""
    RESENT = "txn.resent"
    """The transaction's hash, set when the request is sent again after a node may have received it."""

    # Routing decisions by the relay (`retries.referrals`).
    RESEND = "txn.resend"
    """The request's body, in case the relay has to send it again."""
    TARGET = "txn.target"
    """A REST request's path and query, in case the relay has to send it again."""
    HEADERS = "txn.headers"
    """The request's headers, in case the relay has to send it again."""
    HAS_EXECUTOR = "txn.has_executor"
    """Set if the request comes from the executor (the relay's retry loop), which can send it again."""
    WAITED = "txn.waited"
    """Total milliseconds for which the request has waited for lagging nodes."""
    REFERRED = "txn.referred"
    """Set on a copy of a client's request that the relay sends to fetch a second response, while HAProxy holds the
    first one and waits for the relay's decision."""
    IN_DOUBT = "txn.in_doubt"
    """Set if Lua still has to check or replace the response in the `http-response` phase. The value is the server's
    name if the response came too late for the `tcp-response` checks. It is `=` if a check is unfinished, or the relay's
    decision has yet to be carried out."""
    ENDED = "txn.ended"
    """Set if a Lua action has ended the request, so no further rule may call Lua."""
    STEERED_TO = "txn.steered_to"
    """The server that the relay has chosen for this attempt."""
    ADVICE = "txn.advice"
    """Hints for the relay's next attempt at the request (`contract.attempts`)."""
    RESENT_TO = "txn.resent_to"
    """The id of the node from which the relay has fetched a response to replace the first node's, for the access
    log."""
    UNAVAILABLE = "txn.unavailable"
    """The body of the error response that the client gets if no node suits the request."""

    HISTORIC = "txn.historic"
    """Set if the request reads data that some nodes may have pruned (`retries.history`)."""
    MAY_LACK = "txn.may_lack"
    """The name of the server whose response shows signs of pruned data."""
    MAY_HIDE_GAP = "txn.may_hide_gap"
    """Set if a pruned node could omit old data from the response without any sign."""

    ISSUER = "txn.issuer"
    """The server of the node that issued the request's bearer token (`firewall.tokens`)."""

    # Error responses and bans (`firewall.refusals`).
    BY_GUARD = "txn.by_guard"
    """Set if the guard refused the request."""
    STATUS = "txn.status"
    REASON = "txn.reason"
    CODE = "txn.code"
    """The JSON-RPC or gRPC error code."""
    RETRY = "txn.retry"
    """Seconds for Retry-After."""
    ID = "txn.id"
    """The JSON-RPC call's id as JSON, or `[` for a batch."""
    ERROR = "txn.error"
    """The JSON-RPC error as JSON, or the gRPC message."""
    KEY_CLIENT_ID = "txn.key_client_id"
    """The client id, if the client has a valid API key."""
    REFUSED = "txn.refused"
    """The number of the account's refused requests in a minute, by any rule."""
    EXCUSED = "txn.excused"
    """Set if this refusal does not count towards a ban."""
    REFUSALS = "txn.refusals"
    """The number of the client's refusals in the last minute that count towards a ban."""
    PENALTY = "txn.penalty"
    """Seconds of the ban to impose."""
    BANNED = "txn.banned"
    """The Unix time at which the client's existing ban ends."""
    UNTIL = "txn.until"
    """The Unix time at which a new ban, or a provider's cooldown, ends."""

    # Response caching (`caching.cache`).
    CACHE = "txn.cache"
    """The result of the head cache lookup. After a hit it is the cached response; otherwise it is the guard's state for
    the later cache rules, such as the one that stores the node's response (`guard/cache/`)."""
    DECIDED = "txn.decided"
    """Set if the relay has sent the request back with a decision, so that HAProxy does not hand it to the relay
    again."""
    HITS = "txn.hits"
    """The guard's decision on calls that the relay has served from the persistent cache. It is set on the empty request
    with which the relay has HAProxy charge and log those calls (see `relay.finalized`)."""
    FILL = "txn.fill"
    """Set on a miss of the head cache that returns from the relay, through which HAProxy fetches large responses. The
    value is the guard's description of the original miss, which it needs to store the response."""
    RESPONDER = "txn.responder"
    """The id and name of the server from which the relay has fetched a response to replace the first node's."""
    STORED = "txn.stored"
    """A dummy target for `set-var` rules that run only for a side effect, such as storing the response. Nothing reads
    it."""
    SPLIT = "txn.split"
    """Which calls of a partly cached batch are in the cache, if the relay is to split the batch."""

    # The exchange of newest blocks between gateways (`cluster.tips`).
    NEW_TIP = "txn.new_tip"
    """The newest block that a node has returned to this gateway, if it has changed and must be published to the
    cluster."""
    PEER_TIP = "txn.peer_tip"
    """The pool's name, and the newest block that another gateway has published for the pool."""

    ANNOUNCED = "txn.announced"
    """The block that the relay is about to announce to subscribers (`subscriptions`)."""

    # Sticky sessions and routing by block height (`affinity`).
    HASH_KEY = "txn.hash_key"
    """The value hashed to pick a node: the client's network, or a random number."""
    NEXT_SERVER = "txn.next_server"
    """The server for the next attempt, which overrides load balancing. Usually its node has a new block that others may
    lack."""
    BALANCED = "txn.balanced"
    """Set to route the request by plain load balancing. Otherwise, a client that has just sent a transaction is routed
    to the node that received it."""
    WRITING_KEY = "txn.writing_key"
    """The sticky session name `key:NAME` of the API key that sends a transaction. The receiving node is remembered
    under it, so that the key's reads from other addresses go there too."""
    WRITTEN_TO = "txn.written_to"
    """The server that has just taken a transaction from the client."""
    SERVING = "txn.serving"
    """The servers that offer the request's method, separated by commas. It is set only if several of the pool's nodes
    lack the method."""
    REQUIRED = "txn.required"
    """Set if the request requires a block that some nodes may lack."""
    READS_LOGS = "txn.reads_logs"
    """Set if the request reads logs, which nodes may index later than their block."""
    INDEXED = "txn.indexed"
    """Which nodes had indexed the requested logs before the attempt, as the relay has found. HAProxy returns it to the
    relay with the response, to verify that no logs are missing."""
    UNINDEXED = "txn.unindexed"
    """The servers that may not have indexed the logs that the request reads."""

    HISTORY_LANE = "txn.history_lane"
    """The name of the least-pruned nodes' lane, for a lookup by hash that HAProxy first lets any node try, because most
    items are recent. A "not found" is retried at that lane's nodes (see `retries/pruned.py`)."""

    LONGER_INDEXES = "txn.longer_indexes"
    """Set for a lookup if a node outside the least-pruned lane has a longer transaction index, although it keeps fewer
    blocks. The relay then reviews a "not found"."""

    # Monotonic reads (`monotonic`).
    FLOOR = "txn.floor"
    """The guard's note of the client's floor when the request arrived (`Ticket` in `guard/routing/monotonic.zig`)."""
    FORMER_FLOOR = "txn.former_floor"
    """A copy of the monotonic-read state (`FLOOR`) from before a retry. If HAProxy turns out to have no retry left, the
    discarded response is checked again with this copy."""

    # Hedging and response times (`hedging`).
    RESPONSE_MS = "txn.response_ms"
    """Milliseconds that the node took to respond, if this response is sampled for latency."""
    SENT_AT = "txn.sent_at"
    """The time at which the responding node got the request, in ms."""
    HEDGE_DELAY = "txn.hedge_delay"
    """Milliseconds to wait for the node before hedging. The variable lasts only until the hedge timer is started."""
    HEDGE_AT = "txn.hedge_at"
    """The time at which the hedge timer expires, in ms."""
    OVERDUE = "txn.overdue"
    """Milliseconds since the hedge timer expired; negative before that."""
    UNBUFFERED = "txn.unbuffered"
    """Set if only the relay can retry the request, as when it may exceed HAProxy's buffer."""
    MOVED = "txn.moved"
    """Set if the request was slow, and failed over to a second node."""

    # Matching, rewriting and redirects of service routes (`service_routes.rules`).
    RAW_PATH = "txn.raw_path"
    """The original path, if it differs from the normalised one only by doubled slashes."""
    DECODED = "txn.decoded"
    """The path that is matched against routes."""
    MAP_KEY = "txn.map_key"
    """A temporary key for the next map lookup, such as host and path."""
    SERVICE = "txn.service"
    """Set if no route in the settings matches the request, so that service routes apply."""
    HOST = "txn.host"
    """The Host header, for matching routes with ports."""
    FLAT = "txn.flat"
    """The route that the request would match if doubled slashes were removed from its path."""
    WEIGHTED = "txn.weighted"
    """The matched route, if it splits its traffic between several targets by weight."""
    BUCKET = "txn.bucket"
    """The random number that selects one target of a weighted route."""
    TREATMENT = "txn.treatment"
    """The id of the route's *treatment*: its options for rewriting, redirects and access."""
    STRIP = "txn.strip"
    """The number of leading characters to strip from the path."""
    NEW_PATH = "txn.new_path"
    """The rewritten path that the node gets."""
    PREPEND = "txn.prepend"
    REDIRECT = "txn.redirect"
    """The status of the redirect."""
    X = "txn.x"
    """The request's path or host, as the value of the first placeholder in a redirect's Location template. `Y` fills
    the second placeholder."""
    Y = "txn.y"
    LOCATION = "txn.location"
    URL = "txn.url"
    """The requested URL, which is compared with a redirect's target to detect a loop."""
    LOOP = "txn.loop"
    """Set if the redirect would lead back to the requested URL."""
    QUERY = "txn.query"

    # Access control of service routes (`service_routes.access`).
    ACCESS = "txn.access"
    """The route's type of access rule: `allow` or `deny` for a list of addresses, or `closed` to deny everyone."""
    NETWORK = "txn.network"
    """The network in the route's access list that contains the address being checked."""
    AUTH = "txn.auth"
    """The authentication scheme that the route requires."""

    # The headers that the nodes of a service route get (`service_routes.rules`).
    SCHEME = "txn.scheme"
    """The client's scheme, for `Forwarded`."""
    GIVEN = "txn.given"
    """Set if a trusted proxy has already supplied the forwarding header that the rules are about to write."""
    TO_HOST = "txn.to_host"
    """The Host header for the node."""

    # Rewriting of requests for providers' nodes (`providers`).
    NODE = "txn.node"
    """The id of the node that was chosen."""
    UPSTREAM = "txn.upstream"
    """How to rewrite requests for the chosen node (`rewriting.Upstream`)."""
    LINK = "txn.link"
    """The name of the lane's connection settings (`host_header.Link`), which the rewriting frontend must also use to
    connect to the node."""
    LINK_TIMEOUT = "txn.link_timeout"
    """Milliseconds after which the rewriting frontend gives up on a node that does not respond."""
    NODE_BACKEND = "txn.node_backend"
    """The backend to which the rewriting frontend sends the request, without the suffix for the lane's connection
    settings (`LINK`)."""
    UNREACHED = "txn.unreached"
    """Set in a lane's backend if, in the last attempt, the rewriting frontend could not connect to the node."""
    TLS_NAME = "txn.tls_name"
    """The SNI name, unless the node has only an IP address."""
    KEY_FORMS = "txn.key_forms"
    """The encoded forms of the provider's API key, which HAProxy masks in the node's responses (`key_mask`)."""

    # Providers' quotas and rate limits (`providers.quotas`).
    TERMS = "txn.terms"
    """The provider's limits (`quotas.Term`)."""
    METER = "txn.meter"
    """The stick table key `NODE|PID` under which this HAProxy process counts its calls to a provider's node."""
    NOW = "txn.now"
    """The current time, in seconds since the epoch."""
    COUNTED = "txn.counted"
    """The number of calls in the request."""
    REFUSAL = "txn.refusal"
    """The name of the rule, such as `provider-rests`, that keeps the request from being sent to the provider's node."""
    CALLED = "txn.called"
    """The request's methods, each with its number of calls, for counting a provider's usage."""

    GRPC = "txn.grpc"
    """Selects a gRPC call's backend. On a client's call, it is set if the call goes to the relay. On a call that
    returns from the relay, it is set if the call goes to the least-pruned nodes."""
    RESUMED = "txn.resumed"
    """Set if a call from the relay continues a gRPC stream."""
    GRPC_WEB = "txn.grpc_web"
    """The content type of a gRPC-Web request."""

    # The gateway's health endpoint (`health`).
    READY = "txn.ready"
    """The number of ready nodes."""
    WANTED = "txn.wanted"
    LEFT = "txn.left"
    """The number of ready nodes minus the number that the health check requires."""
