"""Monotonic reads: a client gets no result that is older than a block which it has seen (its *floor*).

The guard routes each request to a node that has the floor (`guard/chain/floors.zig` states the invariant). HAProxy may
still take it elsewhere, by a retry, a hedge or a change of weights. So the guard also checks which node has responded,
and a response that may be older is referred to the relay. See docs/decisions/monotonic-reads.md."""

from __future__ import annotations

from nodegate.haproxy.config.backend.affinity import GRPC_UNAVAILABLE, routes_by_height
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import any_of, cond, if_found, set_var
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.relay import subscriptions
from nodegate.haproxy.config.retries.referrals import IS_REJECTED, Referrals, has_referrals
from nodegate.haproxy.config.retries.transactions import IS_TRANSACTION
from nodegate.haproxy.contract.samples import MAY_BE_OLDER
from nodegate.haproxy.contract.variables import Var

BODY_TIMEOUT = "1s"
"""How long HAProxy waits for the first bytes of a streamed response, from which the guard reads the block height for
monotonic reads."""

BODY_START_BYTES = 4096

IS_UNDECIDED = cond(f"var({Var.FLOOR})", "-m", "beg", "ask")
"""The condition that the guard knows no node with the client's floor."""

_HAS_RESULT = (*if_found(Var.FLOOR), *cond("status", 200))
_IS_OLDER = (*_HAS_RESULT, *cond(MAY_BE_OLDER, "-m", "found"))
_IS_OLDER_REJECTION = (
    *if_found(Var.FLOOR),
    *IS_TRANSACTION,
    *cond("status", 500),
    *cond(MAY_BE_OLDER, "-m", "found"),
)


def applies(gateway: GatewaySpec, pool: str, lane: str) -> bool:
    """True if HAProxy enforces monotonic reads in this lane, which must have sticky sessions. The other functions of
    this module are only for such lanes."""
    policy = gateway.guarded.of(pool)
    if policy is None or not has_referrals(gateway, pool, lane):
        return False
    return policy.monotonic or (routes_by_height(gateway, pool) and subscriptions.is_enabled(gateway.guarded))


def request_lines() -> tuple[Words, ...]:
    """Rules that route a request to a node with the client's floor. They must follow the other rules that choose the
    request's server or read its load balancing key."""
    fields = (Var.FLOOR, Var.PINNED, Var.HASH_KEY, Var.TARGET, Var.DECISION)
    request = ",".join((f"var({Var.POOL})", *(f"concat(|,{name})" for name in fields)))
    return (
        # After a miss in the head cache, give the guard the time of that miss as the request's start time for monotonic
        # reads. The new cache entry gets the same timestamp, so the guard treats this response and later hits on the
        # entry as the same read from the node.
        set_var(Var.FLOOR, f"var({Var.CACHE}),field(5,|)"),
        set_var(Var.FLOOR, f"{request},nodegate_floor_route"),
        set_var(
            Var.NEXT_SERVER, f"var({Var.FLOOR}),field(2,|)", *cond(f"var({Var.FLOOR})", "-m", "beg", "use")
        ),
    )


def review_rule(referrals: Referrals, *, has_transactions: bool) -> Words:
    """The rule that asks the relay about a response that may be older than what the client has seen. If the response
    passes, the guard notes that the client has seen its block. So this check must come last, and skips responses that
    are already rejected.

    - `has_transactions`: the lane resends transactions. JSON-RPC 1.0 nodes, such as Bitcoin's, reject one with the
      status 500."""
    causes = (_IS_OLDER, _IS_OLDER_REJECTION) if has_transactions else (_IS_OLDER,)
    return referrals.review("older", *any_of(("!", *IS_REJECTED, *cause) for cause in causes))


def stream_lines() -> tuple[Words, ...]:
    """Return the rules that enforce monotonic reads in a lane that streams its responses. They wait only for the start
    of the body, and flag a response that may be stale, so that a later rule asks the relay about it."""
    return (
        words(
            "http-response",
            "wait-for-body",
            "time",
            BODY_TIMEOUT,
            "at-least",
            BODY_START_BYTES,
            "if",
            *_HAS_RESULT,
        ),
        words("http-response", f"set-var({Var.IN_DOUBT})", "str(=)", "if", *_IS_OLDER),
    )


def grpc_line() -> Words:
    """The rule that refuses a stale gRPC response which HAProxy has not retried. Lua cannot replace that response,
    because of its trailers."""
    return words("http-response", *GRPC_UNAVAILABLE, "if", *_IS_OLDER)
