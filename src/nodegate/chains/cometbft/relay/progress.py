"""Tracks a CometBFT query's delivered events, and the blocks that a move to another node would miss. Pure."""

from __future__ import annotations

from nodegate.chains.cometbft.relay.events import ORDERED_TYPES, TX, Position, Query, end_of

EXECUTION_SECONDS = 5.0
"""Seconds after reporting a block by which a node is assumed to have sent its events. A node reports a block before it
has executed it."""


class Progress:
    """The position up to which one query's events have been delivered. While no event matches, the node's height is
    used instead."""

    def __init__(self, query: Query) -> None:
        self._query = query
        self.position: Position | None = None
        """The chain position up to which all matching events have been delivered, or predate the subscription; None
        until it is known."""
        self._is_at_start = False
        """True while `position` comes only from the first height that the node reported, and not from an event. Events
        of the block at that height may still arrive."""
        self._reported = 0
        """The height of the last block whose events the node should already have sent, judging by the heights that it
        has reported."""
        self._height = 0
        self._height_at = 0.0

    def add(self, position: Position) -> None:
        """Advance the query's progress, after the event at this chain position has been delivered to subscribers."""
        types = self._query.ordered_types
        if types and types[-1] != TX and ORDERED_TYPES[position.rank] == types[-1]:
            position = end_of(position.height)
        if self.position is None or position > self.position or self._is_at_start:
            self.position = position
        self._is_at_start = False

    def add_block(self, height: int) -> None:
        """Record that all events up to the end of a block have been delivered."""
        self._is_at_start = False
        self.position = max(end_of(height), self.position or end_of(height))

    def report(self, height: int, now: float) -> None:
        """Record the height that the node has reported on the subscription's WebSocket."""
        if self.position is None:
            self.position = end_of(height)
            self._is_at_start = True
        if height != self._height:
            self._height, self._height_at = height, now
        is_executed = now - self._height_at >= EXECUTION_SECONDS
        self._reported = max(self._reported, height if is_executed else height - 1)

    def is_new(self, position: Position) -> bool:
        return self.position is None or position > self.position

    def is_skipped(self, position: Position) -> bool:
        """True if the current node has skipped the event at this position, which another node has sent. That is so if
        the event is undelivered, although the current node should have sent all events of its block by now."""
        return self.is_new(position) and position.height <= self._reported

    def distrust_reports(self) -> None:
        """Stop assuming that the node has sent all events up to its reported height. Call this once the node has
        skipped an event."""
        self._reported = 0

    def missing(self, first: Position | None, height: int | None) -> range | None:
        """Return the heights of the blocks whose events a switch to a new node may miss; None if that is not known yet.

        - `first`: the chain position of the new node's first event.
        - `height`: the height that the new node reported after the relay subscribed."""
        if self.position is None:
            return None
        if first is not None and not self.is_new(first):
            return range(0)
        ends = [] if height is None else [height]
        if first is not None:
            starts_block = (
                ORDERED_TYPES[first.rank] in self._query.ordered_types[:1] and not first.transaction
            )
            ends.append(first.height - starts_block)
        if not ends:
            return None
        start = self.position.height + (self.position == end_of(self.position.height))
        if not self._query.matches_every_block and not (first and self.is_skipped(first)):
            start = max(start, self._reported + 1)
        return range(start, min(ends) + 1)
