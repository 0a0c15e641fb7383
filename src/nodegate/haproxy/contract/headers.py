"""Internal headers between HAProxy and the relay, which sends requests back on behalf of clients. Only the gateway can
connect to the listeners that trust them.

Each header is named after its constant: `OWN_CALL` is `x-nodegate-own-call`. Old and new processes work together during
an upgrade, so `docs/contract.md` has rules for changing a header."""

PREFIX = "x-nodegate-"

CLIENT = "x-nodegate-client"
"""The client's address."""

PEER = "x-nodegate-peer"
"""The address of the connection that the request came on: the client's, or its proxy's."""

PROTO = "x-nodegate-proto"
"""The client's scheme, if a trusted proxy has reported it."""

ID = "x-nodegate-id"
"""The request id of the client's original HTTP request."""

ROUTE = "x-nodegate-route"
"""The route that the request has matched, in the form `POOL/DEPTH/KIND`. The route's prefix is already stripped from
the path."""

CONNECTION = "x-nodegate-connection"
"""The id of the WebSocket connection that the call came through; empty for plain HTTP."""

CHARGED = "x-nodegate-charged"
"""The guard's token for calls that have reserved part of an API key's quota. The calls are billed once served
(`guard/keys/usage.zig`).

- In a request that passes through the relay, it marks the calls as already reserved, so that the key is not charged
  twice. It is empty if nothing was reserved.
- In a response to the relay, it has the token of a new reservation, which the relay must then bill."""

CLIENT_NETWORK = "x-nodegate-client-network"
"""The client id (`nodegate.model.clients`): based on the client's API key if it has a valid one, and otherwise
its network."""

ACCOUNT = "x-nodegate-account"
"""In HAProxy's response to a gRPC call from the relay: the id of the client against whose limit on open streams the
call counts. It is absent for clients that are exempt from limits."""

POOL = "x-nodegate-pool"
"""The pool that the request is for."""

OWN_CALL = "x-nodegate-own-call"
"""Marks a request to a provider's node as the gateway's own call, not a client's."""

DECLINED = "x-nodegate-declined"
"""Response header with the original HTTP status of a call that a volunteer's gateway has declined."""

LINK = "x-nodegate-link"
"""To the internal frontend that rewrites requests for nodes: how to connect to the node. The value has the name of the
lane's connection settings (`host_header.Link`), and the request's timeout in ms."""

UNREACHED = "x-nodegate-unreached"
"""Marks the response to a request that was never sent, because HAProxy's internal rewriting frontend could not connect
to the node."""

RULE = "x-nodegate-rule"
"""The rule behind one of the gateway's own error responses. This header also goes to clients."""

NODE = "x-nodegate-node"
"""The node that responded to one of the gateway's own requests."""

ANNOUNCED = "x-nodegate-announced"
"""From the relay: the block that it is about to announce to subscribers. The value has the block's number, its hashes,
and the server id and name of a node that has it."""

SHOWN_TO = "x-nodegate-shown-to"
"""From the relay, when it reports a block that it is about to announce to subscribers: the sticky sessions of the
clients that will see the block, or `-` for none. If this header is absent, all clients count as having seen it."""

REORG = "x-nodegate-reorg"
"""From the relay, when it reports a block that it is about to announce to subscribers: 1 if the block replaces ones
that were announced earlier."""

FLOOR = "x-nodegate-floor"
"""To the relay: the client's floor; 0 or empty if none."""

LOG_INDEX = "x-nodegate-log-index"
"""To the relay's main process: asks whether some servers have indexed the logs of a block. The value is
`BLOCK SERVER...`."""

REFERRAL = "x-nodegate-referral"
"""Marks a request in which HAProxy asks the relay for a routing decision, or the relay asks HAProxy for the nodes'
state (see `contract.referrals`). It also marks a client's request that the relay sends again while it makes a routing
decision."""

GRADES = "x-nodegate-grades"
"""Response header with which the relay compares two nodes' responses. It has one digit for each requested item, such as
a transaction, from 0 (not found) to 3 (complete)."""

SERVER = "x-nodegate-server"
"""The name of the server for a request: the one that HAProxy has chosen, or the one that the relay wants for its own
read."""

ANSWERED = "x-nodegate-answered"
"""Response header with the id and name of the server that has responded. For a call from the relay, the discarded
attempts follow. If the relay has pinned the request to one node, the value is only the node's id."""

PICK = "x-nodegate-pick"
"""From the relay: pins a call to one node of its lane, in the form `0 0 =SERVER`. If the lane lacks that node, HAProxy
responds with a 404 that has this header."""

TRIED = "x-nodegate-tried"
"""A request's discarded attempts (`contract.attempts`). In a response, it asks the relay to retry the request."""

PREFERENCE = "x-nodegate-preference"
"""From the relay: which node is to get a call with `prefer_trusted` (`attempts.Preference`)."""

WAITED = "x-nodegate-waited"
"""Milliseconds for which a request has waited for nodes that are behind. The relay sends it with each attempt of a
request that it can retry, and HAProxy returns the new total in the response, so that one time limit covers all
attempts."""

