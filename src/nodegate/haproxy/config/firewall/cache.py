"""Response cache: the rules by which HAProxy serves a call without a node.

The guard's library stores the responses and decides how to handle each request (`guard/cache/`). State that it needs
later travels with the request, in a variable. See docs/decisions/0023-cache.md.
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
from nodegate.haproxy.config.language.conditions import cond, if_found, if_guard, set_var, unless_found
from nodegate.haproxy.config.language.syntax import (
    CACHE_LOOKUP,
    CACHE_SPLIT,
    CACHE_STORE,
    Backend,
    Words,
    words,
)
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.guard.decision import Outcome

BACKEND = "answered"

HITS_PER_UNIT = 10
"""Cache hits that cost a client one unit."""

BODY_TIMEOUT = "1h"
"""How long HAProxy buffers a cacheable response. The lane's own timeouts expire much earlier."""


def lookup_lines(gateway: GatewaySpec, *when: str) -> tuple[Words, ...]:
    """Look the request up in the cache, after all rules that can refuse it. Identical misses are coalesced: the first goes
    to a node and the others wait. A sticky client gets the head of its own node, because another node may be ahead or
    behind, and the client would see the chain go backwards."""
    if not is_enabled(gateway):
        return ()
    return (
        set_var(Var.CACHE, CACHE_LOOKUP, *when),
        words("http-request", "lua.nodegate_wait", "if", *if_state("later")),
    )


def split_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Have the relay split a partly cached batch for a paid node, like the batches that the guard marks for splitting."""
    if not (gateway.metered and is_enabled(gateway)):
        return ()
    return (
        set_var(Var.SPLIT, CACHE_SPLIT, *if_guard("divisible")),
        set_var(Var.DECISION, f"var({Var.DECISION}),regsub(^..,{Outcome.SPLIT})", *if_found(Var.SPLIT)),
    )


def is_enabled(gateway: GatewaySpec) -> bool:
    return any(policy.cached for policy in gateway.policies)


def backends(gateway: GatewaySpec) -> tuple[Backend, ...]:
    if not is_enabled(gateway):
        return ()
    tenth = cond(f"sc_http_req_cnt({TRACK_SHORT}),mod({HITS_PER_UNIT})", "eq", 0)
    respond = words("http-request", "return", "status", 200, "content-type", "application/json",
                 "hdr", "X-Cache", f"%[{_lookup_bytes(0, 5)},rtrim(-)]", "lf-string", f"%[{_lookup_bytes(6)}]")  # fmt: skip
    lines = (
        set_var(Var.VERDICT, "str(served)"),
        *(
            [set_var(Var.DECISION, f"{_lookup_bytes(0, 5)},concat(,{Var.DECISION}),lua.nodegate_logged")]
            if gateway.settings.gateway.access_log
            else []
        ),
        words("http-request", f"sc-inc-gpc(0,{TRACK_METHOD})"),
        (*respond, "unless", *tenth),
        words("http-request", f"sc-add-gpc(0,{TRACK_SHORT})", 1),
        words("http-request", f"sc-add-gpc(0,{TRACK_LONG})", 1),
        respond,
    )
    return (Backend(name=BACKEND, lines=lines),)


def cache_store_lines(gateway: GatewaySpec, pool: str, lane: str, *, sticky: bool) -> tuple[Words, ...]:
    """A lane's rules for caching a node's response. `sticky`: the pool has sticky sessions."""
    if not gateway.guarded.is_cached(pool, lane):
        return ()
    cacheable, first, good = if_found(Var.CACHE), if_state("first"), cond("status", 200)
    return (
        # Coalesced requests check this counter to see whether the first one is still in flight.
        words("http-request", f"track-sc{TRACK_FIRST}", _lookup_bytes(6, 16), "table", FIRST, "if", *first),
        # A response compressed for one client may be unusable for another.
        words("http-request", "del-header", "Accept-Encoding", "if", *cacheable),
        # A request diverted for a new block does not identify the client's own node.
        *([words("http-response", f"sc-set-gpt0({TRACK_SHORT})", "srv_id", "if", *unless_found(Var.AHEAD))] if sticky else []),
        words("http-response", "wait-for-body", "time", BODY_TIMEOUT, "if", *cacheable, *good),
        words("http-response", f"set-var({Var.STORED})", CACHE_STORE, "if", *cacheable, *good),
        words("http-response", "set-header", "X-Cache", "miss", "if", *if_state("first", "alone")),
        # Runs for every outcome, including HAProxy's own responses.
        words("http-after-response", f"set-var({Var.STORED})", f"status,concat(|,{Var.CACHE}),lua.nodegate_ended",
              "if", *first),
    )  # fmt: skip


def if_state(*states: str) -> Words:
    return cond(f"var({Var.CACHE})", "-m", "beg", *states)


def _lookup_bytes(*span: int) -> str:
    return f"var({Var.CACHE}),bytes({','.join(map(str, span))})"
