"""The head cache's rules, by which HAProxy serves a call without a node.

The guard's library stores the responses and decides how to handle each request (`guard/cache/`). State that it needs
later travels with the request, in a variable.

HAProxy's rules see only what fits into its buffer. So a large hit is sent by a Lua applet, and a miss whose response is
expected to be large takes the *fill* route: a backend with a Lua filter, and from there a second trip through HAProxy
to a node. A filter in the lanes would slow down every request. The second trip goes through the relay, because HAProxy
cannot retry after a response that exceeds its buffer. See docs/decisions/caching.md.

An entry expires with the next block or a reorg (generations.py), unless its method's results never change. It records
its node and when its request started, so monotonic reads apply to a hit as to a fresh response. Of identical concurrent
misses, only the first goes to a node. The others wait until it ends, whether it succeeds or fails.
"""

from __future__ import annotations

from nodegate.haproxy.config.firewall.counters import (
    FIRST,
    TRACK_FIRST,
    TRACK_LONG,
    TRACK_METHOD,
    TRACK_SHORT,
)
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    any_of,
    cond,
    from_guard,
    if_found,
    if_guard,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.responses import JSON, return_action
from nodegate.haproxy.config.language.syntax import NO_REUSE, Backend, Words, words
from nodegate.haproxy.config.relay.handover import (
    CALLS,
    COMPRESSION,
    FALLBACK,
    fallback_lines,
    identity_headers,
    peer_line,
    unbilled_error_line,
)
from nodegate.haproxy.config.retries import history
from nodegate.haproxy.contract.decision import Outcome, Part
from nodegate.haproxy.contract.headers import ANSWERED, CLIENT_NETWORK, DECISION, FILL, LOGGED, SOURCE, TRIED
from nodegate.haproxy.contract.limits import HITS_PER_UNIT
from nodegate.haproxy.contract.samples import (
    CACHE_LOOKUP,
    CACHE_SPLIT,
    CACHE_STORE,
    QUEUE_DELAY,
    WITHOUT_LIMITS,
)
from nodegate.haproxy.contract.variables import Var

BACKEND = "answered"
FILL_BACKEND = "cache_fill"

MAX_FILLS = 64
"""The most cache misses whose large responses HAProxy captures at once. Each may hold 8 MiB. Further large responses
are not cached."""

IF_FILL = (
    *cond(f"var({Var.CACHE}),field(4,|)", "-m", "str", "fill"),
    *cond(f"be_conn({FILL_BACKEND})", "lt", MAX_FILLS),
)


LARGE_HIT_BYTES = 16_384
"""The size in bytes above which every cache hit costs its client one compute unit. Smaller hits cost a tenth of that on
average: one is charged only if it is the client's tenth, twentieth, … request."""

BODY_TIMEOUT = "1h"
"""The timeout for receiving the body of a cacheable response. HAProxy needs a value, but this one is meant never to
expire: the method's own timeout ends a slow response much earlier."""

_DELIVERIES = ("hit--|@", "stale|@")
"""The prefixes of `txn.cache` for a large or compressed hit, which a Lua applet must send."""


def lookup_lines(gateway: GatewaySpec, *when: str) -> tuple[Words, ...]:
    """Return the rules that look a request up in the head cache. They must follow all rules that can refuse it.

    Identical misses are coalesced: the first goes to a node, and the others wait for its response. With sticky
    sessions, a hit must match the head of the client's own node. A response from a node that is ahead or behind could
    make the client see the chain go backwards.
    """
    if not is_enabled(gateway):
        return ()
    return (
        # An HAProxy worker that a reload has replaced skips the cache. It may still get one request on each idle
        # connection, but no longer learns of new blocks, so its hits could be stale.
        set_var(Var.CACHE, CACHE_LOOKUP, *when, "!", *cond("stopping")),
        words("http-request", "lua.nodegate_cache_wait", "if", *if_state("later")),
    )


