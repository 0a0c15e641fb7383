"""Finds the nodes that the cache trusts to have a call's data, without testing every node for every call. Pure."""

from __future__ import annotations

from bisect import bisect_left, bisect_right

from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.state import PoolState

MAX_MEMOISED_RESULTS = 1000
"""The size limit for the memo of which nodes have a method's data for a block range. When the memo is full, it is
cleared."""


class Coverage:
    """A memoised lookup of the nodes that have the data for a method and a block range.

    The set of these nodes changes only at heights where some node's history begins or ends. So one memoised set serves
    all blocks between two such heights."""

    def __init__(self, state: PoolState) -> None:
        self._state = state
        starts: set[int] = set()
        for source in state.sources.values():
            starts.update(
                (source.first_block, source.first_receipt, source.first_logs or 0, source.first_state or 0)
            )
        self._starts = sorted(starts)
        self._ends = sorted({source.last_block for source in state.sources.values()})
        self._known: dict[tuple[str, int, int, bool], frozenset[str]] = {}

    def sources(self, method: str, span: Span) -> frozenset[str]:
        """Return the ids of the nodes that the cache trusts to have the method's data for these blocks."""
        state = self._state
        start = bisect_right(self._starts, span.first)
        end = bisect_left(self._ends, span.last + state.depth_of(method))
        key = method, start, end, span.last == 0
        if key not in self._known:
            if len(self._known) >= MAX_MEMOISED_RESULTS:
                self._known.clear()
            self._known[key] = frozenset(node for node in state.sources if state.has_data(node, method, span))
        return self._known[key]
