"""Limits the share of the clients that third parties get, both in the whole pool and in the lanes that only some nodes
serve."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

from nodegate.health.facts import ReconcileFacts
from nodegate.model import Intent, Node, Routing, Server, ServerState, by_pool
from nodegate.model.lanes import backend_name
from nodegate.model.trust import Trust
from nodegate.planner.plan import Key, weight_divisor

MAX_SHARE_FACTOR = 2
"""A third party may get at most this multiple of its normal share of the clients. The cap applies when `prefer_near`
favours the node, and when the node is on probation in a lane that few nodes serve."""


def with_probation_cap(wanted: Routing, facts: ReconcileFacts) -> Routing:
    """Reduce the weights of the third parties on probation, so that together they get at most their pool's
    `probation_share` of the clients. There is no cap while no other node serves."""
    capped: dict[Key, Server] = {}
    mixed = {pool for pool, view in facts.health.pools.items() if view.trust.owners}
    if not mixed:
        return wanted
    for pool, nodes in by_pool(node for node in facts.inventory.nodes if node.pool in mixed).items():
        trust = facts.trust_of(pool)
        share = facts.settings.pool(pool).probation_share
        backend = backend_name(pool)
        servers = {node.id: wanted.servers.get((backend, node.id)) for node in nodes}
        serving = {
            name: server
            for name, server in servers.items()
            if server and server.state is ServerState.READY and server.weight and not server.backup
        }
        # The total weight allowed to nodes on probation is computed from the other nodes' configured weights, not their
        # current ones. Otherwise it would shrink when one of those nodes is degraded, which could then not shed its
        # clients.
        voters = (node for node in nodes if node.id in serving and trust.has_vote(node.id))
        others = sum(node.weight * facts.health.nodes[node.id].near_factor for node in voters)
        if not others or share == 1:
            continue
        if pool in facts.affine:
            others /= weight_divisor(len(nodes))
        weights = {name: server.weight for name, server in serving.items() if not trust.has_vote(name)}
        for name, weight in _scaled(weights, int(others * share / (1 - share)), trust).items():
            capped[backend, name] = replace(serving[name], weight=weight)
    return replace(wanted, servers={**wanted.servers, **capped})


def _scaled(weights: Mapping[str, int], budget: int, trust: Trust) -> dict[str, int]:
    """Scale the weights of third parties on probation down to integers whose sum is at most `budget`. Return an empty
    dict if they fit already.

    Rounding down may leave some of the budget unused. It goes to nodes that were rounded to 0, one unit each and
    round-robin by owner, so that an owner with many nodes cannot take it all.
    """
    total = sum(weights.values())
    if total <= budget:
        return {}
    scaled = {name: weight * budget // total for name, weight in weights.items()}
    turns: Counter[str] = Counter()
    queue = []
    for name, weight in scaled.items():
        if not weight:
            turns[trust.owners[name]] += 1
            queue.append((turns[trust.owners[name]], name))
    spare = budget - sum(scaled.values())
    return scaled | {name: 1 for _, name in sorted(queue)[:spare]}


def within_share(members: frozenset[str], nodes: Sequence[Node], facts: ReconcileFacts) -> frozenset[str]:
    """Return a lane's members, without the third parties on probation if these would get too many clients.

    Clients whose sticky node is not in the lane go to a trusted member, or to any member if none is trusted. In a small
    lane, a node on probation could then get far more than its share. Such nodes are therefore removed if the lane has
    under half of the pool's weight and no healthy trusted member, provided that another healthy member remains.
    """
    trust = facts.trust_of(nodes[0].pool)
    weights = {
        node.id: node.weight
        for node in nodes
        if node.intent is Intent.SERVE and facts.health.nodes[node.id].status.is_healthy
    }
    if MAX_SHARE_FACTOR * sum(weights.get(name, 0) for name in members) >= sum(weights.values()):
        return members
    healthy = list(filter(weights.get, members))
    if any(map(trust.is_trusted, healthy)) or not any(map(trust.has_vote, healthy)):
        return members
    return frozenset(filter(trust.has_vote, members))
