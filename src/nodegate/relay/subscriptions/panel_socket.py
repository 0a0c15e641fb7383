"""Combines WebSockets to several third parties' nodes into one, for pools without a trusted node. A message is
delivered only once independent owners have confirmed it by sending it too."""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Set
from contextlib import suppress
from hashlib import blake2b
from typing import Any, Self

import aiohttp
from aiohttp import ClientWebSocketResponse, WSMessage, WSMsgType
from cachetools import FIFOCache

from nodegate.kinds.differences import compact
from nodegate.model.trust import Trust
from nodegate.relay.tasks import BackgroundTasks

MAX_LOST = 1
"""Without a trusted node, the relay keeps WebSockets to several third parties, whose messages confirm each other. If
more than this many are lost, it closes all of them.

One loss is tolerated, so that a single owner cannot disconnect the subscribers. After more losses, so few nodes may
remain that one owner could block all notifications by staying silent."""

MAX_SUBSCRIPTIONS = 16
"""The most subscription ids that are remembered per node. The relay never needs that many; the limit keeps a malicious
node from filling memory with invented ids."""

_CLOSED = WSMessage(WSMsgType.CLOSED, None, None)

MAX_REMEMBERED = 4096
"""The most notifications that are remembered per node, to be matched with those of other nodes."""


class Tally:
    """Counts which nodes have sent each notification, so that it is published only once enough owners agree.

    Each node has its own bounded history, so that a flood from one node evicts no other node's notifications."""

    def __init__(self, trust: Trust) -> None:
        self._trust = trust
        self._sent: defaultdict[str, FIFOCache[bytes, int]] = defaultdict(lambda: FIFOCache(MAX_REMEMBERED))
        self._published: FIFOCache[bytes, int] = FIFOCache(MAX_REMEMBERED)

    def confirms(self, node: str, notification: str) -> bool:
        """Record a third party's notification. Return True if it should be published now, because other owners' nodes
        have sent it too.

        Occurrences are counted, so a notification that the nodes all send twice, as after a reorg, is published
        twice."""
        digest = blake2b(notification.encode(), digest_size=16).digest()
        self._sent[node][digest] = self._sent[node].get(digest, 0) + 1
        published = self._published.get(digest, 0)
        ahead = [name for name, sent in self._sent.items() if sent.get(digest, 0) > published]
        if not self._trust.confirms(ahead):
            return False
        self._published[digest] = published + 1
        return True


class PanelSocket:
    """Acts as one WebSocket, but connects to several third parties, and delivers a message only once independent owners
    have sent it.

    - `trust`: returns the pool's current rules on how many owners must agree. The socket closes if fewer remain."""

    def __init__(self, nodes: Collection[str], trust: Callable[[], Trust]) -> None:
        # The ids of the nodes that are connected or still connecting.
        self._nodes = set(nodes)
        self._trust = trust
        self._tally = Tally(trust())
        self._sockets: dict[str, ClientWebSocketResponse] = {}
        # All messages sent so far, to be repeated to nodes that connect late.
        self._sent: list[str] = []
        self._lost = 0
        self._messages: asyncio.Queue[WSMessage] = asyncio.Queue(1)
        self._opened: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._tasks = BackgroundTasks()

    @property
    def nodes(self) -> Set[str]:
        """The ids of the nodes that are connected."""
        return self._sockets.keys()

    @property
    def closed(self) -> bool:
        return not self._sockets

    async def open(self, connect: Callable[[str], Awaitable[ClientWebSocketResponse]]) -> None:
        """Start connecting to all nodes, and return once as many owners are connected as must agree on a message. If
        that becomes impossible, raise the last connection error."""
        for node in self._nodes:
            self._tasks.start(self._follow(node, connect))
        try:
            await self._opened
        except BaseException:
            await self.close()
            raise

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        await self._tasks.close()

    async def send_str(self, text: str) -> None:
        self._sent.append(text)
        for socket in list(self._sockets.values()):
            with suppress(aiohttp.ClientError, OSError):
                await socket.send_str(text)

    async def receive(self, timeout: float | None = None) -> WSMessage:
        """Return the next message that the required number of node owners have sent, or a close message. Raises
        TimeoutError."""
        async with asyncio.timeout(timeout):
            message = await self._messages.get()
        return message if self._trust().confirms(self._nodes) else _CLOSED

    async def _follow(self, node: str, connect: Callable[[str], Awaitable[ClientWebSocketResponse]]) -> None:
        failure: Exception = ConnectionResetError()
        try:
            async with await connect(node) as socket:
                await self._read(node, socket)
        except (aiohttp.ClientError, OSError) as error:
            failure = error
        self._nodes.remove(node)
        self._lost += self._sockets.pop(node, None) is not None
        if self._lost > MAX_LOST or not self._trust().confirms(self._nodes):
            if not self._opened.done():
                self._opened.set_exception(failure)
            await self._messages.put(_CLOSED)

    async def _read(self, node: str, socket: ClientWebSocketResponse) -> None:
        self._sockets[node] = socket
        if not self._opened.done() and self._trust().confirms(self._sockets):
            self._opened.set_result(None)
        for text in list(self._sent):
            await socket.send_str(text)
        names: dict[str, str] = {}
        while (message := await socket.receive()).type is WSMsgType.TEXT:
            # A drained or suspended node loses its vote at once, although its WebSocket stays open for a while.
            if not self._trust().has_vote(node):
                return
            with suppress(AttributeError, LookupError, RecursionError, TypeError, ValueError):
                text = compact(_renamed(json.loads(message.data), names))
                if self._tally.confirms(node, text):
                    await self._messages.put(WSMessage(WSMsgType.TEXT, text, None))
            # Let other tasks run: `receive` does not yield while messages are buffered.
            await asyncio.sleep(0)


def _renamed(document: Any, names: dict[str, str]) -> Any:
    """Replace a node's subscription id with the id of the subscribe call, so that all nodes' messages are comparable.

    - `names`: the replacement for each of the node's ids. New subscriptions are added to it."""
    if "params" in document:
        document["params"]["subscription"] = names[document["params"]["subscription"]]
    elif isinstance(name := document.get("result"), str) and len(names) < MAX_SUBSCRIPTIONS:
        document["result"] = names[name] = hex(document["id"])
    return document
