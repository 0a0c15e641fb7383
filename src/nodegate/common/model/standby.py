"""Which nodes belong to a backup tier that is not in use."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from nodegate.common.model.health import NodeHealth, Standing, Status
from nodegate.common.model.inventory import Intent, Node


def may_serve(node: Node, health: NodeHealth | None) -> bool:
    """True unless it is known to get no ordinary requests."""
    if node.intent is not Intent.SERVE or not node.weight or node.transactions_only:
        return False
    if health is None:
        return True
    is_available = health.status is not Status.DOWN and health.rests_until is None
    return is_available and health.standing in {Standing.SERVES, Standing.REPLACES}


def unused_backups(pool: Sequence[Node], health: Mapping[str, NodeHealth]) -> list[Node]:
    """The nodes of a pool whose tier is behind all that serve, whether they are healthy or not."""
    serving = [node for node in pool if may_serve(node, health.get(node.id))]
    if not serving:
        return []
    # A node has no meaningful standing while its status is unknown.
    tiers = [node.tier for node in serving if node.id in health and health[node.id].status.is_healthy]
    last_tier = max(tiers, default=min(node.tier for node in serving))
    return [node for node in pool if node.tier > last_tier]
