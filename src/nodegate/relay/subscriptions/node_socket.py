"""What nodes report as it happens. A WebSocket to a node brings new blocks at once, and what cannot be asked for afterwards.
Pending transactions are polled over HTTP while no WebSocket brings them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from http import HTTPStatus
from typing import Any, NamedTuple

import aiohttp

from nodegate.common.errors import Malformed, Unavailable
from nodegate.relay.jsonrpc import member, to_bytes
from nodegate.relay.reads import URL, Reads
from nodegate.relay.subscriptions.chain import Block, read_block
from nodegate.relay.subscriptions.feed import Feed
from nodegate.relay.subscriptions.topics import FROM_NODES, HEADS, PENDING, Topic

log = logging.getLogger("nodegate.subscriptions")

AGAIN, AGAIN_REFUSED = 1.0, 30.0
"""Seconds until a node is asked again for a WebSocket: usually, and after `TRIES` refusals."""

TRIES = 20
"""Nodes that are asked one after the other. Some come more than once: their numbers lead HAProxy to any."""

OFFERED_WITHIN = 3.0
"""Seconds in which a node has to take a subscription."""

LOOK_EVERY = 1.0
"""Seconds between two looks whether the node still tells what it should."""

LOST_AFTER = 3
"""New blocks in a row that the node did not tell of, after which it is given up."""

POLL_INTERVAL = 1.0
"""Seconds between two polls of a node's filter."""

AGAIN_NO_FILTER = 5.0
"""Seconds until nodes are asked again for a filter that none has installed."""


class NodeSocket:
    """Tells `feed` what a node tells, and `offer` of its heads."""

    def __init__(self, reads: Reads, feed: Feed, offer: Callable[[Block, int], Awaitable[object]]) -> None:
        self.missed = 0  # new blocks that came from elsewhere since the node's last one
        self._reads, self._feed, self._offer = reads, feed, offer
        self._wishes = asyncio.Event()
        self._topics: dict[str, Topic] = {}  # by the node's subscription id
        self._learned = asyncio.Event()
        self._unwanted = False  # the node tells what nobody wants any more
        self._refused = False  # every node has refused the WebSocket

    def delivers(self, topic: Topic) -> bool:
        return topic in self._topics.values()

    async def offers(self, topic: Topic) -> bool:
        """Have nodes asked for a topic that the feed has a new wish for. Returns whether it can be had."""
        self._wishes.set()
        if topic not in FROM_NODES:
            return True
        with suppress(TimeoutError):
            async with asyncio.timeout(OFFERED_WITHIN):
                while not self.delivers(topic) and not self._refused:
                    self._learned.clear()
                    await self._learned.wait()
        return self.delivers(topic)

    async def run(self) -> None:
        """Have a WebSocket whenever somebody wants something, for ever."""
        refused = 0  # each refusal leads to the next node
        while True:
            pause = AGAIN
            if not self._feed.wanted:
                self._wishes.clear()
                await self._wishes.wait()
            try:
                await self._converse(self._reads.best + refused)
            except aiohttp.WSServerHandshakeError as refusal:
                if refusal.status != HTTPStatus.SERVICE_UNAVAILABLE:
                    refused += 1
                    self._refused = refused % TRIES == 0
                    self._learned.set()
                    pause = AGAIN_REFUSED if self._refused else 0.0
            except (aiohttp.ClientError, OSError, TimeoutError) as error:
                log.debug("pool %s: the WebSocket to a node is lost: %s", self._reads.pool, error)
            await asyncio.sleep(pause)
            self._refused = False

    async def _converse(self, number: int) -> None:
        """Take what a node tells until it ends, or knows less than others."""
        asked: dict[int, Topic] = {}
        headers, closing = self._reads.headers(number), aiohttp.ClientWSTimeout(ws_close=1)
        async with self._reads.session.ws_connect(
            URL, headers=headers, heartbeat=10, timeout=closing
        ) as socket:
            self.missed, self._unwanted = 0, False
            subscribing = asyncio.create_task(self._subscribe(socket, asked))
            try:
                while self._feed.wanted and self.missed < LOST_AFTER and not self._unwanted:
                    with suppress(TimeoutError):
                        message = await socket.receive(timeout=LOOK_EVERY)
                        if message.type is not aiohttp.WSMsgType.TEXT:
                            return
                        with suppress(Malformed, Unavailable, ValueError, LookupError, TypeError):
                            await self._read(message.json(), asked, number)
            finally:
                subscribing.cancel()
                self._topics = {}

    async def _subscribe(self, socket: aiohttp.ClientWebSocketResponse, asked: dict[int, Topic]) -> None:
        """Subscribe to heads, and to whatever else somebody wants."""
        while True:
            for topic in {Topic(HEADS), *self._feed.from_nodes} - set(asked.values()):
                place = len(asked)
                asked[place] = topic
                call = {"jsonrpc": "2.0", "id": place, "method": "eth_subscribe", "params": topic.params}
                await socket.send_str(to_bytes(call).decode())
            self._wishes.clear()
            await self._wishes.wait()

    async def _read(self, document: Mapping[str, Any], asked: Mapping[int, Topic], number: int) -> None:
        if document.get("method") != "eth_subscription":
            if isinstance(subscription := document.get("result"), str) and not self.delivers(
                asked[document["id"]]
            ):
                self._topics[subscription] = asked[document["id"]]
                self._learned.set()
            return
        topic = self._topics.get(document["params"]["subscription"])
        news = document["params"]["result"]
        if topic == Topic(HEADS):
            self.missed = 0
            await self._offer(read_block(news), number)
        elif topic in self._feed.from_nodes:
            self._feed.tell(topic, to_bytes(news))
        else:
            self._unwanted = topic is not None  # a node may tell thousands a second


