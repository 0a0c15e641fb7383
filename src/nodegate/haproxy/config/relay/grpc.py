"""gRPC: which calls go through the relay, and how they return.

A gRPC response ends with its status, in trailers. HAProxy forwards those, but it cannot write them once a response has
begun, nor convert them to gRPC-Web for browsers. So the relay (`nodegate.chains.rebased_grpc.relay`) handles gRPC-Web calls,
long-lived streams, and lookups, which it repeats if another node may have the data. It sends each call back as plain
gRPC through an internal listener, where it is validated, counted, logged and forwarded like any other request of its
client.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.backend.error_responses import http_errors
from nodegate.haproxy.config.firewall import api_keys, bans, uploads
from nodegate.haproxy.config.firewall.counters import TRACK_METHOD
from nodegate.haproxy.config.firewall.policies import limit
from nodegate.haproxy.config.frontend.client_address import UNMAPPED
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    IS_GRPC_POOL,
    cond,
    from_guard,
    if_equals,
    if_found,
    if_guard,
    if_outcome,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import (
    NO_DELAY,
    NO_REUSE,
    Backend,
    Words,
    milliseconds,
    stick_table,
    words,
)
from nodegate.haproxy.config.relay.handover import relay_backend, with_fallback_lines
from nodegate.haproxy.config.relay.subscriptions import limit_key
from nodegate.haproxy.config.retries import history
from nodegate.haproxy.contract import frontends
from nodegate.haproxy.contract.decision import Outcome, Part, RefusalField, TrustNeed
from nodegate.haproxy.contract.errors import Style
from nodegate.haproxy.contract.grpc import GRPC_RESPONSE_HEADERS
from nodegate.haproxy.contract.headers import (
    ACCOUNT,
    CALL,
    CLIENT,
    CLIENT_NETWORK,
    DECISION,
    GRPC,
    HISTORY_RETRY,
    PICK,
    PRUNED,
    RESUMED,
    SOURCE,
    STREAM,
    SUBSCRIPTION_LIMIT,
    TRIED,
)
from nodegate.haproxy.contract.limits import MAX_PREFERRED_IN_RELAY
from nodegate.haproxy.contract.samples import WITHOUT_LIMITS
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import HISTORY_LANE
from nodegate.model.runtime_maps import HAS_HISTORY

BACKEND = "grpc:"
"""The name of the backend that hands gRPC calls to the relay. Its server is not a node."""

OPTIONAL_BACKEND = f"{BACKEND}optional"
"""The name of the backend for the gRPC calls that can do without the relay: lookups and small transaction executions.
They bypass the relay while it is down."""

PREFERRED_BACKEND = f"{BACKEND}preferred"
"""The name of the backend for gRPC calls with `prefer_trusted` (`retries.preference`). They too bypass the relay while
it is down, but are not sent again if it dies with them."""

MAX_OPTIONAL_RATE = 500
"""The maximum calls per second that go through `OPTIONAL_BACKEND`. Further ones go straight to a node, so that the
relay does not limit a pool's throughput."""

MAX_OPTIONAL_CLIENT_RATE = 100
"""The maximum calls per second from one address that go through `OPTIONAL_BACKEND`, so that a busy client leaves
capacity for others."""

_OPTIONAL = "optional"
"""The value of `txn.grpc` for calls that go through `OPTIONAL_BACKEND`. Its other values are `CALL`, `STREAM` and
`TrustNeed.PREFERRED`."""

_IS_PREFERRED = cond(from_guard(Part.TRUST), "-m", "str", TrustNeed.PREFERRED)

FRONTEND = frontends.GRPC
"""The name of the frontend through which the relay sends gRPC calls back to HAProxy, on their way to a node."""

MAX_STREAMS = 50
"""Concurrent calls per HTTP/2 connection. A gRPC client uses one connection for all calls, and some stay open."""

MAX_PAUSE_SECONDS = 330.0
"""How long a client may leave a stream unread, as an indexer does while its database is busy."""

_PAUSE_FACTOR = 11
"""The factor that scales the default `client_timeout` to `MAX_PAUSE_SECONDS`."""

EXPOSED_HEADERS = "grpc-status, grpc-message, grpc-status-details-bin, *"
"""Response headers that cross-origin pages may read, including all that nodes send."""


