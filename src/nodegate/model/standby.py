"""Which nodes belong to a backup tier that is not in use, and how rarely the providers among them are checked."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from nodegate.model.health import NodeHealth, Standing, Status
from nodegate.model.inventory import Intent, Node
from nodegate.model.usage import Provider

STANDBY_QUOTA = 6_100_000
"""The monthly call quota that is assumed, at most, when scheduling checks of a provider in an unused backup tier. It
results in one probe every 52 seconds. That is within the default `health.max_age`, so the node still counts towards its
pool's height."""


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
    # Ignore nodes whose status is unknown, because it is not yet decided whether their tier serves.
    tiers = [node.tier for node in serving if node.id in health and health[node.id].status.is_healthy]
    last_tier = max(tiers, default=min(node.tier for node in serving))
    return [node for node in pool if node.tier > last_tier]


def idle_providers(pool: Sequence[Node], health: Mapping[str, NodeHealth]) -> list[Node]:
    """The providers' nodes in the backup tiers that a pool is not currently using. They are checked less often, to save
    paid calls."""
    if not any(node.tier > 1 and node.is_provider for node in pool):
        return []
    return [node for node in unused_backups(pool, health) if node.is_provider]


def with_standby_quota(node: Node) -> Node:
    """A copy of the node with its monthly quota capped at `STANDBY_QUOTA`, so that an unused backup gets fewer probes
    and comparisons. The cap never limits clients' calls."""
    limits = node.provider or Provider()
    quota = min(limits.requests_per_month or STANDBY_QUOTA, STANDBY_QUOTA)
    return replace(node, provider=replace(limits, requests_per_month=quota))
