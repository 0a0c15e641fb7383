"""The relay's own subscriptions at a pool's nodes. One WebSocket delivers new heads, pending transactions and the sync
status. If no WebSocket delivers pending transactions, a filter at a node is polled for them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from typing import Any, NamedTuple

import aiohttp

from nodegate.chains.evm.relay.feed import Feed
from nodegate.chains.evm.relay.recent_blocks import Block, parse_block
from nodegate.chains.evm.topics import HEADS, PENDING, UPSTREAM_TOPICS, Topic
from nodegate.errors import Malformed, Unavailable
from nodegate.kinds.differences import compact
from nodegate.relay.jsonrpc import encode_call, json_field, json_object, to_bytes
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.subscriptions.handover import MAX_HELD_BYTES, Cause, Handover, SocketLink, Spares
from nodegate.relay.subscriptions.panel_socket import MAX_LOST, MAX_REMEMBERED, Tally
from nodegate.relay.subscriptions.silence import Silence
from nodegate.relay.subscriptions.sources import Socket, Sources
from nodegate.relay.subscriptions.splice import Splice

log = logging.getLogger("nodegate.subscriptions")

RECONNECT_DELAY = 1.0
"""Seconds before a lost WebSocket to a node is opened again."""
REFUSED_RECONNECT_DELAY = 30.0
"""Seconds to pause before trying again, after a whole series of attempts to open a WebSocket to a pool's nodes was
refused."""

PROVIDER_BACKOFF_FACTOR = 120
"""The factor by which the relay waits longer after refused WebSockets if only providers serve the pool. They may charge
each refused attempt as a call."""

MAX_ATTEMPTS = 20
"""The most attempts to find a node that accepts a WebSocket, or a filter for pending transactions. Each goes to the
next node, wrapping around in a pool with fewer nodes."""

SUBSCRIBE_TIMEOUT = 3.0
"""Seconds for a node to confirm a subscription."""

MAX_MISSED_BLOCKS = 3
"""The number of consecutive new blocks that only polling has found, after which the relay closes the node's WebSocket
that should have pushed them."""

POLL_INTERVAL = 1.0
"""Seconds between two polls of a node for pending transactions, with eth_getFilterChanges."""

MAX_UNPOLLED_SECONDS = 240.0
"""The longest time for which a filter at a node is left unpolled. geth deletes it after five minutes."""

FILTER_RETRY_DELAY = 5.0
"""Seconds before trying again to install a filter for pending transactions, after all nodes have refused it."""


class _Link(SocketLink):
    """A WebSocket to the node with the round-robin index `turn`."""

    def __init__(self, nodes: Sources, socket: Socket, turn: int) -> None:
        super().__init__(nodes, socket)
        self.turn = turn
        self.requested: dict[int, Topic] = {}
        """The topic of each subscribe call, by the call's id."""
        self.topics: dict[str, Topic] = {}
        """The topics that the node delivers, by its subscription ids."""

    async def subscribe(self, topics: Iterable[Topic]) -> None:
        """Request those of the topics that have not been requested yet. Raises aiohttp.ClientError and OSError."""
        for topic in topics:
            if topic not in self.requested.values():
                call_id = len(self.requested)
                self.requested[call_id] = topic
                await self.call(call_id, "eth_subscribe", topic.params)


def _confirm(topics: dict[str, Topic], requested: Mapping[int, Topic], response: Mapping[str, Any]) -> None:
    """Add the subscription that a node has confirmed to its `topics`."""
    subscription = response.get("result")
    if isinstance(subscription, str) and requested[response["id"]] not in topics.values():
        topics[subscription] = requested[response["id"]]


