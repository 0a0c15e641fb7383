"""The preference for near nodes (`prefer_near`): distant nodes are deprioritised while the near ones have capacity.

The near nodes get all the clients of their tier. The next nearest nodes are added if the near ones are full, unhealthy
or throttled. They are also added if the near ones are third parties or metered providers, which may get only a limited
share of the clients.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from nodegate.health.facts import ReconcileFacts
from nodegate.model import DeprioritisedReason, Instant, Node, NodeHealth, Seconds, Status
from nodegate.model.trust import Trust
from nodegate.planner.deprioritised import server_of
from nodegate.planner.latency import MIN_HOLD, Probes, is_metered, last_probes
from nodegate.planner.plan import MAX_WEIGHT, weight_divisor
from nodegate.planner.spillover import Spillover, update_spillover
from nodegate.planner.third_parties import MAX_SHARE_FACTOR

PROBES = 15
"""Number of recent probes whose lowest latency is taken as a node's distance. The kernel's TCP round-trip time is not
used, because for a node behind a proxy or CDN it measures only the distance to that proxy."""

NEAR_EXCESS = 0.25
"""Latency tolerance of the setting `prefer_near`: a node counts as near if its latency is at most 25% above the nearest
node's, plus a few milliseconds. To prevent flapping, it stays near up to about twice that tolerance."""
NEAR_MARGIN = Seconds(0.005)
"""Seconds of extra latency, on top of the relative tolerance, up to which two nodes count as equally near."""

MAX_TOTAL_WEIGHT = 20_000
"""Maximum sum of the HAProxy weights of a tier's near nodes, which `prefer_near` scales up. HAProxy's hash ring grows
with the weights, and this limit keeps the ring no larger than that of the largest pool without `prefer_near`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Nearness:
    """What `prefer_near` remembers about one tier between reconciliations. The mappings are by node id."""

    probes: Mapping[str, Probes] = field(default_factory=dict)
    near: Mapping[str, float] = field(default_factory=dict)
    """The factor by which each near node's weight is multiplied, by node id."""
    needed: frozenset[str] = frozenset()
    """The ids of the near nodes that serve at any load. Further nodes only help while these are at their concurrency
    limit."""
    distant: frozenset[str] = frozenset()
    """The ids of the nodes that are deprioritised only because of their distance."""
    unfit_at: Mapping[str, Instant] = field(default_factory=dict)
    """By node id, when a near node was last unable to take clients. The more distant nodes that replace it keep serving
    for a while after that time, in case it fails again."""
    spillover: Spillover = field(default_factory=Spillover)


NearnessByTier = Mapping[tuple[str, int], Nearness]


def update_nearness(before: NearnessByTier, facts: ReconcileFacts) -> NearnessByTier:
    """Decide which nodes are near and which distant, for each tier of the pools with `prefer_near`. Call it after
    lagging and slow nodes have been deprioritised, so that they are not chosen to take the distant nodes' clients."""
    return {
        (pool, tier): _update_tier(before.get((pool, tier), Nearness()), nodes, facts)
        for (pool, tier), nodes in facts.index.tiers.items()
        if facts.settings.pool(pool).prefer_near
    }


def distant_nodes(states: NearnessByTier) -> frozenset[str]:
    return frozenset(name for state in states.values() for name in state.distant)


def with_near_nodes(facts: ReconcileFacts, states: NearnessByTier) -> ReconcileFacts:
    """Move the distant nodes' weight to the near ones."""
    changed: dict[str, NodeHealth] = {}
    for state in states.values():
        if not state.distant:
            continue
        nearest = min(_distance(state.probes[name]) for name in state.near)
        for name in state.probes:
            health = replace(facts.health.nodes[name], near_factor=state.near.get(name, 0.0))
            if name in state.distant:
                text = _distance_text(_distance(state.probes[name]), nearest)
                health = health.deprioritise(DeprioritisedReason.DISTANT, text)
            changed[name] = health
    return facts.with_health(changed)


def _distance_text(distance: float, nearest: float) -> str:
    return (
        f"deprioritised: distant, {distance * 1000:,.0f} ms where the nearest takes {nearest * 1000:,.0f} ms"
    )


