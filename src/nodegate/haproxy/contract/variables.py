"""All HAProxy variables. A frontend's rules share them, so each has one meaning throughout the configuration and Lua."""

from __future__ import annotations

from enum import StrEnum


class Var(StrEnum):
    """Grouped by the module that mainly uses them. Others may set them too: search for `set.*Var.NAME`.

    `sess` variables last for a connection, `txn` variables for a request and its response. A value is its name in lower case."""

    # `listeners` and `pool_lookup`: the client and the pool.
    SESS_CLIENT = "sess.client"  # the connection's address, as a string
    SESS_CLIENT_NETWORK = "sess.client_network"  # that address, or its /64 for IPv6
    CLIENT = "txn.client"  # the connection's address, or the one that trusted proxies report
    ROUTE = "txn.route"  # the value from a routes map: POOL/DEPTH/KIND
    POOL = "txn.pool"
    DEPTH = "txn.depth"  # path segments to strip
    POLICY = "txn.policy"  # the policy's name (`firewall.policies`); unset in pools without one
    VERDICT = "txn.verdict"  # served or refused, for the log

    # `log_format`.
    ARRIVAL = "txn.arrival"  # the arrival time, in ms
    BODY = "txn.body"  # the start of the body
    PATH = "txn.path"  # the original path
    TRACE = "txn.trace"  # the W3C trace id, in pools without a policy

    # `proxy_headers`.
    REQUEST_ID = "txn.request_id"
    TRUSTED = "txn.trusted"  # the proxy is trusted
    REPORTED_PROTO = "txn.reported_proto"  # the scheme that one of `gateway.trusted_proxies` has reported
    PROTO = "txn.proto"  # the client's scheme, http or https

    # `firewall.connections`.
    SESS_CROWDED = "sess.crowded"  # the connection's address was near its limit, so it is not kept alive
    SESS_CONNECTIONS = "sess.connections"  # the client's open connections

    # `firewall.rules`.
    DECISION = "txn.decision"  # the guard's decision (`nodegate.haproxy.contract.decision`)
    CORS = "txn.cors"  # the value for Access-Control-Allow-Origin
    OFFERED = "txn.offered"  # present if the request has an Upgrade header
    CLIENT_NETWORK = "txn.client_network"
    """as `SESS_CLIENT_NETWORK`, but for `CLIENT`, if proxies are trusted"""
    SIZE = "txn.size"  # bytes of the buffered request without its trailers
    SPENT = "txn.spent"  # usage of the limit being checked
    METHOD = "txn.method"  # the method's name
    RATED = "txn.rated"  # the key of the method's counters, if it has rate limits
    PAIR = "txn.pair"  # account and method, for per-client rate limits
    RULE = "txn.rule"  # the rule behind a refusal, which ends the frontend's rules, or behind a node error

    # `firewall.api_keys`.
    URL_KEY = "txn.url_key"  # the API key that was in the path or query
    AUTHORIZATION_KEY = "txn.authorization_key"  # the one that was in that header
    ONLY_KEYED = "txn.only_keyed"  # the key of the method's counters, if the request needs no rules but these
    CHARGED = "txn.charged"  # the receipt for the key's calls, `charged`, or the rule of a quota
    TUNNEL = "txn.tunnel"  # the key's name and the connection of a WebSocket that goes to a node

    # `backend.credentials`.
    LANE = "txn.lane"  # the lane in the guard's decision
    TRUST = "txn.trust"  # the decision's `TrustNeed`, in a pool with third parties

    OWN_KEY = "txn.own_key"  # `retries.preference`: `HASH_KEY` before a retry was steered to a trusted node

    # `relay.handover`.
    PEER = "txn.peer"  # the address of the connection that the original request came on
    CONNECTION = "txn.connection"  # the WebSocket that the call came through

    # `cluster`.
    HOME_KEY = "txn.home_key"  # the client and the pool, if they have a home gateway or get one
    HOME = "txn.home"  # that gateway's number; 0 if there is none
    HOME_SERVER = "txn.home_server"  # its server, if the request goes there
    SENDER_VERSION = "txn.sender_version"  # the checksum of the forwarding gateway's policy version

    # `firewall.shedding`: numbers of requests.
    IN_LANE = "txn.in_lane"  # queued or at a node
    AT_NODES = "txn.at_nodes"  # not queued, this one included
    BACKLOG = "txn.backlog"  # found a queue, and are unfinished
    COMPLETED = "txn.completed"  # found a queue, and were completed recently

    # `retries.failover`.
    TRIED = "txn.tried"  # the discarded attempts (`contract.attempts`)
    REJECTED = "txn.rejected"  # the request needs another attempt, which only the relay's executor can make
    REPLACED = "txn.replaced"  # the server and the status of the last discarded response
    LOOKUPS = "txn.lookups"  # what the request looks up (`Request` in guard/failover/lookups.zig)
    OWN_NODE = "txn.own_node"  # `ID HEIGHT SERVER` of the node that load balancing chooses, in a pool with third parties
    PICK = "txn.pick"  # the node of its lane that the relay wants
    PINNED = "txn.pinned"  # that node's server
    PINNED_THIRD_PARTY = "txn.pinned_third_party"  # present if that node is not trusted

    # `backend.screening`.
    INVALID = "txn.invalid"  # the server and the status of a third party's invalid response
    SUSPECTS = "txn.suspects"  # the servers whose invalid responses the request does not explain
    HELD_BACK = "txn.held_back"  # the server of a volunteer's gateway that has not taken the request

    # `retries.transactions`.
    TRANSACTION = "txn.transaction"  # the hash of a transaction that may be resent, or `-` if that is unknown
    DOUBTFUL = "txn.doubtful"  # a node has got it, and has neither accepted nor rejected it
    RESENT = "txn.resent"  # the same hash, once a second node has the request

    # `retries.referrals`.
    RESEND = "txn.resend"  # the request's body, in case the relay has to send it again
    TARGET = "txn.target"  # for REST, also its path and query
    HEADERS = "txn.headers"  # and its headers
    HAS_EXECUTOR = "txn.has_executor"  # the request is from the relay's executor, which can repeat it
    WAITED = "txn.waited"  # ms for which the request has waited for nodes, in all its referrals
    REFERRED = "txn.referred"  # it is a further trip for a request that a lane has referred
    IN_DOUBT = "txn.in_doubt"
    """the server of a response that HAProxy has not inspected, or `=` if a referral is due"""
    ENDED = "txn.ended"  # a Lua action has ended the request, so no further rule may call Lua
    STEERED_TO = "txn.steered_to"  # the server that the relay has chosen for this attempt
    ADVICE = "txn.advice"  # for the executor's next attempt (`contract.attempts`)
    RESENT_TO = "txn.resent_to"  # the id of the node whose response has replaced the first one
    UNAVAILABLE = "txn.unavailable"  # the error response if no node suits the request

    HISTORIC = "txn.historic"  # `retries.history`: a read of something that the node may have pruned
    MAY_LACK = "txn.may_lack"  # the server whose response to such a request may lack some
    MAY_HIDE_GAP = "txn.may_hide_gap"  # the same, and the response may not show that

    ISSUER = "txn.issuer"  # `firewall.tokens`: the server of the node that issued the token

    # `firewall.refusals`.
    BY_GUARD = "txn.by_guard"  # the guard refused the request
    STATUS = "txn.status"
    REASON = "txn.reason"
    CODE = "txn.code"  # the JSON-RPC or gRPC error code
    RETRY = "txn.retry"  # seconds for Retry-After
    ID = "txn.id"  # the JSON-RPC call's id as JSON, or `[` for a batch
    ERROR = "txn.error"  # the JSON-RPC error as JSON, or the gRPC message
    KEY_CLIENT_ID = "txn.key_client_id"  # the client, if it has a valid API key
    REFUSED = "txn.refused"  # the account's refused requests in a minute, by any rule
    EXCUSED = "txn.excused"  # this refusal does not count towards a ban
    REFUSALS = "txn.refusals"  # the client's refusals in the last minute that count towards a ban
    PENALTY = "txn.penalty"  # seconds of the ban to impose
    BANNED = "txn.banned"  # the end of an existing ban
    UNTIL = "txn.until"  # the end of the new ban

    # `caching.cache`.
    CACHE = "txn.cache"  # the cached response, or state that the cache needs later (`guard/cache/`)
    DECIDED = "txn.decided"  # the request has returned with a decision, so this is its last trip
    HITS = "txn.hits"  # the request only reports these hits of the persistent cache (`relay.finalized`)
    FILL = "txn.fill"  # the request is on its second trip, and the first one caches its large response
    RESPONDER = "txn.responder"  # the id and name of the server that responded on a further trip
    STORED = "txn.stored"  # never set: evaluating its sample has an effect, such as storing the response
    SPLIT = "txn.split"  # which calls of a batch are cached, if it is split for that reason

    # `cluster.tips`.
    NEW_TIP = "txn.new_tip"  # this gateway's tip, if it has changed
    PEER_TIP = "txn.peer_tip"  # the pool, and another gateway's tip

    ANNOUNCED = "txn.announced"  # `subscriptions`: the block about to be announced to subscribers

    # `affinity`.
    HASH_KEY = "txn.hash_key"  # the value hashed to pick a node: the client's network, or a random number
    AHEAD = "txn.ahead"  # the server of a node that has a new block, which others may lack
    BALANCED = "txn.balanced"  # the request ignores `WRITTEN_TO`
    WRITING_KEY = "txn.writing_key"  # `Part.UNCROWDED_KEY` of a transaction
    WRITTEN_TO = "txn.written_to"  # the server that has just taken a transaction from the client
    SERVING = "txn.serving"  # the servers that serve the method, if several others do not
    REQUIRED = "txn.required"  # the request requires a block that some nodes may lack
    READS_LOGS = "txn.reads_logs"  # it calls for logs, which nodes may index late
    INDEXED = "txn.indexed"  # the blocks up to which the servers had indexed the logs
    UNINDEXED = "txn.unindexed"  # the servers that may not have indexed the logs that the request reads

    HISTORY_LANE = "txn.history_lane"
    """`pruned`: the lane of the least-pruned nodes, which a lookup by hash has left"""

    # `monotonic`.
    FLOOR = "txn.floor"  # what the client had seen when the request arrived (`Ticket` in `guard/routing/monotonic.zig`)
    FORMER_FLOOR = "txn.former_floor"  # its value for a discarded response, in case no retry is left

    # `hedging`.
    RESPONSE_MS = "txn.response_ms"  # how long the node took, if the response is timed
    SENT_AT = "txn.sent_at"  # when that node got the request, in ms
    HEDGE_DELAY = "txn.hedge_delay"  # ms, until the timer is set
    HEDGE_AT = "txn.hedge_at"  # when the timer expires, in ms
    OVERDUE = "txn.overdue"  # ms since then
    UNBUFFERED = "txn.unbuffered"
    """the request may exceed HAProxy's buffer, so that only the relay can retry it"""
    MOVED = "txn.moved"  # the request was slow, and failed over to a second node

    # `service_routes.rules`.
    RAW_PATH = "txn.raw_path"  # the original path, if it differs only by doubled slashes
    DECODED = "txn.decoded"  # the path that is matched against routes
    MAP_KEY = "txn.map_key"  # the key that is looked up
    SERVICE = "txn.service"  # no route in the settings matches the request
    HOST = "txn.host"  # the Host header, for matching routes with ports
    FLAT = "txn.flat"  # the route for the path without doubled slashes
    WEIGHTED = "txn.weighted"  # the weighted route to pick a target from
    BUCKET = "txn.bucket"  # the random bucket number
    TREATMENT = "txn.treatment"  # the id of the route's treatment
    STRIP = "txn.strip"  # characters to strip from the path
    NEW_PATH = "txn.new_path"  # the path for the node
    PREPEND = "txn.prepend"
    REDIRECT = "txn.redirect"  # the status of the redirect
    X = "txn.x"  # parts of the request that a redirect reuses
    Y = "txn.y"
    LOCATION = "txn.location"
    URL = "txn.url"  # the requested URL
    LOOP = "txn.loop"  # the redirect would lead to that same URL
    QUERY = "txn.query"

    # `service_routes.access`.
    ACCESS = "txn.access"  # which list the treatment has: allow, deny or closed
    NETWORK = "txn.network"  # the listed network that an address is in
    AUTH = "txn.auth"  # the authentication scheme

    # `service_routes.rules`: for the headers that nodes get.
    SCHEME = "txn.scheme"  # the client's scheme, for `Forwarded`
    GIVEN = "txn.given"  # a trusted proxy has set the header
    TO_HOST = "txn.to_host"  # the Host header for the node

    # `providers`.
    NODE = "txn.node"  # the id of the node that was chosen
    UPSTREAM = "txn.upstream"  # how to rewrite its requests (`rewriting.Upstream`)
    TLS_NAME = "txn.tls_name"  # the SNI name, unless the node has only an IP address
    KEY_FORMS = "txn.key_forms"  # the strings to mask in the node's responses (`key_mask`)

    # `providers.quotas`.
    TERMS = "txn.terms"  # the provider's limits (`quotas.Term`)
    METER = "txn.meter"  # the key of the call counter: the node and this process
    NOW = "txn.now"  # seconds since the epoch
    COUNTED = "txn.counted"  # the number of calls in the request
    REFUSAL = "txn.refusal"  # why the request is not sent to the node
    CALLED = "txn.called"  # the request's method counts

    GRPC = "txn.grpc"  # `grpc`: the call goes to the relay or, if it returns from there, to the history lane
    GRPC_WEB = "txn.grpc_web"  # the content type of a gRPC-Web request

    # `health`.
    READY = "txn.ready"  # the number of ready nodes
    WANTED = "txn.wanted"
    LEFT = "txn.left"  # ready minus wanted