class NodeSocket(Handover[_Link, Topic, tuple[Topic, bytes]]):
    """Keeps a WebSocket to one of a pool's nodes, and publishes its notifications.

    - `offer`: called with each head that the node pushes, and the node's round-robin index."""

    def __init__(self, reads: Sources, feed: Feed, offer: Callable[[Block, int], Awaitable[object]]) -> None:
        memory = MemoryBudget(MAX_HELD_BYTES).reserve(reads.pool)
        # The streams are marked as unordered, because each node learns of pending transactions in a different order.
        super().__init__(memory, Spares(), Splice(is_ordered=lambda _: False))
        # The number of polls that have found a new block since this WebSocket last pushed a head.
        self.missed = 0
        self._reads = reads
        self._feed = feed
        self._offer = offer
        self._new_subscriber = asyncio.Event()
        # The topics that the node delivers, by its subscription ids.
        self._topics: dict[str, Topic] = {}
        self._state_changed = asyncio.Event()
        # True if the node still sends notifications that no client wants any more. The WebSocket is then reopened
        # without that subscription.
        self._unwanted = False
        # True during the wait after all tried nodes have refused a WebSocket.
        self._refused = False

    def delivers(self, topic: Topic) -> bool:
        return topic in self._topics.values()

    async def offers(self, topic: Topic) -> bool:
        """Have the node's WebSocket subscribe to a topic that has a new subscriber, and return whether the node has
        accepted. For heads and logs, return True at once, because the relay can also fetch those over HTTP."""
        self._new_subscriber.set()
        if topic not in UPSTREAM_TOPICS:
            return True
        with suppress(aiohttp.ClientError, OSError):
            async with asyncio.timeout(SUBSCRIBE_TIMEOUT):
                if self._topics and self.current is not None:
                    await self.tick(self.current)
                while not self.delivers(topic) and not self._refused:
                    self._state_changed.clear()
                    await self._state_changed.wait()
        return self.delivers(topic)

    async def run(self) -> None:
        """Keep a WebSocket to one of the pool's nodes open, reconnecting as needed, while any client has a subscription
        or filter."""
        # The number of WebSockets that nodes have refused. It is added to the round-robin index, so that each refusal
        # moves on to the next node.
        refused = 0
        while True:
            delay = RECONNECT_DELAY
            if not self._feed.has_subscribers:
                self._new_subscriber.clear()
                await self._new_subscriber.wait()
            try:
                await self._receive(self._reads.best + refused)
            except aiohttp.WSServerHandshakeError as refusal:
                if refusal.status != HTTPStatus.SERVICE_UNAVAILABLE:
                    refused += 1
                    self._refused = refused % MAX_ATTEMPTS == 0
                    self._state_changed.set()
                    delay = REFUSED_RECONNECT_DELAY if self._refused else 0.0
            except (aiohttp.ClientError, OSError, TimeoutError) as error:
                log.debug("pool %s: lost the WebSocket to a node: %s", self._reads.pool, error)
            for _ in range(PROVIDER_BACKOFF_FACTOR):
                await asyncio.sleep(delay)
                if not self._refused or not self._reads.spares_calls:
                    break
            self._refused = False

    async def _receive(self, turn: int) -> None:
        """Receive notifications until the node disconnects, or falls behind the others."""
        link = self._link(await self._reads.open_socket(turn), turn)
        self._adopt(link)
        await self.follow(link)

    def _link(self, socket: Socket, turn: int) -> _Link:
        link = _Link(self._reads, socket, turn)
        link.start(partial(self._handle, link))
        return link

    def _adopt(self, link: _Link) -> None:
        self.missed = 0
        self._unwanted = False
        self._topics = link.topics
        self._state_changed.set()

    @property
    def _has_pending(self) -> bool:
        return any(topic.name == PENDING for topic in self._topics.values())

    def is_wanted(self) -> bool:
        return self._feed.has_subscribers and self.missed < MAX_MISSED_BLOCKS and not self._unwanted

    def is_compared(self) -> bool:
        """True if the relay should subscribe at a second node when this node is silent for long, to test whether events
        are being missed. Only pending transactions need that test: polling reveals missed heads, and the sync status
        differs between nodes."""
        return self._has_pending and self.current is not None and self._reads.has_other(self.current.socket)

    async def tick(self, current: _Link) -> None:
        await current.subscribe({Topic(HEADS), *self._feed.upstream_topics})

    async def open_next(self, current: _Link, turn: int) -> _Link | None:
        socket = await self._reads.open_other(current.socket, turn)
        return self._link(socket, self._reads.other_turn(self._reads.server_of(current.socket), turn) or 0)

    async def is_joined(self, link: _Link, cause: Cause) -> bool:
        await link.subscribe(self._feed.upstream_topics)
        if cause is Cause.SILENT:
            return self.is_outrun
        return cause is Cause.LOST or not self._has_pending or self.is_settled

    def take_over(self, link: _Link, due: list[tuple[Topic, bytes]]) -> None:
        self._adopt(link)
        for topic, payload in due:
            self._publish(topic, payload)

    def end(self) -> None:
        self._topics = {}

    async def _handle(self, link: _Link, message: bytes) -> bool:
        with suppress(Malformed, Unavailable, ValueError, LookupError, TypeError):
            if link is not self.current:
                return self._hold(link, json_object(message))
            await self._read(json_object(message), link.requested, link.turn)
        return True

    def _hold(self, link: _Link, document: Mapping[str, Any]) -> bool:
        """Handle a message from the node that is to replace the current one: record a confirmed subscription, or buffer
        a pending transaction. Return False if there is no memory for the transaction."""
        if document.get("method") != "eth_subscription":
            _confirm(link.topics, link.requested, document)
            return True
        topic = link.topics[document["params"]["subscription"]]
        if topic.name != PENDING:
            return True
        payload = to_bytes(document["params"]["result"])
        return self.note_held(len(payload), is_news=self.splice.hold(topic, payload, (topic, payload)))

    def _publish(self, topic: Topic, payload: bytes) -> None:
        if topic.name == PENDING:
            self.note_event()
        self._feed.publish(topic, payload)

    async def _read(self, document: Mapping[str, Any], requested: Mapping[int, Topic], turn: int) -> None:
        if document.get("method") != "eth_subscription":
            _confirm(self._topics, requested, document)
            self._state_changed.set()
            return
        topic = self._topics.get(document["params"]["subscription"])
        payload = document["params"]["result"]
        if topic == Topic(HEADS):
            self.missed = 0
            await self._offer(parse_block(payload), turn)
        elif topic in self._feed.upstream_topics:
            encoded = to_bytes(payload)
            if topic.name != PENDING or self.splice.admits(topic, encoded, self.now()):
                self._publish(topic, encoded)
        else:
            # No client wants this topic any more, but it may bring thousands of messages a second. Have the WebSocket
            # reopened without it.
            self._unwanted = topic is not None