RESENT = "x-nodegate-resent"
"""From the relay: the hash of the request's transaction, which an earlier request may have delivered to a node."""

ONCE = "x-nodegate-once"
"""From the relay: HAProxy must not retry this call, because the relay has to know whether a node has received it."""

URGENT = "x-nodegate-urgent"
"""From the relay: HAProxy puts this call at the front of any queue, because clients' requests or streams wait for its
result."""

BALANCED = "x-nodegate-balanced"
"""From the relay: route this call by plain load balancing for the address in `CLIENT`, even if that client has just
sent a transaction to another node."""

TRUSTED_ONLY = "x-nodegate-trusted-only"
"""From the relay: no third party may get this call, even after a trusted node has refused the connection."""

QUORUM = "x-nodegate-quorum"
"""In a response from the relay: how the nodes of a quorum read have disagreed. HAProxy records it, so that an event is
raised."""

SOURCE = "x-nodegate-source"
"""To the relay: the id of the node that responded. The relay cannot use the public header that names the node, which
may be disabled or contain an alias."""

DECISION = "x-nodegate-decision"
"""The guard's decision on a request that the relay sends back, in base64. If it is absent, HAProxy validates the
request again, and returns the decision in this header."""

RATED = "x-nodegate-rated"
"""Not empty if the request has already been counted for its method's rate limits."""

HEIGHTS = "x-nodegate-heights"
"""The pool's head, its finalized height, and how far back its nodes keep state, blocks and receipts: numbers from the
guard, separated by `|`."""

SIZED = "x-nodegate-sized"
"""To the relay: the policy sets `head.sized_responses`, so responses must not be chunked, and must end with a
newline."""

METERED = "x-nodegate-metered"
"""The pools with nodes whose providers count or limit calls, separated by commas."""

CACHED_CALLS = "x-nodegate-cached-calls"
"""To the relay: one digit per call of a partly cached batch, 1 for a cached call and otherwise 0. The relay splits the
batch accordingly."""

FILL = "x-nodegate-fill"
"""Marks a miss of the head cache that HAProxy fetches through the relay, because the response is expected to exceed
HAProxy's buffer. The value is the guard's opaque description of the miss. The relay sends it back unchanged, so that
the guard can store the response (see `caching.cache`)."""

POOLED = "x-nodegate-pooled"
"""From the relay: the request comes over a pooled keep-alive connection. An HAProxy worker that is stopping after a
reload is allowed to refuse it, because the relay then resends it on a new connection."""

LOGGED = "x-nodegate-logged"
"""In a response from the relay: the request is already in the access log, so HAProxy need not log it again."""

WORKER = "x-nodegate-worker"
"""The process id of the HAProxy that carries the request."""

POLICY_VERSION = "x-nodegate-policy-version"
"""The version of the policy that admitted a WebSocket or an event stream. In a request forwarded to another gateway,
the header has a checksum of the sender's policy version instead."""

HOME_KEY = "x-nodegate-home-key"
"""In a request forwarded to a home gateway: the client's network and the pool, which form the key under which that
gateway is assigned to the client."""

JUDGES_HOMES = "x-nodegate-judges-homes"
"""Marks a health check whose sender learns from heartbeats that a peer's daemon is dead or cut off from the cluster.
A peer of the preceding release that is in that state fails the checks without this header."""

EVENT_STREAM = "x-nodegate-event-stream"
"""To the relay: the request opens an event stream, which the relay must continue from another node if its node
fails."""

GRPC = "x-nodegate-grpc"
"""Why a gRPC call goes through the relay (`nodegate.haproxy.config.relay.grpc`)."""

CALL, STREAM = "call", "stream"
"""The values of the header that says why a gRPC call goes through the relay: it is a short call, or a stream that stays
open."""

HISTORY_RETRY = "x-nodegate-history-retry"
"""From the relay: send this call to the least-pruned nodes, because another node lacked the data."""

RESUMED = "x-nodegate-resumed"
"""From the relay: this call repeats a gRPC lookup, or continues a stream that has lost its node, and so costs its
client nothing."""

PRUNED = "x-nodegate-pruned"
"""Response header of a gRPC call whose node lacks old data that another node has. Its value says how far back the
pool's nodes keep data, in the format of the header `HEIGHTS`."""

SUBSCRIPTION_LIMIT = "x-nodegate-subscription-limit"
"""How many subscriptions and filters the client may have."""

HITS = "x-nodegate-hits"
"""From the relay: the guard's decision, in base64, on calls that were served from the persistent cache, so that HAProxy
can charge the client for them.

The relay adds the header to its response, or sends it in a separate, empty request. HAProxy's response to such a
request has this header only if the calls are within the client's limits."""

UNFINALIZED = "x-nodegate-unfinalized"
"""From the relay: `HASH=HEIGHT` for each requested hash whose block is not finalized yet, so that HAProxy can bypass
the persistent cache for it."""

UNITS = "x-nodegate-units"
"""To the relay: the client's cost units in the last 10 s, which determine its place in the queues."""
