"""Finds the nodes whose state or transaction index does not go back as far as another node's."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from nodegate.health.facts import ReconcileFacts
from nodegate.model import Node
from nodegate.model.lanes import OLD_RECEIPTS, OLD_STATE
from nodegate.model.reach import Reach, starts_of
from nodegate.planner.holdings import confirmed, is_declared_archive

_UNKNOWN = Reach()

MAX_LONGER_INDEXES = 2
"""Maximum number of nodes with a longer transaction index that are tried in turn, after the nodes with the most blocks
have not found a transaction."""


def reach_of(feature: str, node: Node, facts: ReconcileFacts) -> Reach:
    """Return how far back a node keeps state (if `feature` is `OLD_STATE`) or its transaction index (`OLD_RECEIPTS`).
    For any other `feature`, the result stands for "unknown"."""
    reading = facts.last_reading_of(node.id)
    if reading is None or feature not in {OLD_STATE, OLD_RECEIPTS}:
        return _UNKNOWN
    if feature == OLD_STATE:
        return reading.state or _UNKNOWN
    # A kind may report only `first_indexed`, and so may a reading that was saved before the restart.
    if reading.transactions is None and reading.first_indexed is not None:
        return Reach.since(reading.first_indexed, reading.height or _head(node.pool, facts))
    return reading.transactions or _UNKNOWN


def short_nodes(feature: str, nodes: Sequence[Node], facts: ReconcileFacts) -> set[str]:
    """Return the ids of the `nodes` whose state or transaction index (depending on `feature`) does not go back as far
    as another node's, even if that other node is down.

    A node for which this is unknown never causes another to be listed. It is listed itself only if the other nodes
    differ, and a trusted node is among those that keep most.
    """
    if not nodes:
        return set()
    pool = nodes[0].pool
    trust = facts.trust_of(pool)
    starts = starts_of({node.id: reach_of(feature, node, facts) for node in nodes}, _head(pool, facts))
    credited = confirmed(starts, trust, {node.id for node in nodes if is_declared_archive(node)})
    earliest = min(credited.values(), default=0)
    short = {name for name, start in credited.items() if start > earliest}
    if short and credited.keys() - short - trust.owners.keys():
        short |= {node.id for node in nodes} - credited.keys()
    return short


def longer_indexes(
    nodes: Sequence[Node], lane: Collection[str], pruned: Mapping[str, int], facts: ReconcileFacts
) -> list[str]:
    """Return the ids of the trusted nodes with the longest transaction index, if that index is longer than that of
    every node in `lane`.

    Metered providers are left out, because any client could use up their quota with unknown hashes.

    - `lane`: the ids of the nodes that serve old receipts.
    - `pruned`: the height up to which each node lacks blocks or receipts. Its index is of no use for these heights.
    """
    reaches = {node.id: reach_of(OLD_RECEIPTS, node, facts) for node in nodes}
    if not nodes or not all(reaches.get(name, _UNKNOWN).lost for name in lane):
        return []
    head = _head(nodes[0].pool, facts)
    depths = {
        node.id: min(reaches[node.id].kept, head - pruned[node.id])
        for node in nodes
        if node.id not in lane and not node.is_third_party and node.paid_plan is None
    }
    usable = {name: Reach(kept=depth, lost=depth + 1) for name, depth in sorted(depths.items())}
    best = max(usable.values(), key=lambda reach: reach.kept, default=_UNKNOWN)
    longest = [
        name
        for name, reach in usable.items()
        if not reach.is_shorter_than(best) and all(reaches[each].is_shorter_than(reach) for each in lane)
    ]
    return longest[:MAX_LONGER_INDEXES]


def _head(pool: str, facts: ReconcileFacts) -> int:
    """Return the pool's height. If that is unknown, return the highest block that any node has reported."""
    if (view := facts.health.pools.get(pool)) and view.height:
        return view.height
    readings = filter(None, (facts.last_reading_of(node.id) for node in facts.index.pools.get(pool, ())))
    return max((each.height or each.first_indexed or 0 for each in readings), default=0)