class _NodeFilter(NamedTuple):
    """A filter at `node`, which `number` leads to."""

    id: str
    node: str
    number: int


class PendingPoller:
    """Feeds pending transactions from a filter at one node, for the topics that `socket` does not deliver."""

    def __init__(self, reads: Reads, feed: Feed, socket: NodeSocket) -> None:
        self._reads, self._feed, self._socket = reads, feed, socket
        self._filters: dict[Topic, _NodeFilter] = {}
        self._retry_at: dict[Topic, float] = {}  # after every node has refused, by the loop's clock
        self._installing = asyncio.Lock()

    def delivers(self, topic: Topic) -> bool:
        return topic in self._filters

    async def offers(self, topic: Topic) -> bool:
        """Install a filter for the topic at a node, unless there is one. Returns whether there is one now."""
        if topic.name != PENDING:
            return False
        clock = asyncio.get_running_loop().time
        async with self._installing:
            if topic not in self._filters and clock() >= self._retry_at.get(topic, 0):
                if found := await self._install(topic):
                    self._filters[topic] = found
                else:
                    self._retry_at[topic] = clock() + AGAIN_NO_FILTER
        return self.delivers(topic)

    async def run(self) -> None:
        """Poll while somebody wants pending transactions, for ever."""
        while True:
            await asyncio.sleep(POLL_INTERVAL)
            for topic in (Topic(PENDING), Topic(PENDING, full=True)):
                if topic in self._feed.from_nodes and not self._socket.delivers(topic):
                    if await self.offers(topic):
                        await self._poll(topic)
                elif unused := self._filters.pop(topic, None):
                    await self._call("eth_uninstallFilter", [unused.id], unused.number)

    async def _install(self, topic: Topic) -> _NodeFilter | None:
        for number in range(self._reads.best, self._reads.best + TRIES):
            node, found = await self._call("eth_newPendingTransactionFilter", topic.params[1:], number)
            if isinstance(found, str):
                return _NodeFilter(found, node, number)
        return None

    async def _poll(self, topic: Topic) -> None:
        installed = self._filters[topic]
        # Where a pool has no affinity, the same number leads to one node after the other.
        for _ in range(TRIES):
            node, changes = await self._call("eth_getFilterChanges", [installed.id], installed.number)
            if node in (installed.node, ""):
                break
        if node != installed.node or not isinstance(changes, list):  # the node is gone, or has restarted
            del self._filters[topic]
            await self.offers(topic)
            return
        for transaction in changes:
            self._feed.tell(topic, to_bytes(transaction))
            await asyncio.sleep(0)  # thousands of clients may want each one

    async def _call(self, method: str, params: list[object], number: int) -> tuple[str, object]:
        """The id of the node that responded, and its result; "" and None without a response."""
        call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        node, response = await self._reads.send(to_bytes(call), number)
        return node, member(response, "result")