class _NodeFilter(NamedTuple):
    """A filter for pending transactions that the relay has installed at one node."""

    id: str
    node: str
    route: int | str
    """The server name or round-robin index by which calls reach the filter's node."""


class _Filters(NamedTuple):
    """The filters that the relay polls for pending transactions: one at a trusted node or, if there is none, one each
    at several third parties."""

    by_node: dict[str, _NodeFilter]
    installed: int
    """The number of filters that were installed at first, including those that have been lost since."""
    tally: Tally | None
    """Counts which third parties have reported each transaction; None if a trusted node has the filter."""


@dataclass(slots=True)
class _Comparison:
    """The state of a test for missed pending transactions. While the filter at one node returns nothing, the relay
    installs a filter at another trusted node, to see whether that one returns any."""

    silence: Silence
    turn: int = 0
    other: _NodeFilter | None = None
    ends_at: float = 0.0
    """The event loop's time at which the test filter at a second node is polled and the test ends. No new test starts
    before then."""


class PendingPoller:
    """Polls filters at nodes for pending transactions, and publishes them, while no node's WebSocket delivers them."""

    def __init__(self, reads: Sources, feed: Feed, socket: NodeSocket) -> None:
        self._reads = reads
        self._feed = feed
        self._socket = socket
        self._filters: dict[Topic, _Filters] = {}
        # For each topic whose filter all nodes have refused, the event loop's time of the next attempt.
        self._retry_at: dict[Topic, float] = {}
        self._installing = asyncio.Lock()
        self._comparisons: dict[Topic, _Comparison] = {}

    def delivers(self, topic: Topic) -> bool:
        return topic in self._filters

    async def offers(self, topic: Topic) -> bool:
        """Make sure that a node has a filter which the relay can poll for pending transactions. Return False if no node
        accepts one, or if the topic is not pending transactions."""
        if topic.name != PENDING:
            return False
        clock = asyncio.get_running_loop().time
        async with self._installing:
            if topic not in self._filters and clock() >= self._retry_at.get(topic, 0):
                if found := await self._install(topic):
                    self._filters[topic] = found
                else:
                    self._retry_at[topic] = clock() + FILTER_RETRY_DELAY
        return self.delivers(topic)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL)
            for topic in (Topic(PENDING), Topic(PENDING, full=True)):
                if topic in self._feed.upstream_topics and not self._socket.delivers(topic):
                    if await self.offers(topic):
                        await self._poll(topic)
                        await self._compare(topic)
                elif unused := self._filters.pop(topic, None):
                    await self._uninstall(unused.by_node.values())
                    if (comparison := self._comparisons.pop(topic, None)) and comparison.other:
                        await self._uninstall([comparison.other])

    async def _compare(self, topic: Topic) -> None:
        """If a trusted node's filter has returned no pending transactions for long, install a filter at another trusted
        node, and switch to that one if it returns any. Filters at several third parties need no such test, because one
        silent node among them does no harm."""
        now = asyncio.get_running_loop().time()
        comparison = self._comparisons.setdefault(topic, _Comparison(Silence(now)))
        filters = self._filters.get(topic)
        if filters is None or now < comparison.ends_at:
            return
        is_silent = filters.tally is None and comparison.silence.is_suspicious(now)
        if (other := comparison.other) is not None:
            comparison.other = None
            candidate = _Filters({other.node: other}, 1, None)
            if is_silent and self._reads.trust().is_trusted(other.node):
                await self._poll_node(topic, candidate, other)
            if is_silent and not comparison.silence.is_suspicious(now):
                self._filters[topic] = candidate
                await self._uninstall(filters.by_node.values())
            else:
                await self._uninstall([other])
        elif is_silent:
            comparison.turn += 1
            comparison.ends_at = now + min(comparison.silence.comparison_seconds(now), MAX_UNPOLLED_SECONDS)
            comparison.other = await self._install_other(topic, next(iter(filters.by_node)), comparison.turn)

    async def _install_other(self, topic: Topic, silent: str, turn: int) -> _NodeFilter | None:
        other = self._reads.other_turn(self._reads.members().servers.get(silent, ""), turn)
        if other is None:
            return None
        server = self._reads.server_at(other)
        node, name = await self._call("eth_newPendingTransactionFilter", topic.params[1:], server)
        return _NodeFilter(name, node, server) if isinstance(name, str) else None

    async def _install(self, topic: Topic) -> _Filters | None:
        trust = self._reads.trust()
        is_panel = self._reads.needs_panel
        for turn in range(self._reads.best, self._reads.best + MAX_ATTEMPTS):
            routes: list[int | str] = [self._reads.server_at(turn) or turn]
            if trust.owners:
                routes = [*self._reads.servers_for(turn).values()]
            calls = (
                self._call("eth_newPendingTransactionFilter", topic.params[1:], route) for route in routes
            )
            responses = zip(routes, await asyncio.gather(*calls), strict=True)
            by_node = {
                node: _NodeFilter(name, node, route)
                for route, (node, name) in responses
                if isinstance(name, str)
            }
            filters = _Filters(by_node, len(by_node), Tally(trust) if is_panel else None)
            if trust.confirms(by_node):
                return filters
            await self._uninstall(by_node.values())
        return None

    async def _uninstall(self, filters: Iterable[_NodeFilter]) -> None:
        await asyncio.gather(*(self._call("eth_uninstallFilter", [each.id], each.route) for each in filters))

    async def _poll(self, topic: Topic) -> None:
        filters = self._filters[topic]
        await asyncio.gather(*(self._poll_node(topic, filters, each) for each in filters.by_node.values()))
        if len(filters.by_node) < filters.installed - MAX_LOST or not self._reads.trust().confirms(
            filters.by_node
        ):
            del self._filters[topic]
            await self.offers(topic)
            await self._uninstall(filters.by_node.values())

    async def _poll_node(self, topic: Topic, filters: _Filters, installed: _NodeFilter) -> None:
        node, changes = await self._call("eth_getFilterChanges", [installed.id], installed.route)
        # Forget the filter if the poll has failed, or if HAProxy has sent it to another node. The node that had the
        # filter is then gone, or has restarted.
        if node != installed.node or not isinstance(changes, list):
            del filters.by_node[installed.node]
            return
        if changes and (comparison := self._comparisons.get(topic)):
            comparison.silence.end(asyncio.get_running_loop().time())
        for transaction in changes if filters.tally is None else changes[:MAX_REMEMBERED]:
            if filters.tally is None or filters.tally.confirms(node, compact(transaction)):
                self._feed.publish(topic, to_bytes(transaction))
            # Let other tasks run, because each transaction may go to thousands of clients.
            await asyncio.sleep(0)

    async def _call(self, method: str, params: list[object], route: int | str) -> tuple[str, object]:
        """Call one node, and return (its id, the result); ("", None) without a response."""
        node, response = await self._reads.send(encode_call(method, params), route)
        return node, json_field(response, "result")
