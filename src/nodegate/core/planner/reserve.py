"""Which nodes are held in reserve: they serve, but a client that has to move must not land on them.

A node that is behind the pool would show the client older blocks than it has seen; one whose last probe failed may not
answer at all. Such nodes get the least weight while better ones serve, so that hardly a client is hashed to them, and
they are there at once when all others are gone. docs/decisions/0021-affinity.md has the choices.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from nodegate.common.model import Intent, PoolView, Seconds, Server, Verdict
from nodegate.common.model.lanes import backend_name
from nodegate.core.facts import PassFacts
from nodegate.core.planner.plan import RESERVE_WEIGHT

LATE = Seconds(3.0)
"""How long a node may know of a block later than the pool, or one block's usual time if that is longer: blocks take their
time through the network, and through a node."""


def with_reserve(facts: PassFacts) -> PassFacts:
    """`facts` with the nodes marked that are to be held in reserve, each with the reason.

    A node that has its full weight loses it when it is clearly late. One that has not (it was held, is new, or was
    down) gets it when it has caught up. Of a pool whose probes fail for the most part, none is doubted: it may be this
    gateway's own network. Nodes are compared with those of their own tier.
    """
    serving: dict[tuple[str, int], list[Verdict]] = {}
    judgement = facts.judgement
    for node in facts.inventory.nodes if facts.affine else ():
        verdict = judgement.verdicts.get(node.id)
        if node.pool not in facts.affine or node.intent is not Intent.SERVE or verdict is None:
            continue
        if verdict.status.is_healthy:
            serving.setdefault((node.pool, node.tier), []).append(verdict)
    held: dict[str, Verdict] = {}
    for (pool, _), verdicts in serving.items():
        view = judgement.pools.get(pool) or PoolView(pool=pool)
        servers = {
            verdict.node_id: facts.main.servers.get((backend_name(pool), verdict.node_id))
            for verdict in verdicts
        }
        reasons = {**_late(verdicts, view, servers), **_doubtful(verdicts)}
        if any(server and server.is_up for name, server in servers.items() if name not in reasons):
            held |= {
                verdict.node_id: replace(verdict, reserve=True, reasons=(*verdict.reasons, reason))
                for verdict in verdicts
                if (reason := reasons.get(verdict.node_id)) is not None
            }
    return facts.with_verdicts(held)


def seconds_behind(verdict: Verdict, view: PoolView) -> float:
    """How long before the node was asked the pool had the first block that it did not have, as far as is known. 0 or less
    for one that is level."""
    if verdict.height is None or verdict.observed_at is None or view.height is None or view.height_at is None:
        return 0.0
    missing = view.height - verdict.height
    if missing <= 0:
        return 0.0
    return verdict.observed_at - view.height_at + (missing - 1) * (view.step or 0.0)


def _late(
    verdicts: Iterable[Verdict], view: PoolView, servers: Mapping[str, Server | None]
) -> dict[str, str]:
    late = {}
    for verdict in verdicts:
        behind = seconds_behind(verdict, view)
        server = servers[verdict.node_id]
        has_weight = server is not None and server.is_up and server.weight > RESERVE_WEIGHT
        patience = max(LATE, view.step or 0.0) if has_weight else 0.0
        if behind > patience:
            late[verdict.node_id] = (
                f"in reserve: {behind:,.0f} s behind the pool, which is at {view.height:,}"
            )
    return late


def _doubtful(verdicts: list[Verdict]) -> dict[str, str]:
    found = {
        verdict.node_id: "in reserve until a probe ends well" for verdict in verdicts if verdict.failures
    }
    return found if 2 * len(found) <= len(verdicts) else {}
