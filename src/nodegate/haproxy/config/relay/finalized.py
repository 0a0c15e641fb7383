"""Calls about finalized blocks: the relay serves them from its persistent cache. See docs/decisions/caching.md.

A miss returns through the frontend `calls`, where it is charged and logged like any request. For a hit, the relay's
response has a header with the method and cost, by which HAProxy charges and logs it. Hits within a split batch or a
large body have not passed the client's limits yet, so the relay first sends HAProxy a request without a body that
states their cost.
"""

from __future__ import annotations

from pathlib import Path

from nodegate.haproxy.config.caching.cache import FILL_BACKEND
from nodegate.haproxy.config.firewall.counters import TRACK_LONG, TRACK_METHOD, TRACK_SHORT
from nodegate.haproxy.config.firewall.policies import EnforcedPolicy
from nodegate.haproxy.config.frontend.proxy_headers import REQUEST_ID
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    from_guard,
    if_found,
    if_route,
    set_var,
)
from nodegate.haproxy.config.language.responses import return_action
from nodegate.haproxy.config.language.syntax import NO_REUSE, Backend, Frontend, Words, words
from nodegate.haproxy.config.relay.handover import (
    FALLBACK,
    charge_hit_lines,
    stopping_lines,
    unbilled_error_line,
    with_fallback_lines,
)
from nodegate.haproxy.contract import frontends
from nodegate.haproxy.contract.decision import Outcome, Part, Route, internal_call_line
from nodegate.haproxy.contract.headers import DECISION, HITS, POOL, SERVER, SOURCE, UNFINALIZED, UNITS
from nodegate.haproxy.contract.limits import EVIDENCE_TIMEOUT
from nodegate.haproxy.contract.variables import Var

BACKEND = "bodies:finalized."
"""The name prefix of the backends that lead to the relay, but bypass it while it is down. Each policy has one."""


REPORTS_BACKEND = "hit_reports"

MIN_FREE_BYTES = 3400
"""Bytes of HAProxy's buffer that must be free for the internal headers to the relay. A request that leaves less is
handled as a large body."""

IF_ROOM = cond("internal.htx.free", "ge", MIN_FREE_BYTES)

MAX_EVIDENCE_CONNECTIONS = 1000


def if_finalized() -> Words:
    """Return the condition that a request goes to the relay, but may go straight to a node while the relay is down.
    This covers calls for the persistent cache, validators' calls, and reads with large results, if HAProxy's buffer has
    room for the internal headers."""
    return (*if_route(Route.FINALIZED, Route.VALIDATOR, Route.HELD), *IF_ROOM)


def if_broadcast() -> Words:
    """Return the condition that the relay is to broadcast a REST request. While the relay is down, the request goes to
    a single node, which is better than none."""
    return if_route(Route.REST_BROADCAST)


