"""Rules of `nodegate nodes roll`: the order of nodes, whether a pool can spare one, and whether one has recovered. Pure."""

from __future__ import annotations

from collections.abc import Sequence, Set
from dataclasses import dataclass
from typing import TYPE_CHECKING

from nodegate.cli.nodes.naming import no_such_nodes
from nodegate.errors import NotFound
from nodegate.model import Intent, Source, Status

if TYPE_CHECKING:
    from nodegate.views.models import NodeDetail, NodeRow

_WORST_FIRST = (Status.DOWN, Status.UNKNOWN, Status.DEGRADED, Status.UP)


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The nodes to roll, in order, and the ids that are skipped because their intent is not `serve`."""

    nodes: tuple[NodeRow, ...]
    skipped: tuple[str, ...]
    healthy_companions: tuple[NodeRow, ...] = ()


def select(rows: Sequence[NodeRow], *, pool: str | None, node_ids: Sequence[str]) -> Selection:
    """Select the nodes of `pool`, worst first, or else `node_ids` in order. Raises NotFound for an unknown node or
    an empty pool."""
    if pool is None:
        known = {row.id: row for row in rows}
        if missing := [node_id for node_id in node_ids if node_id not in known]:
            raise no_such_nodes(missing, rows)
        chosen = [known[node_id] for node_id in dict.fromkeys(node_ids)]
    else:
        chosen = [row for row in rows if row.pool == pool]
        chosen.sort(key=lambda row: _WORST_FIRST.index(row.status))
        if not chosen:
            raise NotFound(f"pool {pool!r} has no nodes")
    return Selection(
        nodes=tuple(row for row in chosen if row.intent is Intent.SERVE),
        skipped=tuple(row.id for row in chosen if row.intent is not Intent.SERVE),
        healthy_companions=tuple(
            row for row in rows if row.source is Source.COMPANION and row.status.is_healthy
        ),
    )


def healthy_ids(rows: Sequence[NodeRow]) -> frozenset[str]:
    """Ids of the nodes that are healthy and serve."""
    return frozenset(row.id for row in rows if row.serving and row.status.is_healthy)


def failed_ids(before: Set[str], rows: Sequence[NodeRow]) -> tuple[str, ...]:
    """The ids in `before` whose nodes should serve but are no longer healthy, according to `rows`."""
    return tuple(
        row.id
        for row in rows
        if row.id in before and row.intent is Intent.SERVE and not row.status.is_healthy
    )


def drain_objection(node: NodeRow, rows: Sequence[NodeRow], panic_threshold: float) -> str | None:
    """The reason why `node` must not be drained, or None if it may be.

    `node` is its row from before the drain, and `rows` are all nodes now. At most the share `panic_threshold` of the
    pool may be out of service, and at least one healthy node must remain.
    """
    from nodegate.planner.safety import may_be_out

    if not node.serving:
        return None
    pool = [row for row in rows if row.pool == node.pool and row.intent is Intent.SERVE and row.weight]
    others = [row for row in pool if row.id != node.id]
    total = len(others) + 1
    needed = max(1, total - may_be_out(total, panic_threshold))
    left = len(healthy_ids(others))
    if left >= needed:
        return None
    return (
        f"pool {node.pool} cannot spare {node.id}: {left} of {total} nodes would be healthy and serve, "
        f"at least {needed} must (panic_threshold is {panic_threshold:.0%})"
    )


def has_recovered(node: NodeDetail, before: Status) -> bool:
    """True if the node responded to its latest probe and is up. Degraded is enough if its status before the restart
    (`before`) was not up either."""
    responded = node.observed is not None and node.observed.failure is None
    return responded and (
        node.status is Status.UP or (node.status is Status.DEGRADED and before is not Status.UP)
    )