def if_admitted() -> Words:
    """The condition that a call goes to a node: the guard has allowed it, and no rate limit, ban or other check in
    HAProxy has refused it."""
    return (*if_outcome(Outcome.ALLOWED, Outcome.OTHER_LANE, Outcome.EXTRA_RULES), *unless_found(Var.RULE))


def call_lines() -> Iterator[Words]:
    """Yield the rules that make HAProxy's own errors valid gRPC responses (trailers-only): they get HTTP status 200,
    and the content type of gRPC or gRPC-Web, whichever the client uses."""
    rule = "http-after-response"
    web = cond("req.hdr(content-type)", "-i", "-m", "beg", "application/grpc-web")
    yield set_var(Var.GRPC_WEB, "req.hdr(content-type)", IS_GRPC_POOL, *web)
    own = (*cond("res.hdr(grpc-status)", "-m", "found"), "!", *cond("res.hdr(content-type)", "-m", "found"))
    yield words(rule, "set-status", 200, "if", *own)
    yield words(rule, "set-header", "content-type", f"%[var({Var.GRPC_WEB},application/grpc)]", "if", *own)


def pause_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield a frontend's lines that let the reader of a gRPC stream pause.

    HAProxy 2.8 has only one timeout for all of a frontend's clients, and a stalled response keeps its slot at a node.
    So on 2.8 the timeout is raised only if all pools speak gRPC, and in proportion to the operator's `client_timeout`.
    """
    lasting = _lasting_paths(gateway)
    usual = gateway.settings.gateway.client_timeout
    if not lasting or usual >= MAX_PAUSE_SECONDS:
        return
    is_stream = cond("path", "-m", "end", *lasting)
    yield words(".if", "version_atleast(2.9)")
    yield words("http-request", "set-timeout", "client", milliseconds(MAX_PAUSE_SECONDS), "if", *is_stream)
    if len(gateway.grpc) == len(gateway.pools) and gateway.services is None:
        yield words(".else")
        yield words("timeout", "client", milliseconds(min(MAX_PAUSE_SECONDS, _PAUSE_FACTOR * usual)))
    yield words(".endif")


def _lasting_paths(gateway: GatewaySpec) -> list[str]:
    return sorted({path for pool in gateway.grpc for path in gateway.traffic_of(pool).lasting})


def exposed_headers_line() -> Words:
    """Return the rule that lets cross-origin pages read the gRPC status headers. It must follow `rules.cors_lines`."""
    expose = ("set-header", "Access-Control-Expose-Headers", EXPOSED_HEADERS)
    return words("http-after-response", *expose, "if", *if_found(Var.CORS), IS_GRPC_POOL)


def relay_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that select the gRPC calls which go through the relay: gRPC-Web calls, long-lived streams,
    lookups, the transactions that clients will look up, and calls that prefer trusted nodes.

    HAProxy itself refuses invalid calls and those of banned clients, so that the relay never reads their bodies. The
    other calls are rate limited and logged only when the relay sends them back to HAProxy.
    """
    traffic = [gateway.traffic_of(pool) for pool in gateway.grpc]
    lasting = _lasting_paths(gateway)
    historic = sorted({path for each in traffic for path in each.historic})
    posted = (IS_GRPC_POOL, *cond("method", "POST"))
    handed = if_found(Var.GRPC)
    yield from _optional_lines(gateway)
    has_room = cond(f"be_conn({PREFERRED_BACKEND})", "lt", MAX_PREFERRED_IN_RELAY)
    for pool in _mixed_pools(gateway):
        is_preferred = (*_IS_PREFERRED, *if_equals(Var.POOL, pool), *posted)
        yield words("http-request", f"unset-var({Var.GRPC})", "if", *handed, *is_preferred)
        yield set_var(Var.GRPC, f"str({TrustNeed.PREFERRED})", *is_preferred, *has_room)
    yield set_var(Var.GRPC, f"str({CALL})", *posted, *if_found(Var.GRPC_WEB))
    for pool in gateway.grpc:
        if historic and HISTORY_LANE in gateway.guarded.lanes(pool):
            is_historic = (*cond("path", *historic), *if_equals(Var.POOL, pool))
            yield set_var(Var.GRPC, f"str({CALL})", *posted, *is_historic, *history.if_nodes_differ(pool))
    if lasting:
        yield set_var(Var.GRPC, f"str({STREAM})", *posted, *cond("path", *lasting))
    if gateway.policies:
        keep = ("http-request", f"unset-var({Var.GRPC})", "if", *handed)
        # A gRPC call that the guard refuses normally skips the relay, but not if it is merely too large. gRPC-Web's
        # base64 adds a third, so the size is checked again after the relay has decoded the body.
        too_large = cond(f"var({Var.DECISION}),field({RefusalField.RULE},|)", "-m", "str", "body-size")
        yield words(*keep, *if_outcome(Outcome.REFUSED), "!", *too_large)
        yield words(*keep, *bans.if_address_banned(gateway))
        for is_banned in bans.key_ban_conditions():
            yield words(*keep, *is_banned)
    yield from _handover_lines()


