"""Keeps a sticky client with the node that has just taken its transaction, while a change of weights moves the others.

Latency-aware routing changes the weights of healthy nodes, and the next node may not know the transaction yet.
"""

from __future__ import annotations

from nodegate.common.model.lanes import BLOCKS_LANE, MAIN_LANE, RECEIPTS_LANE, backend_name
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, from_guard, if_found, set_var, unless_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.decision import Part
from nodegate.haproxy.contract.variables import Var

WRITE_LANE = "write"

_LANES = frozenset({WRITE_LANE, MAIN_LANE, BLOCKS_LANE, RECEIPTS_LANE})
"""Those of transactions, nonces, and lookups by hash."""


def _queue_lines(gateway: GatewaySpec, pool: str, lane: str) -> tuple[Words, ...]:
    """The rule by which a call leaves its node's long queue, in a lane whose calls need no order (`writers.lua`)."""
    config = gateway.guarded.lanes(pool).get(lane)
    if config is None or config.ordered:
        return ()
    is_open = (*unless_found(Var.PINNED), *unless_found(Var.STEERED_TO))
    return (words("http-request", "lua.nodegate_leave_queue", "if", *cond("queue", "gt", 0), *is_open),)


def writer_lines(gateway: GatewaySpec, pool: str, lane: str) -> tuple[Words, ...]:
    """The rules for transactions and their senders in a sticky lane. They must follow all others that choose a node."""
    return (*_queue_lines(gateway, pool, lane), *_staying_lines(gateway, pool, lane))


def _staying_lines(gateway: GatewaySpec, pool: str, lane: str) -> tuple[Words, ...]:
    """The rules that keep a sender with its last node. A request that is spread has another key, or none."""
    policy = gateway.guarded.of(pool)
    if policy is None:
        return ()
    # Such a query has left its client's node for a trusted one, and may have been a transaction.
    follows_queries = policy.has_writing_queries and pool in gateway.mixed
    # Outside EVM any read may show a transaction that is not in a block yet.
    if not (lane in _LANES or policy.monotonic or follows_queries):
        return ()
    of_pool = f"concat(|,{Var.POOL})"
    written_to = (
        f"var({Var.HASH_KEY}),{of_pool},lua.nodegate_last_write,"
        f"lua.nodegate_server_name({backend_name(pool, lane)}),set-var({Var.WRITTEN_TO})"
    )
    # The hash key stays the client's, so that it returns to its own node if this one fails.
    stay = words(
        "use-server",
        f"%[var({Var.WRITTEN_TO})]",
        "if",
        *cond(written_to, "-m", "found"),
        *unless_found(Var.BALANCED),
    )
    if lane != WRITE_LANE and not follows_queries:
        return (stay,)
    is_write = () if lane == WRITE_LANE else if_found(Var.TRUST)

    def record(client: Var, *when: str) -> Words:
        sample = f"srv_id,concat(|,{client}),{of_pool},lua.nodegate_record_write"
        # The copies of a broadcast would move the client to whichever node responds last.
        return words(
            "http-response", f"set-var({Var.STORED})", sample, "if", *is_write, *when, *unless_found(Var.PICK)
        )

    return (
        stay,
        record(gateway.client_network),
        # The key's next request may be its first from another address.
        set_var(Var.WRITING_KEY, from_guard(Part.UNCROWDED_KEY)),
        record(Var.WRITING_KEY, *if_found(Var.WRITING_KEY)),
    )
