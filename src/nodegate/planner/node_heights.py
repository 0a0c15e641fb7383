"""Collects the block height of each serving node, so that a request for a new block can go to a node that has it."""

from __future__ import annotations

from dataclasses import replace

from nodegate.health.facts import ReconcileFacts
from nodegate.model import Instant, Node, Observation, Routing, Server, ServerState
from nodegate.model.consensus import Check
from nodegate.model.lanes import ONCE_LANE, Lanes, backend_name
from nodegate.model.node_heights import NodeHeight, PoolHeights, ProbedHead


def node_heights(facts: ReconcileFacts, lanes: Lanes, outcome: Routing) -> dict[str, PoolHeights]:
    """Return the block height of each serving node, for each pool with a policy, method names in its requests, and a
    known height. `outcome` is the routing after the planned changes. A node that has not reported a height counts as
    having no block."""
    nodes: dict[str, list[NodeHeight]] = {
        pool: [] for pool, own in lanes.items() if own and ONCE_LANE not in own
    }
    if not nodes:
        return {}
    forked: dict[str, list[Server]] = {pool: [] for pool in nodes}
    for node in facts.inventory.nodes:
        server = outcome.servers.get((backend_name(node.pool), node.id))
        health = facts.health.nodes.get(node.id)
        if node.pool not in nodes or health is None or server is None:
            continue
        if server.state is ServerState.READY and server.weight:
            preferred = health.status.is_healthy and not health.deprioritised and not server.backup
            nodes[node.pool].append(
                NodeHeight(
                    server=replace(server, sessions=0),
                    height=health.height or 0,
                    preferred=preferred,
                    trusted=not node.is_third_party,
                    has_backends=node.is_provider and not node.is_third_party,
                    head=_probed_head(facts.observations.get(node.id)),
                )
            )
        elif _has_proven_fork(node, facts):
            forked[node.pool].append(replace(server, sessions=0))
    return {
        pool: PoolHeights(
            height=view.height, block_time=view.step, nodes=tuple(each), forked=tuple(forked[pool])
        )
        for pool, each in nodes.items()
        if (view := facts.health.pools.get(pool)) is not None and view.height is not None
    }


def _has_proven_fork(node: Node, facts: ReconcileFacts) -> bool:
    mismatches = facts.consensus_of(node.pool).mismatches.get(node.id, ())
    return any(each.decided and each.check is Check.FORK for each in mismatches)


def _probed_head(observation: Observation | None) -> ProbedHead | None:
    if observation is None or (reading := observation.reading) is None or reading.height is None:
        return None
    started = Instant(observation.at - observation.duration)
    return ProbedHead(height=reading.height, hash=next(iter(reading.hashes), ""), started=started)