def split_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Return the rules that have the relay split a partly cached batch, so that a paid provider gets only the uncached
    calls."""
    if not (gateway.metered and is_enabled(gateway)):
        return ()
    return (
        set_var(Var.SPLIT, CACHE_SPLIT, *if_guard("splittable")),
        set_var(Var.DECISION, f"var({Var.DECISION}),regsub(^..,{Outcome.SPLIT})", *if_found(Var.SPLIT)),
    )


def is_enabled(gateway: GatewaySpec) -> bool:
    return any(policy.cached for policy in gateway.policies)


def backends(gateway: GatewaySpec) -> tuple[Backend, ...]:
    if not is_enabled(gateway):
        return ()
    return (_hit_backend(gateway), _fill_backend(gateway))


def _hit_backend(gateway: GatewaySpec) -> Backend:
    tenth = cond(f"sc_http_req_cnt({TRACK_SHORT}),mod({HITS_PER_UNIT})", "eq", 0)
    delivered = if_state(*_DELIVERIES)
    charged = (*tenth, "or", *delivered, *cond(_lookup_field(3), "gt", LARGE_HIT_BYTES))
    respond = _return_hit_line()
    lines = [set_var(Var.VERDICT, "str(served)")]
    if gateway.settings.gateway.access_log:
        lines.append(set_var(Var.DECISION, f"{_lookup_bytes(0, 5)},concat(,{Var.DECISION}),nodegate_logged"))
    lines += (
        words("http-request", f"sc-inc-gpc(0,{TRACK_METHOD})"),
        (*respond, "unless", *tenth, "or", *delivered),
        words("http-request", f"sc-add-gpc(0,{TRACK_SHORT})", 1, "if", *charged),
        words("http-request", f"sc-add-gpc(0,{TRACK_LONG})", 1, "if", *charged),
        _deliver_line(),
        respond,
    )
    return Backend(name=BACKEND, lines=tuple(lines))


def _return_hit_line() -> Words:
    """Return the rule that responds with a cache hit whose body is in `txn.cache`."""
    headers = {"X-Cache": f"%[{_lookup_bytes(0, 5)},rtrim(-)]"}
    return words("http-request", *return_action(200, headers, JSON, "lf-string", f"%[{_lookup_bytes(6)}]"))


def _deliver_line() -> Words:
    """Return the rule that sends a large or compressed cache hit through the Lua applet."""
    return words("http-request", "use-service", "lua.nodegate_cache_deliver", "if", *if_state(*_DELIVERIES))


def _fill_backend(gateway: GatewaySpec) -> Backend:
    """Build the backend whose Lua filter caches responses that exceed HAProxy's buffer.

    The backend has no nodes. It sends the request back into HAProxy, normally via the relay, and copies the response
    into the cache as it streams by. The request is routed to its lane, charged and logged on that second trip.
    """
    headers = identity_headers(gateway) | {
        CLIENT_NETWORK: f"%[{from_guard(Part.CLIENT_ID)}]",
        # Lift the client's limits for the request's second trip through HAProxy. It has already passed them, and must
        # not be refused as a further concurrent request.
        DECISION: f"%[var({Var.DECISION}),{WITHOUT_LIMITS},base64]",
        # This backend sends the request through HAProxy again, with the result of its cache lookup in a header. The
        # fourth field is left empty: it says that a large response is expected, which would route the request to this
        # backend once more, in a loop.
        FILL: f"%[var({Var.CACHE}),field(1,|,3)]||%[{_lookup_field(5)}]",
    }
    first = if_state("first")
    for_relay = cond("fe_name", "-m", "str", CALLS)
    lines = (
        words("filter", "lua.nodegate_fill"),
        words("filter", "compression"),
        *COMPRESSION,
        words("timeout", "server", BODY_TIMEOUT),
        *NO_REUSE,
        _track_leader(),
        # Clients must not be able to forge internal headers.
        words("http-request", "del-header", "x-nodegate-", "-m", "beg"),
        peer_line(),
        *(words("http-request", "set-header", name, text) for name, text in headers.items()),
        words("http-response", "set-log-level", "silent"),
        unbilled_error_line(),
        # Signal to the identical requests which wait for this response that it has begun. They then limit their wait,
        # because the rest arrives only as fast as this request's client reads.
        words("http-response", f"sc-inc-gpc0({TRACK_FIRST})", "if", *first),
        words("http-response", f"set-var({Var.RESPONDER})", f"res.fhdr({ANSWERED})"),
        words("http-response", "del-header", LOGGED),
        *(
            words("http-response", "del-header", name, "unless", *for_relay)
            for name in (ANSWERED, SOURCE, TRIED)
        ),
        # This backend normally sends requests through the relay, which retries them. Those that came from the relay
        # already have its retries, and go straight back to HAProxy.
        words("use-server", f"{FALLBACK}1", "if", *for_relay),
        *fallback_lines(gateway.paths.ready_socket, gateway.paths.calls_socket),
    )
    return Backend(name=FILL_BACKEND, lines=lines)


def fill_header_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Return the rules that recognise a cache miss which the backend for large responses (`cache_fill`) sends through
    HAProxy again. They copy the result of its earlier cache lookup from a header to `txn.cache`. The copy lacks the
    data for storing the response, because `cache_fill` stores it."""
    if not is_enabled(gateway):
        return ()
    return (
        set_var(Var.FILL, f"req.fhdr({FILL})"),
        set_var(Var.CACHE, f"var({Var.FILL})"),
    )