def source_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Return the rules that name the responding node in a header of each response to the relay. The persistent cache
    stores that name with the entry."""
    # Keep the header that names the responding node if the response comes through the backend that caches large
    # responses: that backend's server is not the node.
    is_named = cond("be_name", "-m", "str", FILL_BACKEND)
    is_resent = if_found(Var.RESENT_TO)
    return (
        words("http-after-response", "set-header", SOURCE, f"%[{gateway.node}]", "unless", *is_named),
        # If HAProxy has replaced the first node's response with another's, name the second node in the header. The
        # persistent cache has a different node confirm each result, and with the wrong name it could ask a node to
        # confirm its own.
        words("http-after-response", "set-header", SOURCE, f"%[var({Var.RESENT_TO})]", "if", *is_resent),
        # Nodes must not be able to forge these internal headers.
        *(words("http-response", "del-header", name) for name in (HITS, UNFINALIZED)),
    )


def hit_lines() -> tuple[Words, ...]:
    """Return the rules that charge hits of the persistent cache, and remove the relay's internal response headers.
    Every backend whose responses may come from that cache needs them."""
    hit = cond(f"res.hdr({HITS})", "-m", "found")
    return (
        words("http-response", f"set-var({Var.DECISION})", f"res.fhdr({HITS}),b64dec", "if", *hit),
        *charge_hit_lines(*hit),
        words(
            "http-response", "lua.nodegate_unfinalized", "if", *cond(f"res.hdr({UNFINALIZED})", "-m", "found")
        ),
        *(words("http-response", "del-header", name) for name in (HITS, UNFINALIZED, SOURCE)),
    )


def report_lines() -> tuple[Words, ...]:
    """Return the rule that recognises a request by which the relay has HAProxy charge a client for hits of the
    persistent cache. Such a request goes to no node. It must run before the frontend `calls` removes the internal
    headers."""
    return (set_var(Var.HITS, f"req.fhdr({HITS}),b64dec"),)


def reports_backend() -> Backend:
    """Build the backend that charges a client for calls which the relay has found in the persistent cache, and logs
    them.

    The relay states the calls' cost in a request without a body. If that exceeds the client's rate limit, HAProxy
    responds with 429 and logs nothing. The relay then sends the calls to HAProxy as if they were uncached, so that the
    client gets the usual refusal in its API's format.
    """
    refused = ("if", *if_found(Var.RULE))
    lines = (
        words("http-request", "set-log-level", "silent", *refused),
        words("http-request", *return_action(429, {}), *refused),
        set_var(Var.DECISION, f"var({Var.HITS})"),
        set_var(Var.VERDICT, "str(served)"),
        words("http-request", f"sc-add-gpc(0,{TRACK_SHORT})", from_guard(Part.COST)),
        words("http-request", f"sc-add-gpc(0,{TRACK_LONG})", from_guard(Part.COST)),
        words("http-request", f"sc-inc-gpc(0,{TRACK_METHOD})"),
        words("http-request", *return_action(200, {HITS: 1})),
    )
    return Backend(name=REPORTS_BACKEND, lines=lines)


def with_fallback(
    gateway: GatewaySpec,
    policy: EnforcedPolicy,
    relay: Backend,
    socket: Path | None = None,
    *,
    reuses: bool = True,
) -> Backend:
    """Return a variant of the backend `relay` that sends requests on to a node while the relay is down.

    HAProxy does so by retrying the request on a second server. That retry also covers an idle connection that the relay
    has just closed, so connections to the relay are reused. For REST APIs they are not reused: a request that the relay
    is to broadcast may exceed HAProxy's buffer, and so could not be retried.

    - `socket`: the relay's socket; by default the one that it shares with its workers.
    - `reuses`: false if some requests may not be retried, and so need a new connection.
    """
    direct = f"%[var({Var.DECISION}),regsub(^..,{Outcome.EXTRA_RULES}),base64]"
    replaced: tuple[Words, ...] = ()
    is_direct = cond("srv_name", "-m", "beg", FALLBACK)
    reuse: tuple[Words, ...] = ()
    if reuses and not policy.is_rest:
        replaced = NO_REUSE
        reuse = (words("http-reuse", "always"),)
    lines = (
        *(line for line in relay.lines if line[:2] not in replaced),
        *reuse,
        # A large request may leave no buffer space for the two internal headers that are set next. With strict mode
        # off, HAProxy omits them instead of failing the request. The relay can do without them; only the fallback that
        # bypasses a dead relay cannot.
        words("http-request", "strict-mode", "off"),
        words("http-request", "set-header", DECISION, direct),
        words("http-request", "set-header", UNITS, f"%[sc_gpc_rate(0,{TRACK_SHORT})]"),
        words("http-response", "set-log-level", "silent", "if", *is_direct),
        unbilled_error_line(*is_direct),
    )
    lines = with_fallback_lines(lines, socket or gateway.paths.ready_socket, gateway.paths.calls_socket)
    return Backend(name=BACKEND + policy.name, lines=lines)


def evidence_frontend(gateway: GatewaySpec) -> Frontend:
    """Build the frontend for the requests that the persistent cache itself sends to nodes, for example to confirm a
    result on a second node. Each goes to the server named in its header, and is neither retried nor hedged. It counts
    for a provider's quota, but for no client."""
    decision = internal_call_line("evidence", timeout=1000 * EVIDENCE_TIMEOUT, idempotent=False)
    return Frontend(
        name=frontends.EVIDENCE,
        lines=(
            words("bind", gateway.paths.evidence_socket, "mode", "600"),
            words("maxconn", MAX_EVIDENCE_CONNECTIONS),
            words("unique-id-format", REQUEST_ID),
            *stopping_lines(),
            words("http-request", "set-src", "ipv4(127.0.0.1)"),
            *(
                set_var(name, "src")
                for name in (Var.SESS_CLIENT, Var.SESS_CLIENT_NETWORK, Var.CLIENT, Var.CLIENT_NETWORK)
            ),
            set_var(Var.POOL, f"req.hdr({POOL})"),
            set_var(Var.PINNED, f"req.hdr({SERVER})"),
            set_var(Var.DECISION, f"str({decision})"),
            words("http-request", "del-header", "x-nodegate-", "-m", "beg"),
            words("http-after-response", "set-header", SOURCE, f"%[{gateway.node}]"),
            words("use_backend", f"pool_%[var({Var.POOL})]"),
        ),
    )