def _optional_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that send lookups and small transaction executions through the relay while it has capacity. Another
    node may have what a lookup lacks, and even a pool's only node knows a transaction only after it has returned it."""
    own_rate = f"var({gateway.client_network}),table_http_req_rate({OPTIONAL_BACKEND})"
    has_room = (
        *cond(f"be_sess_rate({OPTIONAL_BACKEND})", "lt", MAX_OPTIONAL_RATE),
        "!",
        *cond(own_rate, "ge", MAX_OPTIONAL_CLIENT_RATE),
    )
    for pool in _sharing_pools(gateway):
        traffic = gateway.traffic_of(pool)
        here = (*if_equals(Var.POOL, pool), *cond("method", "POST"))
        is_lookup = (*here, *cond("path", *sorted(traffic.historic)), *has_room)
        is_execution = (*here, *cond("path", *sorted(traffic.executes)), *has_room)
        yield set_var(Var.GRPC, f"str({_OPTIONAL})", *is_lookup)
        yield from uploads.wait_lines(gateway, *is_execution, *if_admitted())
        yield set_var(Var.GRPC, f"str({_OPTIONAL})", *is_execution, *cond("internal.htx.has_eom"))


def _sharing_pools(gateway: GatewaySpec) -> list[str]:
    return [
        pool
        for pool in gateway.grpc
        if gateway.guarded.of(pool) is not None
        and gateway.pool(pool).retries
        and gateway.traffic_of(pool).executes
    ]


def _mixed_pools(gateway: GatewaySpec) -> list[str]:
    return [pool for pool in gateway.mixed if pool in gateway.grpc]


