"""Deprioritises unreliable nodes. They still serve, but a client that needs a new sticky node should not get one.

A node behind the pool would give the client older blocks than it has seen, and one whose last probe failed may not
respond at all. Such nodes get the minimum weight while better ones serve: few clients hash to them, yet they take over
immediately if all others fail. See docs/decisions/sticky-sessions.md.

A node whose data is in doubt gets the minimum weight too, with or without sticky sessions.
"""

from __future__ import annotations

from collections.abc import Iterable

from nodegate.health.facts import ReconcileFacts
from nodegate.model import DeprioritisedReason, NodeHealth, PoolView, Seconds, Server
from nodegate.model.lanes import backend_name
from nodegate.planner.plan import DEPRIORITISED_WEIGHT

MAX_BLOCK_DELAY = Seconds(3.0)
"""Seconds that a node may get a block later than its pool without being deprioritised (or one block time, if
longer). Propagation and import take time."""

CAUGHT_UP_DELAY = Seconds(1.5)
"""A deprioritised node counts as caught up, and regains its weight, if its newest block reached the pool at most this
many seconds ago. Requiring the pool's exact height would not work on a chain with several blocks per second, where
ordinary propagation delay keeps a node a few blocks behind."""


def with_unreliable_nodes(facts: ReconcileFacts) -> ReconcileFacts:
    """Deprioritise the nodes that are behind or whose last probe failed, in pools with sticky sessions. Nodes are
    compared within their tier.

    To prevent flapping, a node at full weight is allowed more lag than a deprioritised, new or recovering node that has
    yet to get that weight. If most probes of a pool fail, the failures are ignored: this gateway's network may be the
    cause.
    """
    if not facts.affine:
        return facts
    deprioritised: dict[str, NodeHealth] = {}
    for (pool, _), nodes in facts.index.tiers.items():
        if pool not in facts.affine:
            continue
        healths = facts.healthy(nodes)
        view = facts.health.pools.get(pool) or PoolView(pool=pool)
        unreliable = _late(healths, view, facts) | _failing(healths)
        if not unreliable:
            continue
        others = (server_of(each.node_id, pool, facts) for each in healths if each.node_id not in unreliable)
        if any(server and server.is_up for server in others):
            deprioritised |= unreliable
    return facts.with_health(deprioritised)


def with_outvoted_nodes(facts: ReconcileFacts) -> ReconcileFacts:
    """Deprioritise the nodes whose data is in doubt, if the rest of their tier can take their clients. Call it after
    `with_unreliable_nodes`, so that clients are not moved to lagging nodes: doubtful data affects few calls, whereas a
    lag affects all."""
    outvoted = {
        name: text for view in facts.health.pools.values() for name, text in view.consensus.outvoted.items()
    }
    if not outvoted:
        return facts
    deprioritised: dict[str, NodeHealth] = {}
    for (pool, _), nodes in facts.index.tiers.items():
        healths = facts.healthy(nodes)
        trust = facts.trust_of(pool)
        voters = [each.node_id for each in healths if trust.has_vote(each.node_id)]
        # If most of the tier's nodes (not counting those on probation) have doubtful data, deprioritise none. One
        # trusted node that disagrees puts any number of third parties in doubt, but cannot carry their load.
        if 2 * sum(name in outvoted for name in voters) > len(voters):
            continue
        if trust.confirms(
            [name for name in voters if name not in outvoted and takes_clients(name, pool, facts)]
        ):
            deprioritised |= {
                each.node_id: each.deprioritise(DeprioritisedReason.DOUBTFUL_DATA, f"deprioritised: {text}")
                for each in healths
                if (text := outvoted.get(each.node_id))
            }
    return facts.with_health(deprioritised)


def takes_clients(node_id: str, pool: str, facts: ReconcileFacts) -> bool:
    """Whether a node can take over other nodes' clients: it is in service, and neither deprioritised nor in a
    cooldown."""
    health = facts.health.nodes[node_id]
    return _has_weight(node_id, pool, facts) and not health.deprioritised and health.rests_until is None


def _has_weight(node_id: str, pool: str, facts: ReconcileFacts) -> bool:
    """Whether a node is in service with more than the minimum weight, or is deprioritised only for its distance."""
    server = server_of(node_id, pool, facts)
    if server is None or not server.is_up:
        return False
    return server.weight > DEPRIORITISED_WEIGHT or node_id in facts.distant


def server_of(node_id: str, pool: str, facts: ReconcileFacts) -> Server | None:
    return facts.main.servers.get((backend_name(pool), node_id))


def seconds_behind(health: NodeHealth, view: PoolView) -> float:
    """Estimate for how many seconds, at the end of its probe, a node had lacked a block that its pool had. The
    result is 0 or less if the node was not behind."""
    if health.height is None or health.observed_at is None or view.height is None or view.height_at is None:
        return 0.0
    missing = view.height - health.height
    if missing <= 0:
        return 0.0
    return health.observed_at - view.height_at + (missing - 1) * (view.step or 0.0)


def _late(healths: Iterable[NodeHealth], view: PoolView, facts: ReconcileFacts) -> dict[str, NodeHealth]:
    """Find the nodes that are too far behind their pool, and return their health marked as deprioritised, by node
    id."""
    late = {}
    for health in healths:
        if health.height == view.height or (behind := seconds_behind(health, view)) <= 0:
            continue
        if (observation := facts.observations.get(health.node_id)) and observation.reading:
            # Subtract the probe's duration from the lag. A probe reads the node's height first, and its remaining calls
            # to a distant node may take several block times, during which the pool moves on.
            behind -= observation.duration
        has_weight = _has_weight(health.node_id, view.pool, facts)
        if behind > _tolerance(view.step, has_weight=has_weight):
            text = f"deprioritised: {behind:,.0f} s behind the pool, which is at {view.height:,}"
            late[health.node_id] = health.deprioritise(DeprioritisedReason.BEHIND, text)
    return late


def _tolerance(block_time: Seconds | None, *, has_weight: bool) -> float:
    """Return the seconds that a node may be behind its pool and still keep its full weight, or regain it."""
    if has_weight:
        return max(MAX_BLOCK_DELAY, block_time or 0.0)
    return 0.0 if block_time is None else max(0.0, CAUGHT_UP_DELAY - block_time)


def _failing(healths: list[NodeHealth]) -> dict[str, NodeHealth]:
    """Find the nodes whose last probe failed, and return their health marked as deprioritised, by node id. The result
    is empty if most nodes' probes failed."""
    failing = [health for health in healths if health.failures]
    if 2 * len(failing) > len(healths):
        return {}
    text = "deprioritised until a probe succeeds"
    return {health.node_id: health.deprioritise(DeprioritisedReason.PROBE_FAILED, text) for health in failing}
