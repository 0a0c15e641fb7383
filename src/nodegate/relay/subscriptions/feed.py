"""Publish and subscribe for one pool: routes notifications to subscriptions and filters by topic. No I/O. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

import msgspec

from nodegate.relay.jsonrpc import notification, to_bytes
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.subscriptions.chain import Block
from nodegate.relay.subscriptions.topics import HEADS, UPSTREAM_TOPICS, IndexKey, Topic, index_keys_of

MAX_FILTER_ITEMS = 10_000
"""A filter that is not polled before it has collected this many is lost."""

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

    def close(self) -> None:
        """Release everything. Later sizes are in no budget."""
        self.try_resize(0)
        self._reservations = ()


@dataclass(eq=False, slots=True, kw_only=True)
class Subscription:
    """Equal subscriptions share an `id`. `notify` is called with the id and a frame, and must neither block nor raise.
    `close` ends the client's connection with a reason. `client` names it in announcements."""

    id: str
    topic: Topic
    notify: Callable[[str, bytes], None]
    client: str = ""
    close: Callable[[str], None] = lambda _: None
    charge: Charge = field(default_factory=Charge)


class Position(msgspec.Struct, frozen=True, array_like=True):
    """`block` is the hash of the last block whose changes the client has got. `poll` identifies the last poll that returned any,
    and `before` is what `block` was until then."""

    block: str = ""
    poll: str = ""
    before: str = ""


@dataclass(eq=False, slots=True, kw_only=True)
class Filter:
    """The changes that a client has not polled yet. `params` (as for eth_subscribe) and `items` are JSON. `used` is the time of the
    last poll, in seconds of the loop's clock. A filter is `lost` once a change did not fit. While it `is_behind`, changes are missing
    between its `position` and its items."""

    pool: str
    client_id: str
    topic: Topic
    used: float
    params: bytes = b""
    charge: Charge = field(default_factory=Charge)
    items: list[bytes] = field(default_factory=list)
    position: Position = field(default_factory=Position)
    is_behind: bool = False
    lost: bool = False

    def append(self, item: bytes) -> None:
        if self.lost:
            return
        if len(self.items) < MAX_FILTER_ITEMS and self.charge.try_resize(
            self.charge.size + len(item) + ITEM_BYTES
        ):
            self.items.append(item)
        else:
            self.lost = True
            self.take()

    def prepend(self, copy: Filter) -> None:
        """Move the items of a copy with the same charge before its own."""
        self.lost |= copy.lost
        self.items[:0] = copy.items
        copy.items = []

    def take(self, count: int | None = None) -> list[bytes]:
        """Remove and return the oldest `count` items, or all."""
        items = self.items[:count]
        del self.items[:count]
        self.charge.try_resize(self.charge.size - sum(map(len, items)) - len(items) * ITEM_BYTES)
        return items


Subscriber = Subscription | Filter


class Feed:
    """The subscriptions and filters of one pool by their topics."""

    def __init__(self) -> None:
        self._subscribers: dict[Topic, set[Subscriber]] = {}
        self._logs: dict[IndexKey, set[Topic]] = {}  # index of the log topics
        self._clients: Counter[str] = Counter()  # subscriptions to heads and logs, by client

    @property
    def notified_clients(self) -> Collection[str]:
        """The clients that are notified of new blocks or their logs."""
        return self._clients.keys()

    @property
    def has_subscribers(self) -> bool:
        return bool(self._subscribers)

    @property
    def has_log_subscribers(self) -> bool:
        return bool(self._logs)

    @property
    def upstream_topics(self) -> frozenset[Topic]:
        # Nodes send thousands of these a second, so do not iterate over all clients' topics.
        return frozenset(topic for topic in UPSTREAM_TOPICS if topic in self._subscribers)

    def has_topic(self, topic: Topic) -> bool:
        return topic in self._subscribers

    def add(self, subscriber: Subscriber) -> None:
        topic = subscriber.topic
        self._subscribers.setdefault(topic, set()).add(subscriber)
        if isinstance(subscriber, Subscription) and topic.shows_blocks:
            self._clients[subscriber.client] += 1
        for key in topic.logs.index_keys if topic.logs else ():
            self._logs.setdefault(key, set()).add(topic)

    def remove(self, subscriber: Subscriber) -> None:
        topic = subscriber.topic
        self._subscribers[topic].discard(subscriber)
        if isinstance(subscriber, Subscription) and topic.shows_blocks:
            self._clients[subscriber.client] -= 1
            if not self._clients[subscriber.client]:
                del self._clients[subscriber.client]
        if self._subscribers[topic]:
            return
        del self._subscribers[topic]
        for key in topic.logs.index_keys if topic.logs else ():
            self._logs[key].discard(topic)
            if not self._logs[key]:
                del self._logs[key]

    def publish_head(self, block: Block) -> None:
        self.publish(Topic(HEADS), block.header, for_filters=to_bytes(block.hash))

    def publish_log(self, log: Mapping[str, Any]) -> None:
        encoded = b""
        for topic in [topic for key in index_keys_of(log) for topic in self._logs.get(key, ())]:
            if topic.logs is not None and topic.logs.matches(log):
                encoded = encoded or to_bytes(log)
                self.publish(topic, encoded)

    def lose_logs(self) -> None:
        """End the log subscriptions and filters, because they would silently miss logs."""
        for topic in [topic for topic in self._subscribers if topic.logs]:
            self.lose(topic, "some logs could not be fetched: reconnect, and fetch them with eth_getLogs")

    def lose(self, topic: Topic, reason: str) -> None:
        """End the topic's subscriptions and filters."""
        for subscriber in list(self._subscribers.get(topic, ())):
            if isinstance(subscriber, Filter):
                subscriber.lost = True
            else:
                subscriber.close(reason)

    def publish(self, topic: Topic, value: bytes, *, for_filters: bytes = b"") -> None:
        """Send the JSON `value` to the topic's subscriptions. Its filters get `for_filters` instead, if given."""
        frames: dict[str, bytes] = {}
        for subscriber in list(self._subscribers.get(topic, ())):
            if isinstance(subscriber, Filter):
                subscriber.append(for_filters or value)
                continue
            if subscriber.id not in frames:
                frames[subscriber.id] = notification(subscriber.id, value)
            subscriber.notify(subscriber.id, frames[subscriber.id])
