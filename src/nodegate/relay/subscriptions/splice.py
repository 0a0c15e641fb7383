"""Joins two nodes' streams of the same events, so that none is lost or repeated when a subscription changes nodes. Pure.

The events are opaque, and are recognised by their content. While both nodes send, the current node's events are
delivered, and the next node's are held back. An event that both have sent shows where the next node's stream continues."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass, field
from typing import Generic, TypeVar

Key = TypeVar("Key", bound=Hashable)
Event = TypeVar("Event")

SETTLE_SECONDS = 5.0
"""Seconds for which the old and the new node must both have been subscribed before a switch, unless they have sent the
same event. The new node may be ahead, so the old node needs this time to deliver the events that the new node emitted
before the relay subscribed there."""

MAX_LAG_SECONDS = 60.0
"""Seconds for which a delivered event is dropped as a duplicate if a lagging replacement node sends it again. After
that, an event with the same content counts as new."""

MAX_RECENT = 16
"""The number of delivered events that are remembered per stream, to recognise duplicates after a switch of nodes. A few
suffice: on a busy stream, both nodes soon send the same new event."""

MAX_OVERLAPPING = 4096
"""The number of delivered events that are remembered per stream during a switch of nodes, while both the old and the
new node send events."""


@dataclass(slots=True)
class _Stream:
    delivered: deque[tuple[int, float]] = field(default_factory=deque)
    """The digest and the time of the newest delivered events, oldest first."""
    expected: dict[int, float] = field(default_factory=dict)
    """The digests of delivered events that the current node may still send again, because it was lagging when it took
    over. Each maps to the time until which that event is dropped as a duplicate."""
    held: set[int] = field(default_factory=set)
    known: set[int] = field(default_factory=set)
    """The digests of the recently delivered events, as a set for fast lookups. It is filled only during a switch of
    nodes."""
    is_active: bool = False
    """Whether the current node has sent an event on this stream since the relay subscribed at its replacement."""

    @property
    def overlaps(self) -> bool:
        return not self.held.isdisjoint(self.known)

    @property
    def has_gap(self) -> bool:
        """True if both the current node and its replacement have sent events, but none in common. A switch could then
        lose events."""
        return self.is_active and bool(self.held) and not self.overlaps


class Splice(Generic[Key, Event]):
    """Merges the events of a subscription's current node and its replacement, so that a switch loses and repeats none.
    One connection may carry several streams of events, each identified by a key.

    - `is_ordered`: given a stream's key, whether all nodes send that stream's events in the same order."""

    def __init__(self, is_ordered: Callable[[Key], bool] = lambda _: True) -> None:
        self._is_ordered = is_ordered
        self._streams: defaultdict[Key, _Stream] = defaultdict(_Stream)
        self._held: list[tuple[Key, int, Event]] = []
        self._has_next = False

    def admits(self, key: Key, content: bytes, now: float) -> bool:
        """Record an event from the current node, and return whether to deliver it. Return False for a duplicate of an
        event that the previous node delivered before the switch."""
        stream = self._streams[key]
        digest = hash(content)
        if stream.expected.pop(digest, now) > now:
            return False
        self._remember(stream, digest, now)
        return True

    def begin(self, now: float) -> None:
        """Start a switch of nodes: note which events were recently delivered, so that they are recognised if the
        replacement node sends them too."""
        self._has_next = True
        for stream in self._streams.values():
            # Forget delivered events that are too old for a lagging node to repeat. Keep the newest one at any age,
            # because a node may send its latest event to each new subscriber.
            while len(stream.delivered) > 1 and stream.delivered[0][1] < now - MAX_LAG_SECONDS:
                stream.delivered.popleft()
            stream.known = {digest for digest, _ in stream.delivered}

    def hold(self, key: Key, content: bytes, event: Event) -> bool:
        """Buffer an event from the replacement node until that node takes over. Return True if the event is new,
        meaning that the current node has not delivered it."""
        stream = self._streams[key]
        digest = hash(content)
        stream.held.add(digest)
        self._held.append((key, digest, event))
        return digest not in stream.known

    def overlaps(self, key: Key) -> bool:
        """True if the replacement node is certain to continue this stream without a gap: all nodes send the stream in
        the same order, and both nodes have sent the same event."""
        return self._is_ordered(key) and key in self._streams and self._streams[key].overlaps

    def is_settled(self, seconds: float) -> bool:
        """True if the replacement node can take over all streams after being subscribed for `seconds`. Enough time must
        have passed, and the two nodes must not have sent entirely different events on an ordered stream."""
        ordered = (stream for key, stream in self._streams.items() if self._is_ordered(key))
        return seconds >= SETTLE_SECONDS and not any(stream.has_gap for stream in ordered)

    def finish(self, now: float) -> list[Event]:
        """Complete the switch to the replacement node. Return the events buffered from that node that still have to be
        delivered."""
        due = list(self._due())
        for stream in self._streams.values():
            stream.expected = dict.fromkeys(stream.known - stream.held, now + MAX_LAG_SECONDS)
        for key in filter(self.overlaps, self._streams):
            self._forget_passed(self._streams[key])
        self.abandon()
        for key, digest, _ in due:
            self._remember(self._streams[key], digest, now)
        return [event for _, _, event in due]

    def abandon(self) -> None:
        """Discard the events buffered from the replacement node, and all other state of a switch of nodes."""
        self._has_next = False
        self._held.clear()
        for stream in self._streams.values():
            stream.held.clear()
            stream.known.clear()
            stream.is_active = False
            while len(stream.delivered) > MAX_RECENT:
                stream.delivered.popleft()

    def forget(self, key: Key) -> None:
        """Forget a stream that has ended."""
        if (stream := self._streams.pop(key, None)) and stream.held:
            self._held = [each for each in self._held if each[0] != key]

    def _remember(self, stream: _Stream, digest: int, now: float) -> None:
        stream.delivered.append((digest, now))
        if self._has_next:
            stream.known.add(digest)
            stream.is_active = True
        if len(stream.delivered) > (MAX_OVERLAPPING if self._has_next else MAX_RECENT):
            stream.known.discard(stream.delivered.popleft()[0])

    def _due(self) -> Iterator[tuple[Key, int, Event]]:
        """Yield the events buffered from the replacement node that still have to be delivered. In an ordered stream,
        events before the last one that both nodes have sent are skipped. If both nodes have sent events there but none
        in common, all are skipped."""
        starts = {
            key: len(self._held)
            for key, stream in self._streams.items()
            if self._is_ordered(key) and stream.has_gap
        }
        for index, (key, digest, _) in enumerate(self._held):
            if self._is_ordered(key) and digest in self._streams[key].known:
                starts[key] = index
        for index, (key, digest, event) in enumerate(self._held):
            if index >= starts.get(key, 0) and digest not in self._streams[key].known:
                yield key, digest, event

    @staticmethod
    def _forget_passed(stream: _Stream) -> None:
        """Stop expecting duplicates of the events that the replacement node has already passed. It can only still
        repeat delivered events that come after the newest one that it has sent."""
        later = set()
        for digest, _ in reversed(stream.delivered):
            if digest in stream.held:
                break
            later.add(digest)
        stream.expected = {digest: until for digest, until in stream.expected.items() if digest in later}
