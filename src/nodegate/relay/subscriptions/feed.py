"""Who wants to hear what of a pool. No I/O: connections write, filters remember."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from nodegate.relay.jsonrpc import notification, to_bytes
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.subscriptions.chain import Block
from nodegate.relay.subscriptions.topics import FROM_NODES, HEADS, Mark, Topic, marks_of

MOST_ITEMS = 10_000
"""Things that a filter remembers; one that nobody asks for so long is gone."""

ITEM_BYTES = 48
"""Memory of a filter's item besides its JSON."""


class Charge:
    """The same number of bytes in several budgets."""

    __slots__ = ("_reservations", "size")

    def __init__(self, *reservations: Reservation) -> None:
        self._reservations = reservations
        self.size = 0

    def try_resize(self, size: int) -> bool:
        """Hold `size` bytes from now on, if every budget has them. Shrinking always succeeds."""
        if all(each.try_resize(size) for each in self._reservations):
            self.size = size
            return True
        for each in self._reservations:
            each.try_resize(self.size)
        return False


@dataclass(eq=False, slots=True, kw_only=True)
class Subscription:
    """A connection's wish to hear of a topic. Equal ones have the same `id`. `notify` takes it with a frame for the client, without waiting
    and without raising."""

    id: str
    topic: Topic
    notify: Callable[[str, bytes], None]
    charge: Charge = field(default_factory=Charge)


@dataclass(eq=False, slots=True, kw_only=True)
class Filter:
    """The changes that a client has not polled yet. `criteria` (empty unless it is a log filter) and `items` are JSON. `used` is
    the time of the last poll, in seconds of the loop's clock. A filter is `lost` once a change did not fit."""

    pool: str
    who: str
    topic: Topic
    used: float
    criteria: bytes = b""
    charge: Charge = field(default_factory=Charge)
    items: list[bytes] = field(default_factory=list)
    lost: bool = False

    def append(self, item: bytes) -> None:
        if self.lost:
            return
        if len(self.items) < MOST_ITEMS and self.charge.try_resize(self.charge.size + len(item) + ITEM_BYTES):
            self.items.append(item)
        else:
            self.lost = True
            self.take()

    def take(self) -> list[bytes]:
        """All that is new since the last time."""
        items, self.items = self.items, []
        self.charge.try_resize(self.charge.size - sum(map(len, items)) - len(items) * ITEM_BYTES)
        return items


Wish = Subscription | Filter


class Feed:
    """The subscriptions and filters of one pool by their topics."""

    def __init__(self) -> None:
        self._wishes: dict[Topic, set[Wish]] = {}
        self._logs: dict[Mark, set[Topic]] = {}  # topics of logs by what their logs have

    @property
    def wanted(self) -> bool:
        return bool(self._wishes)

    @property
    def wants_logs(self) -> bool:
        return bool(self._logs)

    @property
    def from_nodes(self) -> frozenset[Topic]:
        """The topics that have to be subscribed to at a node."""
        # Nodes tell thousands a second, so these are not looked for among everybody's topics.
        return frozenset(topic for topic in FROM_NODES if topic in self._wishes)

    def add(self, wish: Wish) -> None:
        """Tell of its topic from now on."""
        topic = wish.topic
        self._wishes.setdefault(topic, set()).add(wish)
        for mark in topic.logs.marks if topic.logs else ():
            self._logs.setdefault(mark, set()).add(topic)

    def remove(self, wish: Wish) -> None:
        """Tell of it no more."""
        topic = wish.topic
        self._wishes[topic].discard(wish)
        if self._wishes[topic]:
            return
        del self._wishes[topic]
        for mark in topic.logs.marks if topic.logs else ():
            self._logs[mark].discard(topic)
            if not self._logs[mark]:
                del self._logs[mark]

    def tell_head(self, block: Block) -> None:
        self.tell(Topic(HEADS), block.header, for_filters=to_bytes(block.hash))

    def tell_log(self, log: Mapping[str, Any]) -> None:
        """There is a log in a new block, or (`removed`) one that is no longer in the chain."""
        encoded = b""
        for topic in [topic for mark in marks_of(log) for topic in self._logs.get(mark, ())]:
            if topic.logs is not None and topic.logs.takes(log):
                encoded = encoded or to_bytes(log)
                self.tell(topic, encoded)

    def tell(self, topic: Topic, value: bytes, *, for_filters: bytes = b"") -> None:
        """Send the JSON `value` to the topic's subscribers, and to its filters unless there is another one `for_filters`."""
        frames: dict[str, bytes] = {}
        for wish in list(self._wishes.get(topic, ())):
            if isinstance(wish, Filter):
                wish.append(for_filters or value)
                continue
            if wish.id not in frames:
                frames[wish.id] = notification(wish.id, value)
            wish.notify(wish.id, frames[wish.id])
