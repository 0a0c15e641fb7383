"""Internal headers between HAProxy and the relay, which sends requests back on behalf of clients. Only the gateway can
connect to the listeners that trust them.

A value is `PREFIX` and its name in lower case. Renaming one breaks an upgrade, unless `compat` has its former name.
"""

PREFIX = "x-nodegate-"

CLIENT = "x-nodegate-client"
"""The client's address."""

PEER = "x-nodegate-peer"
"""The address of the connection that the request came on: the client's, or its proxy's."""

PROTO = "x-nodegate-proto"
"""The client's scheme, if a trusted proxy has reported it."""

ID = "x-nodegate-id"
"""The id of the request that the call came with."""

ROUTE = "x-nodegate-route"
"""The request's route. Its prefix is already stripped."""

CONNECTION = "x-nodegate-connection"
"""The WebSocket that the call came through; empty for others."""

CHARGED = "x-nodegate-charged"
"""Not empty if the request that the call came with was charged to its API key: the start of its receipt
(`guard/keys/usage.zig`). In a response to the relay: the receipt for the call."""

CLIENT_NETWORK = "x-nodegate-client-network"
"""The client id (`nodegate.common.model.clients`): the client's network, unless it has a valid API key."""

ACCOUNT = "x-nodegate-account"
"""In the response to a gRPC call from the relay: the client id that its streams count for; absent if trusted."""

POOL = "x-nodegate-pool"
"""The pool that the request is for."""

OWN_CALL = "x-nodegate-own-call"
"""On the way to a provider's node: the gateway has made this call, and no client."""

DECLINED = "x-nodegate-declined"
"""On the way from a volunteer's gateway: the original status of a call that it has declined."""

RULE = "x-nodegate-rule"
"""The rule behind one of the gateway's own error responses. This header also goes to clients."""

NODE = "x-nodegate-node"
"""The node that responded to one of the gateway's own requests."""

ANNOUNCED = "x-nodegate-announced"
"""The block about to be announced to subscribers: its number, its hashes, and the `ANSWERED` of a node that has it."""

SHOWN_TO = "x-nodegate-shown-to"
"""With `ANNOUNCED`: the sessions of the clients that see the block, or `-` for none. Without it, all clients do."""

REORG = "x-nodegate-reorg"
"""With `ANNOUNCED`: 1 if the block replaces others that were announced."""

FLOOR = "x-nodegate-floor"
"""To the relay: the newest block that the client is known to have seen; 0 or empty if none."""

LOG_INDEX = "x-nodegate-log-index"
"""To the relay's main process: a block, and the servers that have to be checked for its logs."""

REFERRAL = "x-nodegate-referral"
"""The body is a message of `contract.referrals`. On a client's request: a further trip for one that a lane has referred."""

GRADES = "x-nodegate-grades"
"""In the response on such a trip: how complete the result of each lookup is."""

SERVER = "x-nodegate-server"
"""The server that HAProxy has chosen."""

ANSWERED = "x-nodegate-answered"
"""The id and name of the server that has responded. For a call from the relay, the discarded attempts follow. With
`PICK`, it is only the node's id."""

PICK = "x-nodegate-pick"
"""`0 0 =SERVER`: the call is for this node of its lane. If the lane lacks it, the response has this header.

A relay of 0.6.0 also sends `SEED POSITION`, possibly with ` primary`. The response's header then lists the lane: the number
of its nodes, and their names."""

TRIED = "x-nodegate-tried"
"""A request's discarded attempts (`contract.attempts`). In a response, it asks the relay's executor for another one."""

WAITED = "x-nodegate-waited"
"""Milliseconds for which a request has waited for nodes that are behind. The executor, and only it, sends this header
with each attempt. The response has the new total."""

RESENT = "x-nodegate-resent"
"""From the relay: the hash of the request's transaction, which an earlier request may have delivered to a node."""

ONCE = "x-nodegate-once"
"""From the relay: its own call must not be retried, because it has to know whether a node has got it."""

URGENT = "x-nodegate-urgent"
"""From the relay: its own call goes to the front of any queue, because admitted requests or streams wait for it."""

BALANCED = "x-nodegate-balanced"
"""From the relay: its own call goes where load balancing sends `CLIENT`, even if that has just written to another node."""

TRUSTED_ONLY = "x-nodegate-trusted-only"
"""From the relay, in a pool with third parties: none of them may get its own call, even after a refused connection."""

QUORUM = "x-nodegate-quorum"
"""How the nodes of a quorum read have disagreed, for an event."""

SOURCE = "x-nodegate-source"
"""To the relay: the id of the node that responded. The header for clients may be disabled, or show an alias."""

DECISION = "x-nodegate-decision"
"""The guard's decision on a returning request, in base64. Without it, HAProxy validates the request again, and its
response has this header."""

RATED = "x-nodegate-rated"
"""Not empty if the request has already been counted for its method's rate limits."""

HEIGHTS = "x-nodegate-heights"
"""The heights of the pool's nodes, as known to the guard."""

SIZED = "x-nodegate-sized"
"""The request's policy has `head.sized_responses`."""

METERED = "x-nodegate-metered"
"""The pools with nodes whose providers count or limit calls, separated by commas."""

CACHED_CALLS = "x-nodegate-cached-calls"
"""Which calls of a batch are cached (0 or 1 for each), if it is split for that reason."""

FILL = "x-nodegate-fill"
"""The cache's state of a request whose large response it will store (`caching.cache`)."""

POOLED = "x-nodegate-pooled"
"""From the relay: if an old worker refuses this request, the relay sends it again on a new connection."""

LOGGED = "x-nodegate-logged"
"""The response is already in the access log."""

WORKER = "x-nodegate-worker"
"""The process id of the HAProxy that carries the request."""

POLICY_VERSION = "x-nodegate-policy-version"
"""The version of the policy that admitted a WebSocket or an event stream. To another gateway: its checksum."""

HOME_KEY = "x-nodegate-home-key"
"""To another gateway: the client and pool whose home it is."""

JUDGES_HOMES = "x-nodegate-judges-homes"
"""In a check of another gateway: the sender decides itself whether that gateway is dead or cut off."""

EVENT_STREAM = "x-nodegate-event-stream"
"""To the relay: the request opens an event stream, which has to outlive its node."""

GRPC = "x-nodegate-grpc"
"""Why a gRPC call goes through the relay (`nodegate.haproxy.config.relay.grpc`)."""

CALL, STREAM = "call", "stream"
"""The values of `GRPC`: a short call, or a stream that stays open."""

HISTORY_RETRY = "x-nodegate-history-retry"
"""The call is for the least-pruned nodes, because another node did not have the data."""

PRUNED = "x-nodegate-pruned"
"""Response header of a gRPC call whose node lacks old data that another node has. Its value is as for `HEIGHTS`."""

SUBSCRIPTION_LIMIT = "x-nodegate-subscription-limit"
"""How many subscriptions and filters the client may have."""

HITS = "x-nodegate-hits"
"""From the relay: the decision on the calls that it has served from the cache, in base64. It comes with their
response, or in a request that reports them. HAProxy's response to that has this header if it admits them."""

UNFINALIZED = "x-nodegate-unfinalized"
"""From the relay: `HASH=HEIGHT` for each requested hash that is not final yet."""

UNITS = "x-nodegate-units"
"""To the relay: the client's cost units in the last 10 s, which determine its place in the queues."""
