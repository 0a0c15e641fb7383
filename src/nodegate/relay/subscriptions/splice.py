"""Joins two nodes' streams of the same events, so that none is lost or repeated when a subscription changes nodes. Pure.

The events are opaque, and are recognised by their content. While both nodes send, the current node's events are
delivered, and the next node's are held back. An event that both have sent shows where the next node's stream continues."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass, field
from typing import Generic, TypeVar

Key = TypeVar("Key", bound=Hashable)
Event = TypeVar("Event")

SETTLE_SECONDS = 5.0
"""Seconds for which both nodes must have been subscribed, if no event shows that their streams overlap. It allows for
a next node that is ahead: the current one still has to send what the next one had sent before it was subscribed."""

MAX_LAG_SECONDS = 60.0
"""Seconds for which an event is expected again from a node that is behind. After that, equal content is a new event."""

MAX_RECENT = 16
"""The number of events that are remembered per stream while it has one node. Few suffice, because a busy stream soon
overlaps by new events."""

MAX_OVERLAPPING = 4096
"""The number of events that are remembered per stream while it has two nodes."""


@dataclass(slots=True)
class _Stream:
    delivered: deque[tuple[int, float]] = field(default_factory=deque)
    """The digest and the time of the newest delivered events, oldest first."""
    expected: dict[int, float] = field(default_factory=dict)
    """The delivered events that the current node has yet to send, because it took over while behind. The values are
    the times until which they are expected."""
    held: set[int] = field(default_factory=set)
    known: set[int] = field(default_factory=set)
    """While there are two nodes, the digests in `delivered`."""
    is_active: bool = False
    """Whether the current node has sent an event since the next node was subscribed."""

    @property
    def overlaps(self) -> bool:
        return not self.held.isdisjoint(self.known)

    @property
    def has_gap(self) -> bool:
        """True if both nodes send events, but so far different ones."""
        return self.is_active and bool(self.held) and not self.overlaps


class Splice(Generic[Key, Event]):
    """The streams of one connection to a node, each under a key.

    - `is_ordered`: whether all nodes send a stream's events in the same order."""

    def __init__(self, is_ordered: Callable[[Key], bool] = lambda _: True) -> None:
        self._is_ordered = is_ordered
        self._streams: dict[Key, _Stream] = {}
        self._held: list[tuple[Key, int, Event]] = []
        self._has_next = False

    def admits(self, key: Key, content: bytes, now: float) -> bool:
        """Record an event of the current node. Return False if the previous node has delivered it."""
        stream = self._stream(key)
        digest = hash(content)
        if stream.expected.pop(digest, now) > now:
            return False
        self._remember(stream, digest, now)
        return True

    def begin(self, now: float) -> None:
        """Prepare for the events of a next node."""
        self._has_next = True
        for stream in self._streams.values():
            # The newest event counts at any age, because a node may send it to each new subscriber.
            while len(stream.delivered) > 1 and stream.delivered[0][1] < now - MAX_LAG_SECONDS:
                stream.delivered.popleft()
            stream.known = {digest for digest, _ in stream.delivered}

    def hold(self, key: Key, content: bytes, event: Event) -> bool:
        """Hold an event of the next node back. Return True if it has not been delivered."""
        stream = self._stream(key)
        digest = hash(content)
        stream.held.add(digest)
        self._held.append((key, digest, event))
        return digest not in stream.known

    def overlaps(self, key: Key) -> bool:
        """True if it is certain that the next node continues this stream without a gap."""
        return self._is_ordered(key) and key in self._streams and self._streams[key].overlaps

    def is_settled(self, seconds: float) -> bool:
        """True if the next node, which has been subscribed for `seconds`, can take over all streams."""
        ordered = (stream for key, stream in self._streams.items() if self._is_ordered(key))
        return seconds >= SETTLE_SECONDS and not any(stream.has_gap for stream in ordered)

    def finish(self, now: float) -> list[Event]:
        """Make the next node the current one, and return those of its held events that are yet to be delivered."""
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
        """Forget the next node."""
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

    def _stream(self, key: Key) -> _Stream:
        if key not in self._streams:
            self._streams[key] = _Stream()
        return self._streams[key]

    def _remember(self, stream: _Stream, digest: int, now: float) -> None:
        stream.delivered.append((digest, now))
        if self._has_next:
            stream.known.add(digest)
            stream.is_active = True
        if len(stream.delivered) > (MAX_OVERLAPPING if self._has_next else MAX_RECENT):
            stream.known.discard(stream.delivered.popleft()[0])

    def _due(self) -> Iterator[tuple[Key, int, Event]]:
        """Yield the held events that have not been delivered. In an ordered stream, these follow the last delivered one."""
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
        """Expect only the delivered events that follow the newest one that the next node has sent."""
        later = set()
        for digest, _ in reversed(stream.delivered):
            if digest in stream.held:
                break
            later.add(digest)
        stream.expected = {digest: until for digest, until in stream.expected.items() if digest in later}
