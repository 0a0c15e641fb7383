"""Read-your-writes: keeps a sticky client on the node that has just taken its transaction.

Latency-aware routing changes the weights of healthy nodes, which moves some clients to another node. That node may not
know the transaction yet.
"""

from __future__ import annotations

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    from_guard,
    if_equals,
    if_found,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.decision import Part, TrustNeed
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import BLOCKS_LANE, MAIN_LANE, RECEIPTS_LANE, backend_name

WRITE_LANE = "write"

PREFERRED_WRITE = "+"
"""The suffix of a client's key that marks a transaction which preferred trusted nodes (`retries.preference`). The guard
records which node took each client's last transaction. Such a transaction is recorded a second time, under the key with
this suffix."""

_LANES = frozenset({WRITE_LANE, MAIN_LANE, BLOCKS_LANE, RECEIPTS_LANE})
"""The lanes in which a client stays with the node that took its transaction: those for transactions, nonces, and
lookups by hash."""


def _queue_lines(gateway: GatewaySpec, pool: str, lane: str) -> tuple[Words, ...]:
    """Return the rule that sends a call to a less busy node if the client's sticky node has a long queue
    (`writers.lua`). Lanes whose calls must reach one node in order, such as transactions with nonces, get no rule."""
    config = gateway.guarded.lanes(pool).get(lane)
    if config is None or config.ordered:
        return ()
    is_open = (*unless_found(Var.PINNED), *unless_found(Var.STEERED_TO))
    return (words("http-request", "lua.nodegate_leave_queue", "if", *cond("queue", "gt", 0), *is_open),)


def writer_lines(gateway: GatewaySpec, pool: str, lane: str) -> tuple[Words, ...]:
    """Return the rules that move a transaction out of a long queue, and keep a client on the node that took its
    transaction. They must follow all other rules that choose a node."""
    return (*_queue_lines(gateway, pool, lane), *_staying_lines(gateway, pool, lane))


def _staying_lines(gateway: GatewaySpec, pool: str, lane: str) -> tuple[Words, ...]:
    """Return the rules that record which node took a client's transaction, and send the client's next requests there.
    This does not apply to requests that have lost their stickiness because the client is very busy or the queues are
    long."""
    policy = gateway.guarded.of(pool)
    if policy is None:
        return ()
    # In some APIs, such as GraphQL, one method carries both reads and transactions. In a pool with third parties,
    # HAProxy diverts the transactions to a trusted node, so the client's next reads must go there too.
    follows_queries = policy.has_writing_queries and pool in gateway.mixed
    # On EVM chains, only a few lanes need to keep a client on the node that took its transaction. On other chains all
    # do, because any read may depend on a pending transaction.
    if not (lane in _LANES or policy.monotonic or follows_queries):
        return ()
    of_pool = f"concat(|,{Var.POOL})"
    written_to = (
        f"var({Var.HASH_KEY}),{of_pool},nodegate_last_write,"
        f"lua.nodegate_server_name({backend_name(pool, lane)}),set-var({Var.WRITTEN_TO})"
    )
    # Send the request to the node that took the client's last transaction. `use-server` leaves the hash key alone, so a
    # retry goes to the client's usual sticky node.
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

    def record(client: Var, *when: str, suffix: str = "") -> Words:
        sample = f"srv_id,concat(|,{client}),concat({suffix}|,{Var.POOL}),nodegate_record_write"
        # Remember which node took the transaction, unless the relay is broadcasting it: the client would then move to
        # whichever node responds last.
        return words(
            "http-response", f"set-var({Var.STORED})", sample, "if", *is_write, *when, *unless_found(Var.PICK)
        )

    preferred = record(Var.OWN_KEY, *if_equals(Var.TRUST, TrustNeed.PREFERRED), suffix=PREFERRED_WRITE)
    return (
        stay,
        # Each lane checks its servers by itself. So a node that has just returned could take a transaction up to a
        # second before its sender can read from it.
        words(
            "http-response", "lua.nodegate_mark_up", backend_name(pool), "if", *is_write, *cond("status", 200)
        ),
        *((preferred,) if pool in gateway.mixed else ()),
        record(gateway.client_network),
        # Remember the transaction's node under the client's API key as well as its address, because the next request
        # may come from another address.
        set_var(Var.WRITING_KEY, from_guard(Part.UNCROWDED_KEY)),
        record(Var.WRITING_KEY, *if_found(Var.WRITING_KEY)),
    )
