"""Which nodes belong to a backup tier that is not in use, and how rarely the providers among them are checked."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from nodegate.common.model.health import NodeHealth, Standing, Status
from nodegate.common.model.inventory import Intent, Node
from nodegate.common.model.usage import Provider

STANDBY_QUOTA = 6_100_000
"""A provider on standby is checked as if it had at most this monthly quota: it gets a probe every 52 seconds.
That is within the default `health.max_age`, so that it keeps its vote."""


def may_serve(node: Node, health: NodeHealth | None) -> bool:
    """Whether a node may get ordinary requests. A node of unknown health may."""
    if node.intent is not Intent.SERVE or not node.weight or node.transactions_only:
        return False
    if health is None:
        return True
    is_available = health.status is not Status.DOWN and health.rests_until is None
    return is_available and health.standing in {Standing.SERVES, Standing.REPLACES}


def unused_backups(pool: Sequence[Node], health: Mapping[str, NodeHealth]) -> list[Node]:
    """The nodes of a pool, healthy or not, whose tier is higher than that of every serving node."""
    serving = [node for node in pool if may_serve(node, health.get(node.id))]
    if not serving:
        return []
    # A node has no meaningful standing while its status is unknown.
    tiers = [node.tier for node in serving if node.id in health and health[node.id].status.is_healthy]
    last_tier = max(tiers, default=min(node.tier for node in serving))
    return [node for node in pool if node.tier > last_tier]


def idle_providers(pool: Sequence[Node], health: Mapping[str, NodeHealth]) -> list[Node]:
    """The providers in a pool's unused backup tiers, to which `with_standby_quota` applies."""
    if not any(node.tier > 1 and node.is_provider for node in pool):
        return []
    return [node for node in unused_backups(pool, health) if node.is_provider]


def with_standby_quota(node: Node) -> Node:
    """A copy of the node with at most `STANDBY_QUOTA`, so that probes and comparisons use it less while it is on
    standby. Clients' calls are never limited by this quota."""
    limits = node.provider or Provider()
    quota = min(limits.requests_per_month or STANDBY_QUOTA, STANDBY_QUOTA)
    return replace(node, provider=replace(limits, requests_per_month=quota))