def destination_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the `use_backend` rules for the calls that `relay_lines` has selected."""
    if _sharing_pools(gateway):
        yield words("use_backend", OPTIONAL_BACKEND, "if", *if_equals(Var.GRPC, _OPTIONAL))
    if _mixed_pools(gateway):
        yield words("use_backend", PREFERRED_BACKEND, "if", *if_equals(Var.GRPC, TrustNeed.PREFERRED))
    yield words("use_backend", BACKEND, "if", *if_found(Var.GRPC))


def late_relay_lines(*when: str) -> Iterator[Words]:
    """Yield the rules that divert a gRPC call to the relay under the condition `when`, although it has already been
    admitted for a node."""
    yield set_var(Var.GRPC, f"str({CALL})", *when)
    yield from _handover_lines()


def _handover_lines() -> Iterator[Words]:
    yield words("http-request", "set-log-level", "silent", "if", *if_found(Var.GRPC))
    yield words("http-request", "allow", "if", *if_found(Var.GRPC))


def backends(gateway: GatewaySpec) -> Iterator[Backend]:
    """Yield the backends that hand gRPC calls to the relay. They need no real timeout, because a lane's timeout applies
    when the call comes back through HAProxy."""
    if not gateway.grpc:
        return
    lines: tuple[Words, ...] = (
        words("timeout", "server", "1d"),
        NO_DELAY,
        *http_errors(Style.GRPC),
    )
    headers = {
        GRPC: f"%[var({Var.GRPC})]",
        CLIENT_NETWORK: f"%[var({gateway.client_network if gateway.policies else gateway.client})]",
        # Send the source address that the guard saw, even if it is a trusted proxy's: the call comes back with that
        # proxy's headers, from which the guard finds the client again.
        CLIENT: f"%[src,concat(),{UNMAPPED}]",
    }
    # Identify a client with an API key to the relay by its key instead of its address. The rule is conditional, because
    # only the guard knows keys, and it does not run for pools without a policy.
    if gateway.policies:
        client_id = f"%[{from_guard(Part.KEY_CLIENT_ID)}]"
        lines += (
            words(
                "http-request", "set-header", CLIENT_NETWORK, client_id, "if", *if_guard(Part.KEY_CLIENT_ID)
            ),
            *api_keys.stream_lines(),
        )
    if _mixed_pools(gateway):
        # A large request may leave no buffer space for the decision. It then goes to the trusted nodes only.
        lines += (
            words("http-request", "strict-mode", "off"),
            words(
                "http-request", "set-header", DECISION, f"%[var({Var.DECISION}),base64]", "if", *_IS_PREFERRED
            ),
        )
    reuse = words("http-reuse", "always")
    yield relay_backend(BACKEND, gateway, headers, reuse, *lines)

    def bypassing(name: str, *own: Words) -> Backend:
        relay = relay_backend(name, gateway, headers | {GRPC: CALL}, *lines, *own)
        # The relay removes these internal headers, but it may be bypassed.
        removals = (words("http-response", "del-header", header) for header in GRPC_RESPONSE_HEADERS)
        sockets = (gateway.paths.subscriptions_socket, gateway.paths.grpc_socket)
        return Backend(name=name, lines=with_fallback_lines((*relay.lines, *removals), *sockets))

    if _sharing_pools(gateway):
        # Reuse the method's stick counter slot: the method is counted only when the relay sends the call back.
        track = words("http-request", f"track-sc{TRACK_METHOD}", f"var({gateway.client_network})")
        yield bypassing(OPTIONAL_BACKEND, reuse, stick_table(48, "10k", "2s", "http_req_rate(1s)"), track)
    if _mixed_pools(gateway):
        yield bypassing(PREFERRED_BACKEND, *NO_REUSE, words("http-request", "disable-l7-retry"))


def return_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules for the internal headers of a gRPC call that comes back from the relay.

    Request headers say whether the call is a repeat, and which nodes it must go to. Response headers name the
    responding node, and say whether it has pruned old data. They also give the relay the client's id and maximum number
    of streams, unless the client is exempt from limits.
    """
    yield set_var(Var.GRPC, f"req.hdr({HISTORY_RETRY})")
    yield set_var(Var.PICK, f"req.hdr({PICK})")
    yield set_var(Var.TRIED, f"req.fhdr({TRIED})")
    yield set_var(Var.RESUMED, f"req.hdr({RESUMED})")
    rule = ("http-after-response", "set-header")
    for pool in gateway.grpc:
        if HISTORY_LANE in gateway.guarded.lanes(pool):
            is_pruned = (*history.if_nodes_differ(pool), "!", *history.if_node_has(pool, HAS_HISTORY))
            yield words(
                *rule,
                PRUNED,
                f"%[var({Var.POOL}),nodegate_heights]",
                "if",
                *if_equals(Var.POOL, pool),
                *is_pruned,
            )
    yield words(*rule, SOURCE, f"%[{gateway.node}]")
    # Nodes must not be able to forge this internal header.
    yield words("http-response", "del-header", PRUNED)
    counted = cond(from_guard("account"), "-m", "found")
    if gateway.policies:
        yield words(*rule, ACCOUNT, f"%[{from_guard(Part.CLIENT_ID)}]", "if", *counted)
    for policy in gateway.policies:
        maximum = limit(f"str({limit_key(policy.name)})")
        yield words(*rule, SUBSCRIPTION_LIMIT, f"%[{maximum}]", "if", *counted, *gateway.under(policy))


def resumed_limits_line() -> Words:
    """Return the rule that exempts a repeated call or a resumed stream from its client's rate and concurrency limits.
    It must follow the rule in which the guard validates the call."""
    return set_var(Var.DECISION, f"var({Var.DECISION}),{WITHOUT_LIMITS}", *if_found(Var.RESUMED))
