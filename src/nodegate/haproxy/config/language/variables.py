"""The variables of HAProxy's program.

A name means one thing in all of the configuration and in the programs in Lua, because the rules of a frontend share them.
"""

from __future__ import annotations

from enum import StrEnum


class Var(StrEnum):
    """What each one says, beside the module that it is for in the first place. Others may write it, too: search `set.*Var.NAME`.

    Those that begin with `sess` hold for a connection, the others for a request and its answer."""

    # `frontends`: who asks, and which pool it is for.
    SESS_CLIENT = "sess.client"  # the address of the connection, as text
    SESS_WHO = "sess.who"  # how that client is counted: an IPv6 client by its /64
    CLIENT = "txn.client"  # who asks: the connection's address, or what trusted proxies say
    ROUTE = "txn.route"  # what a map of routes says: POOL/DEPTH/KIND
    POOL = "txn.pool"
    DEPTH = "txn.depth"  # segments of the path to cut
    POLICY = "txn.policy"  # the name of the policy that holds (`firewall.policies`); not there in pools without one
    VERDICT = "txn.verdict"  # served or refused, for the log

    # `log_format`.
    AT = "txn.at"  # when the request came, in ms
    BODY = "txn.body"  # the beginning of the body
    PATH = "txn.path"  # the path as the client wrote it

    # `origin`: what a proxy in front says.
    REQUEST_ID = "txn.request_id"
    BELIEVED = "txn.believed"  # the proxy is trusted
    PROTO = "txn.proto"  # how the client spoke, http or https

    # `firewall.counters`.
    SESS_CONNECTIONS = "sess.connections"  # those of the client

    # `firewall.rules`.
    LINE = "txn.line"  # the guard's verdict (`nodegate.haproxy.guard.verdict`)
    CORS = "txn.cors"  # what Access-Control-Allow-Origin is to say
    WHO = "txn.who"  # how the client is counted where proxies are trusted
    SIZE = "txn.size"  # bytes of the buffered request without its trailers
    SPENT = "txn.spent"  # what is used of the limit that is looked at
    METHOD = "txn.method"  # the method's name
    RATED = "txn.rated"  # the key of the method's counters, where it has rates
    PAIR = "txn.pair"  # account and method, where they have some
    RULE = "txn.rule"  # the one behind a refusal, which ends the frontend's rules, or behind a node's failure

    # `own_service`.
    CONNECTION = "txn.connection"  # the WebSocket that the call came through

    # `firewall.shedding`: numbers of requests.
    IN_LANE = "txn.in_lane"  # queued or at a node
    AT_NODES = "txn.at_nodes"  # not queued, this one included
    BACKLOG = "txn.backlog"  # found a queue, and are unfinished
    COMPLETED = "txn.completed"  # found a queue, and were completed recently

    # `firewall.history`.
    OLDER = "txn.older"  # path and query of a read that the node may have pruned
    HEADERS = "txn.headers"  # its headers
    ASKED = "txn.asked"  # its body
    NOTHING = "txn.nothing"  # the node has nothing for it

    ISSUER = "txn.issuer"  # `firewall.tokens`: the server of the node that issued the token

    # `firewall.refusals`.
    BY_GUARD = "txn.by_guard"  # it was the guard that refused
    STATUS = "txn.status"
    REASON = "txn.reason"
    CODE = "txn.code"  # JSON-RPC's
    RETRY = "txn.retry"  # seconds after which to come back
    ID = "txn.id"  # that of the JSON-RPC call, as JSON, or `[` for a batch
    ERROR = "txn.error"  # JSON-RPC's, as JSON; gRPC's, as text
    REFUSALS = "txn.refusals"  # the account's within a minute that count towards a ban
    PENALTY = "txn.penalty"  # seconds of the ban that is due
    BANNED = "txn.banned"  # until when the client is banned already
    UNTIL = "txn.until"  # until when it is from now on

    # `firewall.cache`.
    ANSWER = "txn.answer"  # the answer, or what the cache needs of the request later on (`guard/cache.zig`)
    KEPT = "txn.kept"  # nothing: the answer is kept while this would be set
    DIVIDED = "txn.divided"  # which calls of a batch have answers, where it is divided for them

    TOLD = "txn.told"  # `subscriptions`: the block that subscribers are about to hear of

    # `affinity`.
    HOME = "txn.home"  # the client whose node the request goes to, or a lot
    AHEAD = "txn.ahead"  # the server of a node that has a new block, which others may lack

    # `backends`.
    MOVED = "txn.moved"  # the request waited too long, and was given to a second node

    # `service_routes.rules`.
    CAME = "txn.came"  # the path as it came, where only slashes are doubled in it
    DECODED = "txn.decoded"  # the path that routes are compared with
    PLACE = "txn.place"  # the key that is looked up
    SERVICE = "txn.service"  # no route of the file takes the request
    HOST = "txn.host"  # the Host header, as routes with ports are compared with it
    FLAT = "txn.flat"  # the route for the path without doubled slashes
    LOT = "txn.lot"  # the shared route that a lot is drawn for
    DRAWN = "txn.drawn"  # the number of the lot
    HOW = "txn.how"  # the treatment of the request
    CUT = "txn.cut"  # characters to cut from the path
    REST = "txn.rest"  # the path for the node
    PREPEND = "txn.prepend"
    REDIRECT = "txn.redirect"  # the status of the redirect
    X = "txn.x"  # what a redirect takes over of the request
    Y = "txn.y"
    LOCATION = "txn.location"
    HERE = "txn.here"  # the place that was asked for
    AGAIN = "txn.again"  # the redirect would lead to that very place
    QUERY = "txn.query"

    # `service_routes.access`.
    ACCESS = "txn.access"  # which list the treatment has: allow, deny or closed
    NETWORK = "txn.network"  # the listed network that an address is in
    AUTH = "txn.auth"  # the authentication scheme

    # `service_routes.rules`: for the headers that nodes get.
    SCHEME = "txn.scheme"  # how the client spoke, as `Forwarded` has it
    GIVEN = "txn.given"  # a trusted proxy has set the header
    TO_HOST = "txn.to_host"  # the Host header for the node

    # `providers`.
    NODE = "txn.node"  # the id of the node that was chosen
    UPSTREAM = "txn.upstream"  # what its requests look like (`providers.Upstream`)
    TLS_NAME = "txn.tls_name"  # the node's, where it is no IP address
    KEY_FORMS = "txn.key_forms"  # the strings to mask in the node's responses (`key_mask`)

    # `provider_terms`.
    TERMS = "txn.terms"  # what the node's provider grants (`provider_terms.Term`)
    METER = "txn.meter"  # the node and this process, for which calls are counted
    NOW = "txn.now"  # seconds since the epoch
    COUNTED = "txn.counted"  # calls of the request
    REFUSAL = "txn.refusal"  # why the node does not get it
    CALLED = "txn.called"  # what the request calls

    GRPC = "txn.grpc"  # `grpc`: the service for gRPC has the call; of calls that come back: nodes with history do
    GRPC_WEB = "txn.grpc_web"  # the content type of a gRPC-Web request

    # `health`.
    READY = "txn.ready"  # nodes that are
    WANTED = "txn.wanted"
    LEFT = "txn.left"  # how many more there are than wanted
