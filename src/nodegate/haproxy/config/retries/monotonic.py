"""Monotonic reads: a client gets no result that is older than a block which it has seen (its *floor*).

The guard routes each request to a node that has the floor (`guard/chain/floors.zig` states the invariant). HAProxy may still
take it elsewhere, by a retry, a hedge or a change of weights. So the guard also checks which node has responded, and a
response that may be older is replaced. See docs/decisions/monotonic-reads.md.
"""

from __future__ import annotations

from nodegate.common.model.lanes import HISTORY_LANE, UPGRADE_LANE
from nodegate.haproxy.config.backend.affinity import BLOCK_UNAVAILABLE, block_unavailable, routes_by_height
from nodegate.haproxy.config.firewall.policies import MAX_BUFFERED_BYTES
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found, set_var
from nodegate.haproxy.config.language.syntax import Expanded, Words, words
from nodegate.haproxy.config.relay import subscriptions
from nodegate.haproxy.contract.errors import GRPC_CODES, Style
from nodegate.haproxy.contract.headers import RULE
from nodegate.haproxy.contract.variables import Var

MAY_BE_OLDER = Expanded("${NODEGATE_FLOOR_CHECK-lua.nodegate_floor_check}")
"""The sample that is present if the response may be older than the client's floor. `syntax._guard_sample` explains the form."""


BODY_TIMEOUT = "1s"
"""How long HAProxy waits for the start of a body, which names the block."""

BODY_START_BYTES = 4096

LARGE_BODY_BYTES = 2048
"""From this size on, another node's response may be too long for Lua to send, since this one may be compressed."""

_HAS_RESULT = (*if_found(Var.FLOOR), *cond("status", 200))
_IS_OLDER = (*_HAS_RESULT, *cond(MAY_BE_OLDER, "-m", "found"))

_GRPC_REFUSAL = words(
    *("return", "status", 503, "hdr", RULE, BLOCK_UNAVAILABLE, "hdr", "grpc-status", GRPC_CODES[503]),
    *("hdr", "grpc-message", "no node has caught up with the checkpoint that you have seen"),
)


def target_lines(gateway: GatewaySpec, pool: str, lane: str) -> tuple[Words, ...]:
    """For a sticky lane, before its path is rewritten: keep what it takes to send a REST request again."""
    policy = gateway.guarded.of(pool)
    if policy is None or not policy.is_rest or not _applies(gateway, pool, lane):
        return ()
    return (set_var(Var.TARGET, 'pathq,regsub("[|]","%7C",g)'), set_var(Var.ACCEPT, "req.fhdr(accept)"))


def request_lines(gateway: GatewaySpec, pool: str, lane: str) -> tuple[Words, ...]:
    """For a sticky lane, after the other rules that set `Var.AHEAD` or read `Var.HASH_KEY`."""
    if not _applies(gateway, pool, lane):
        return ()
    fields = (Var.FLOOR, Var.PINNED, Var.HASH_KEY, Var.TARGET, Var.DECISION)
    request = ",".join((f"var({Var.POOL})", *(f"concat(|,{name})" for name in fields)))
    refusal = block_unavailable(Var.NO_FLOOR, 200 if _is_json_rpc(gateway, pool) else 503)
    if gateway.traffic_of(pool).grpc:
        refusal = _GRPC_REFUSAL
    return (
        # A response and its cache entry must be known as the same read.
        set_var(Var.FLOOR, f"var({Var.CACHE}),field(5,|)"),
        set_var(Var.FLOOR, f"{request},lua.nodegate_floor_route"),
        words("http-request", "lua.nodegate_await_floor", gateway.paths.reads_socket, "if", *_routed("ask")),
        words("http-request", *refusal, "if", *if_found(Var.NO_FLOOR)),
        set_var(Var.AHEAD, f"var({Var.FLOOR}),field(2,|)", *_routed("use")),
        # The body is gone once a node responds. A larger one is not fully buffered.
        set_var(Var.RESEND, "req.body", *cond("req.body_size", "le", MAX_BUFFERED_BYTES)),
    )


def retry_rules(gateway: GatewaySpec, pool: str, lane: str) -> tuple[Words, ...]:
    """For a sticky lane: have HAProxy retry what Lua cannot replace. That is a large response, and gRPC's with its trailers."""
    if not _applies(gateway, pool, lane):
        return ()
    is_large = () if gateway.traffic_of(pool).grpc else cond("res.body_len", "ge", LARGE_BODY_BYTES)
    retry = ("lua.nodegate_retry_on_floor", gateway.paths.reads_socket)
    return (words("tcp-response", "content", *retry, "if", *is_large, *_IS_OLDER),)


def response_lines(gateway: GatewaySpec, pool: str, lane: str) -> tuple[Words, ...]:
    """For a sticky lane. Must precede the rules that cache responses."""
    if not _applies(gateway, pool, lane):
        return ()
    if gateway.traffic_of(pool).grpc:
        return (words("http-response", *_GRPC_REFUSAL, "if", *_IS_OLDER),)
    arguments = (gateway.paths.reads_socket, MAX_BUFFERED_BYTES)
    wait = words("http-response", "wait-for-body", "time", BODY_TIMEOUT, "at-least", BODY_START_BYTES)
    if routes_by_height(gateway, pool):  # the failover has waited for the body
        first = words(
            "http-response", "lua.nodegate_side_lookup", *arguments, "if", *if_found(Var.SIDE_LOOKUP)
        )
    else:
        first = (*wait, "if", *_HAS_RESULT)
    return (first, words("http-response", "lua.nodegate_resend", *arguments, "if", *_IS_OLDER))


def _applies(gateway: GatewaySpec, pool: str, lane: str) -> bool:
    """Nodes are asked for their heads through the frontend for subscriptions."""
    policy = gateway.guarded.of(pool)
    if policy is None or lane in {HISTORY_LANE, UPGRADE_LANE}:
        return False
    return policy.monotonic or (routes_by_height(gateway, pool) and subscriptions.is_enabled(gateway.guarded))


def _is_json_rpc(gateway: GatewaySpec, pool: str) -> bool:
    policy = gateway.guarded.of(pool)
    return policy is not None and policy.style is Style.JSON_RPC


def _routed(route: str) -> Words:
    return cond(f"var({Var.FLOOR})", "-m", "beg", route)
