"""Publish and subscribe for one pool: routes notifications to subscriptions and filters by topic. No I/O. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

import msgspec

from nodegate.chains.evm.relay.recent_blocks import Block
from nodegate.chains.evm.topics import (
    HEADS,
    RECEIPTS,
    UPSTREAM_TOPICS,
    IndexKey,
    Topic,
    index_keys_of,
)
from nodegate.relay.jsonrpc import notification, to_bytes
from nodegate.relay.memory.budget import Charge

MAX_FILTER_ITEMS = 10_000
"""The most changes that a filter may collect between two polls. A filter that exceeds it is discarded."""

ITEM_BYTES = 48
"""Bytes of overhead charged for each change that a filter stores, in addition to its JSON."""


@dataclass(eq=False, slots=True, kw_only=True)
class Subscription:
    """One client's eth_subscribe subscription."""

    id: str
    """The subscription id. Equal subscriptions of different connections have the same id, so that each notification has
    to be encoded only once."""
    topic: Topic
    notify: Callable[[str, bytes], None]
    """Sends a notification to the client, given the subscription id and a frame. It must neither block nor raise."""
    client: str = ""
    """The client's identity for monotonic reads. The relay reports to HAProxy under it which blocks the client has been
    notified of."""
    close: Callable[[str], None] = lambda _: None
    """Closes the client's connection, given a reason."""
    charge: Charge = field(default_factory=Charge)


class Position(msgspec.Struct, frozen=True, array_like=True):
    """How far a client has read a filter's changes."""

    block: str = ""
    """The hash of the last block whose changes the client has received."""
    poll: str = ""
    """The id of the last poll that returned changes. A poll with the same id is a retry by HAProxy, and gets those
    changes again."""
    before: str = ""
    """The hash of the block that the client had reached before its last non-empty poll. If HAProxy retries that poll
    because its response was lost, the filter goes back to this block."""


@dataclass(eq=False, slots=True, kw_only=True)
class Filter:
    """An installed filter, with the changes that its client has not polled yet."""

    pool: str
    client_id: str
    topic: Topic
    used: float
    """The event loop's time at which the client last used the filter."""
    params: bytes = b""
    """The filter's topic and criteria as JSON, in the form of eth_subscribe's parameters."""
    charge: Charge = field(default_factory=Charge)
    items: list[bytes] = field(default_factory=list)
    """The changes that the client has not polled yet, each as JSON, oldest first."""
    position: Position = field(default_factory=Position)
    is_behind: bool = False
    """True while the filter has missed changes that still have to be fetched from nodes, as after a
    restart of the relay."""
    lost: bool = False
    """True once the filter has missed a change for good, or was removed. Its next poll gets "filter not found"."""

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
        """Insert the changes that this filter missed, as during a restart, before those that it has collected since.

        `copy` is a temporary filter that has collected the missed changes. It must share this filter's memory
        reservation, because this method reserves no memory for them."""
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
        # The subscribers' log filters, indexed by contract address or event topic, so that each log is tested only
        # against those that may match.
        self._logs: dict[IndexKey, set[Topic]] = {}
        # The number of subscriptions to heads and logs that each client has.
        self._clients: Counter[str] = Counter()
        self.receipt_topics: set[Topic] = set()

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
        """The subscribed topics that are passed on as a node sends them: pending transactions and the sync status."""
        # Check the few possible topics instead of iterating over all subscribed ones, because this runs for each of
        # thousands of notifications a second.
        return frozenset(topic for topic in UPSTREAM_TOPICS if topic in self._subscribers)

    def has_topic(self, topic: Topic) -> bool:
        return topic in self._subscribers

    def add(self, subscriber: Subscriber) -> None:
        topic = subscriber.topic
        self._subscribers.setdefault(topic, set()).add(subscriber)
        if topic.name == RECEIPTS:
            self.receipt_topics.add(topic)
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
        self.receipt_topics.discard(topic)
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
        """End all log subscriptions and filters after some logs could not be delivered, so that their clients notice
        the gap and can backfill it."""
        for topic in [topic for topic in self._subscribers if topic.logs]:
            self.lose(topic, "some logs could not be fetched: reconnect, and fetch them with eth_getLogs")

    def lose(self, topic: Topic, reason: str) -> None:
        """End a topic's subscriptions by closing their connections with this reason, and invalidate its filters."""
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