def fill_admission_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Return the rule by which a request that returns from the backend `cache_fill` skips the cache lookup and the
    counters for methods, rate limits and API keys. Its first trip through HAProxy has passed them."""
    if not is_enabled(gateway):
        return ()
    return (words("http-request", "allow", "if", *if_found(Var.FILL)),)


def _track_leader() -> Words:
    """Return the rule that tracks the first of several identical cache misses in a stick table. The requests that wait
    for its response read its progress there (`guard/cache/binding.lua`)."""
    ticket = _lookup_bytes(6, 16)
    return words("http-request", f"track-sc{TRACK_FIRST}", ticket, "table", FIRST, "if", *if_state("first"))


def cache_store_lines(gateway: GatewaySpec, pool: str, lane: str, *, sticky: bool) -> tuple[Words, ...]:
    """Return a lane's rules that store a node's response in the head cache.

    - `sticky`: the pool has sticky sessions.
    """
    if not gateway.guarded.is_cached(pool, lane):
        return ()
    cacheable = if_found(Var.CACHE)
    first = if_state("first")
    good = cond("status", 200)
    lines = [
        _track_leader(),
        # Identical cache misses wait for the first one. If that one has to queue for a node, write its queue priority
        # to a stick table. A waiting request whose client has a higher priority then stops waiting, and goes to a node
        # itself.
        words(
            "http-request", f"sc-set-gpt0({TRACK_FIRST})", QUEUE_DELAY, "if", *cond("queue", "gt", 0), *first
        ),
        # Restrict the encodings of a cacheable response, because the head cache can decompress only gzip.
        words("http-request", "set-header", "Accept-Encoding", f"%[{_lookup_field(3)}]", "if", *cacheable),
    ]
    if sticky:
        # Record the responding node as the client's sticky node, so that later cache hits match that node's head. Skip
        # this if the request was diverted from its sticky node to another.
        lines.append(
            words(
                "http-response", f"sc-set-gpt0({TRACK_SHORT})", "srv_id", "if", *unless_found(Var.NEXT_SERVER)
            )
        )
    config = gateway.guarded.lanes(pool).get(lane)
    causes = [(*cacheable, *good)]
    if config is not None and config.partial:
        lines += history.counting_acl(config)
        causes = [(*cacheable, *good, *each) for each in history.counting_conditions(pool)]
    return (
        *lines,
        words("http-response", "wait-for-body", "time", BODY_TIMEOUT, "if", *cacheable, *good),
        words("http-response", f"set-var({Var.STORED})", CACHE_STORE, "if", *any_of(causes)),
        words("http-response", "set-header", "X-Cache", "miss", "if", *if_state("first", "alone")),
        # When the first of several identical cache misses ends, release those that wait for it. `http-after-response`
        # also runs for HAProxy's own errors, so a failure releases them too.
        words(
            "http-after-response",
            f"set-var({Var.STORED})",
            f"status,concat(|,{Var.CACHE}),lua.nodegate_cache_end",
            "if",
            *first,
        ),
    )


def if_state(*states: str) -> Words:
    """Return the condition that the result of the cache lookup begins with one of `states`."""
    return cond(f"var({Var.CACHE})", "-m", "beg", *states)


def _lookup_field(number: int) -> str:
    return f"var({Var.CACHE}),field({number},|)"


def _lookup_bytes(*span: int) -> str:
    return f"var({Var.CACHE}),bytes({','.join(map(str, span))})"