def _update_tier(before: Nearness, tier: Sequence[Node], facts: ReconcileFacts) -> Nearness:
    trust = facts.trust_of(tier[0].pool)
    readers = (node for node in tier if node.weight and not node.transactions_only)
    probes = {
        health.node_id: latest
        for health in facts.healthy(readers)
        if (latest := last_probes(before.probes.get(health.node_id, ()), health, PROBES))
    }
    nodes = [node for node in tier if node.id in probes]
    fit = {node.id for node in nodes if _is_fit(node, facts)}
    unfit_at = _unfit_times(before, fit, facts)
    distances = {name: _distance(each) for name, each in probes.items()}
    # Overstate the latency of the nodes that do not count as near yet. This hysteresis keeps jitter from moving clients
    # back and forth between nodes at similar distances.
    ranks = {name: each if name in before.near else _reach(each) for name, each in distances.items()}

    # Consider only trusted nodes and third parties that are past probation. A newly registered third party must not
    # take other nodes' clients just by being near.
    voters = [node for node in nodes if trust.has_vote(node.id)]
    candidates = [node for node in voters if node.id in fit and node.id not in unfit_at]
    candidates.sort(key=lambda node: ranks[node.id])
    radius = _reach(_reach(min((distances[node.id] for node in candidates), default=math.inf)))
    within = {name for name, rank in ranks.items() if rank <= radius}
    needed = _needed(candidates, within, voters, trust)
    if not needed:
        return Nearness(probes=probes, unfit_at=unfit_at)
    spare = [node for node in candidates if node.id not in needed]
    spillover = update_spillover(before.spillover, list(needed.values()), spare, facts)
    near = within | needed.keys() | {node.id for node in spare[: spillover.helpers(len(needed))]}
    available = [node for node in nodes if not facts.health.nodes[node.id].deprioritised]
    return Nearness(
        probes=probes,
        near=_factors([node for node in available if node.id in near], voters, fit, facts),
        needed=frozenset(needed),
        distant=frozenset(node.id for node in available if node.id not in near),
        unfit_at=unfit_at,
        spillover=spillover,
    )


def _distance(probes: Probes) -> float:
    return min(latency for _, latency in probes)


def _reach(distance: float) -> float:
    """Return the highest latency, in seconds, that counts as about equal to the given one."""
    return (1 + NEAR_EXCESS) * distance + NEAR_MARGIN


def _is_fit(node: Node, facts: ReconcileFacts) -> bool:
    """Whether a node is in good enough condition for `prefer_near` to give it the clients of more distant nodes."""
    health = facts.health.nodes[node.id]
    server = server_of(node.id, node.pool, facts)
    has_full_weight = health.status is Status.UP and health.ramp == 1 and not health.deprioritised
    is_throttled = health.rests_until is not None or node.id in facts.granted.refusing
    return has_full_weight and not is_throttled and server is not None and server.is_up


def _unfit_times(before: Nearness, fit: set[str], facts: ReconcileFacts) -> dict[str, Instant]:
    recent = {name: at for name, at in before.unfit_at.items() if facts.now - at < MIN_HOLD}
    watched = (before.needed | recent.keys()) & facts.health.nodes.keys()
    return recent | dict.fromkeys(watched - fit, facts.now)


def _max_factor(node: Node) -> float:
    """Return the highest multiple of its configured share of the clients that a node may get for being near."""
    if is_metered(node):
        return 1
    return MAX_SHARE_FACTOR if node.is_third_party else math.inf


def _needed(
    candidates: Sequence[Node], within: set[str], voters: Sequence[Node], trust: Trust
) -> dict[str, Node]:
    """Choose the nearest nodes that together can take the whole tier's clients; empty if not even all candidates
    can.

    Third parties and metered nodes may take only a limited multiple of their weight, so the next nearest nodes are
    added until the tier's weight is covered. If the tier has a healthy trusted node, the result must have one too: only
    trusted nodes take the calls that a client's sticky node cannot serve.

    - `candidates`: the nodes that can take more clients, nearest first.
    - `within`: the ids of the nodes that count as near.
    - `voters`: the tier's healthy nodes with a vote (normally all but those on probation), whose weight is
      to be covered.
    """
    missing_weight: float = sum(node.weight for node in voters)
    lacks_trusted = any(trust.is_trusted(node.id) for node in voters)
    needed = {}
    for node in candidates:
        is_trusted = trust.is_trusted(node.id)
        if node.id in within or missing_weight > 0 or (lacks_trusted and is_trusted):
            needed[node.id] = node
            missing_weight -= node.weight * _max_factor(node)
            lacks_trusted = lacks_trusted and not is_trusted
    return {} if missing_weight > 0 or lacks_trusted else needed


def _factors(
    near: Sequence[Node], voters: Sequence[Node], fit: set[str], facts: ReconcileFacts
) -> dict[str, float]:
    """Return a weight multiplier for each near node, so that the near nodes share their tier's clients as evenly as
    possible. Third parties and metered nodes get only a limited multiple of their configured share.

    - `voters`: the tier's healthy nodes with a vote (normally all but those on probation), whose weight is
      shared out.
    - `fit`: the ids of the nodes that can take other nodes' clients.
    """
    pool = near[0].pool
    trust = facts.trust_of(pool)
    takers = [node for node in near if node.id in fit and trust.has_vote(node.id)]
    to_share: float = sum(node.weight for node in voters)
    declared = sum(node.weight for node in takers)
    factor = 1.0
    for node in sorted(takers, key=_max_factor):
        factor = min(_max_factor(node), to_share / declared)
        to_share -= factor * node.weight
        declared -= node.weight
    factors = {node.id: min(factor, _max_factor(node)) for node in near}
    # Scale the near nodes' weights up as far as the limits allow. Each distant node keeps a weight of 1, so this
    # minimises the distant nodes' share of the clients.
    divisor = weight_divisor(len(facts.index.pools[pool])) if pool in facts.affine else 1
    weights = [node.weight * factors[node.id] / divisor for node in near]
    scale = min(MAX_WEIGHT / max(weights), MAX_TOTAL_WEIGHT / sum(weights))
    return {name: scale * each for name, each in factors.items()}
