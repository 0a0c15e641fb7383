"""How far back a node keeps one type of data, as estimated from samples, and how nodes compare in that. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

TOLERANCE_BLOCKS = 20
"""Two nodes with the same pruning settings may differ by this many blocks, plus 1 % of the blocks that they keep."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reach:
    """How far back a node keeps data. The bounds are depths below its head, so they stay valid while the node prunes,
    lags or is down.

    The defaults describe a node about which nothing is known."""

    kept: int = 0
    """The greatest distance below its head, in blocks, at which the node was found to have the data."""
    lost: int | None = None
    """The least depth at which the node has lacked the data; None if it has lacked nothing."""
    is_final: bool = True
    """False while further samples may narrow the bounds."""
    is_stated: bool = False
    """True if the node or its operator has stated where the data begins, so that no blocks had to be sampled."""

    @classmethod
    def since(cls, first: int, head: int) -> Reach:
        """Describe a node whose data is stated to begin at block `first`, and whose latest block is `head`."""
        if first <= 1:
            return cls(kept=max(1, head), is_stated=True)
        kept = max(0, head - first)
        return cls(kept=kept, lost=kept + 1, is_stated=True)

    @property
    def is_known(self) -> bool:
        return self.kept > 0 or self.lost is not None

    def first(self, head: int) -> int | None:
        """The block from which a node at `head` is known to have the data; 0 if it has all, and None if unknown."""
        if self.lost is None:
            return 0 if self.kept else None
        return max(0, head - self.kept)

    def is_shorter_than(self, other: Reach) -> bool:
        """True only if the `other` node has had data at a depth at which this one lacks it."""
        if self.lost is None:
            return False
        # Decide early if this node lacks some data and the other lacks none. Sampling starts at the oldest block, so
        # the first sample already tells a pruned node from a complete one.
        if not self.is_final and other.lost is None and other.kept > 0:
            return True
        return other.kept >= self.lost + TOLERANCE_BLOCKS + self.lost // 100


def newer_reach(latest: Reach | None, earlier: Reach | None) -> Reach | None:
    """Choose between two estimates of how far back a node keeps data. `latest` wins, unless it is unfinished or
    inconclusive while `earlier` is finished and conclusive.

    `earlier` also wins if `latest` is None."""
    if latest is None or (_is_settled(earlier) and not _is_settled(latest)):
        return earlier
    return latest


def _is_settled(reach: Reach | None) -> bool:
    return reach is not None and reach.is_final and reach.is_known


def starts_of(reaches: Mapping[str, Reach], head: int) -> dict[str, int]:
    """The block at which each node's data begins, by node id. Nodes whose estimates are too close to tell apart all get
    the earliest start among them.

    Nodes without an estimate are left out, with one exception. If all existing estimates come from nodes that state
    their own pruning, the remaining nodes are assumed to have all data."""
    known = {node: reach for node, reach in reaches.items() if reach.is_known}
    has_only_limits = bool(known) and all(reach.is_stated and reach.lost for reach in known.values())
    starts = dict.fromkeys(reaches if has_only_limits else (), 0)
    best = None
    for node in sorted(known, key=lambda node: -known[node].kept):
        if best is None or known[node].is_shorter_than(best):
            best = known[node]
        starts[node] = 0 if best.lost is None else max(1, head - best.kept)
    return starts
