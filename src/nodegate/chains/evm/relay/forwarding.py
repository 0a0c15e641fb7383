"""Subscription types that the policy allows and the gateway does not implement, such as `newFlashblocks`.

Each topic gets its own WebSocket to a node that offers it, shared by its subscribers, so that one client's arguments
cannot disturb other topics. It moves away from a drained or silent node (`handover`). Missed notifications cannot be
fetched later: if the WebSocket is lost, the subscribers' connections are closed, as they would be at the node."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial

import aiohttp
import msgspec

from nodegate.chains.evm.relay.feed import Feed
from nodegate.chains.evm.relay.node_socket import MAX_ATTEMPTS, SUBSCRIBE_TIMEOUT
from nodegate.chains.evm.topics import Topic
from nodegate.relay.jsonrpc import encode_call, json_field
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.subscriptions.handover import MAX_HELD_BYTES, Cause, Handover, SocketLink, Spares
from nodegate.relay.subscriptions.sources import Socket, Sources
from nodegate.relay.subscriptions.splice import Splice
from nodegate.relay.tasks import BackgroundTasks

log = logging.getLogger("nodegate.subscriptions")

SEARCH_SECONDS = 6.0
"""Seconds for which further nodes are tried in search of one that offers a subscription type."""


class _Params(msgspec.Struct):
    result: msgspec.Raw


class _Notification(msgspec.Struct):
    params: _Params


_NOTIFICATION = msgspec.json.Decoder(_Notification)


class _Forwarded(Handover[SocketLink, Topic, bytes]):
    """One topic's subscription at a node.

    - `on_end`: called when the subscription has ended."""

    def __init__(self, forwarder: Forwarder, topic: Topic, on_end: Callable[[], None]) -> None:
        super().__init__(forwarder.budget.reserve(topic.name), forwarder.spares, Splice())
        self._reads = forwarder.reads
        self._feed = forwarder.feed
        self._topic = topic
        self._on_end = on_end

    async def find_node(self) -> SocketLink | None:
        """Try one node after another until one accepts the subscription, because not every node supports types such as
        `newFlashblocks`. Return None if none does."""
        best = self._reads.best
        return await self._search(self._reads.open_socket, range(best, best + MAX_ATTEMPTS))

    async def open_next(self, current: SocketLink, turn: int) -> SocketLink | None:
        others = min(MAX_ATTEMPTS, max(1, len(self._reads.rotation()) - (not current.is_leaving())))
        return await self._search(partial(self._reads.open_other, current.socket), range(turn, turn + others))

    async def is_joined(self, link: SocketLink, cause: Cause) -> bool:
        if cause is Cause.SILENT:
            return self.is_outrun
        is_settled = cause is Cause.LEAVING and self.is_settled
        return is_settled or self.splice.overlaps(self._topic)

    def take_over(self, link: SocketLink, due: list[bytes]) -> None:
        for result in due:
            self._publish(result)

    def is_wanted(self) -> bool:
        return self._feed.has_topic(self._topic)

    def is_compared(self) -> bool:
        return self.current is not None and self._reads.has_other(self.current.socket)

    def end(self) -> None:
        self._on_end()

    async def _search(self, connect: Callable[[int], Awaitable[Socket]], turns: range) -> SocketLink | None:
        deadline = self.now() + SEARCH_SECONDS
        for turn in turns:
            try:
                if await self._subscribe(socket := await connect(turn)):
                    link = SocketLink(self._reads, socket)
                    link.start(partial(self._handle, link))
                    return link
            except (aiohttp.ClientError, OSError) as error:
                log.debug("pool %s: cannot subscribe to %s: %s", self._reads.pool, self._topic.name, error)
            if self.now() > deadline:
                break
        return None

    async def _subscribe(self, socket: Socket) -> bool:
        """Subscribe to the topic. If the node refuses, close the WebSocket and return False."""
        is_confirmed = False
        try:
            await socket.send_str(encode_call("eth_subscribe", self._topic.params).decode())
            message = await socket.receive(timeout=SUBSCRIBE_TIMEOUT)
            if message.type is aiohttp.WSMsgType.TEXT:
                is_confirmed = json_field(message.data.encode(), "result") is not None
        finally:
            if not is_confirmed:
                await socket.close()
        return is_confirmed

    async def _handle(self, link: SocketLink, message: bytes) -> bool:
        try:
            result = bytes(_NOTIFICATION.decode(message).params.result)
        except msgspec.DecodeError:
            return True
        if link is not self.current:
            return self.note_held(len(result), is_news=self.splice.hold(self._topic, result, result))
        if self.splice.admits(self._topic, result, self.now()):
            self._publish(result)
        return True

    def _publish(self, result: bytes) -> None:
        self.note_event()
        self._feed.publish(self._topic, result)


class Forwarder:
    """Passes through the types of eth_subscribe that the gateway does not implement, such as `newFlashblocks`:
    subscribes at a node, and publishes its notifications."""

    def __init__(self, reads: Sources, feed: Feed) -> None:
        self.reads = reads
        self.feed = feed
        self.budget = MemoryBudget(MAX_HELD_BYTES)
        self.spares = Spares()
        self._subscribed: dict[Topic, asyncio.Future[bool]] = {}
        self._tasks = BackgroundTasks()

    async def offers(self, topic: Topic) -> bool:
        """Subscribe to a topic at a node, unless that has already been done for another client. Return False if no node
        accepts the subscription."""
        if topic not in self._subscribed:
            self._subscribed[topic] = asyncio.get_running_loop().create_future()
            self._tasks.start(self._forward(topic, self._subscribed[topic]))
        return await asyncio.shield(self._subscribed[topic])

    async def close(self) -> None:
        await self._tasks.close()

    async def _forward(self, topic: Topic, subscribed: asyncio.Future[bool]) -> None:
        forwarded = _Forwarded(self, topic, partial(self._end, topic))
        link = None
        try:
            link = await forwarded.find_node()
        finally:
            subscribed.set_result(link is not None)
            if link is None:
                del self._subscribed[topic]
        if link is not None:
            await forwarded.follow(link)

    def _end(self, topic: Topic) -> None:
        """Forget a topic's subscription at a node, and disconnect its subscribers. This happens before the node's
        WebSocket has finished closing, so that a new subscriber cannot join that WebSocket."""
        del self._subscribed[topic]
        self.feed.lose(topic, "the node of a subscription was lost: reconnect, and subscribe again")
