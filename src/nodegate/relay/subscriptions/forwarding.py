"""Subscription types that the policy allows and the gateway does not implement, such as `newFlashblocks`.

Each topic gets its own WebSocket to a node that offers it, shared by its subscribers, so that one client's arguments
cannot disturb other topics. Missed notifications cannot be fetched later: if the WebSocket is lost, the subscribers'
connections are closed, as they would be at the node."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress

import aiohttp
import msgspec

from nodegate.relay.jsonrpc import encode_call, json_field
from nodegate.relay.subscriptions.feed import Feed
from nodegate.relay.subscriptions.node_socket import CHECK_INTERVAL, MAX_ATTEMPTS, SUBSCRIBE_TIMEOUT
from nodegate.relay.subscriptions.sources import Socket, Sources
from nodegate.relay.subscriptions.topics import Topic
from nodegate.relay.tasks import BackgroundTasks

log = logging.getLogger("nodegate.subscriptions")

SEARCH_SECONDS = 6.0
"""Seconds for which further nodes are tried in search of one that offers a subscription type."""


class _Params(msgspec.Struct):
    result: msgspec.Raw


class _Notification(msgspec.Struct):
    params: _Params


_NOTIFICATION = msgspec.json.Decoder(_Notification)


class Forwarder:
    """Passes through the types of eth_subscribe that the gateway does not implement, such as `newFlashblocks`:
    subscribes at a node, and publishes its notifications."""

    def __init__(self, reads: Sources, feed: Feed) -> None:
        self._reads = reads
        self._feed = feed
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
        socket = None
        try:
            socket = await self._find_node(topic)
            if socket is not None:
                subscribed.set_result(True)
                await self._receive(socket, topic)
        finally:
            # Forget this subscription before the next `await`, so that a new subscriber opens a new WebSocket to a node
            # instead of joining the one that is closing.
            del self._subscribed[topic]
            if socket is None:
                subscribed.set_result(False)
            else:
                self._feed.lose(topic, "the node of a subscription was lost: reconnect, and subscribe again")
                await socket.close()

    async def _find_node(self, topic: Topic) -> Socket | None:
        """Try one node after another until one accepts the subscription, because not every node supports types such as
        `newFlashblocks`. Return the WebSocket to that node, or None if none accepts."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + SEARCH_SECONDS
        for turn in range(self._reads.best, self._reads.best + MAX_ATTEMPTS):
            try:
                if (socket := await self._subscribe(topic, turn)) is not None:
                    return socket
            except (aiohttp.ClientError, OSError, TimeoutError) as error:
                log.debug("pool %s: cannot subscribe to %s: %s", self._reads.pool, topic.name, error)
            if clock() > deadline:
                break
        return None

    async def _subscribe(self, topic: Topic, turn: int) -> Socket | None:
        """Open a WebSocket to one node, and subscribe to the topic. Return None if the node refuses."""
        socket = await self._reads.open_socket(turn)
        is_confirmed = False
        try:
            await socket.send_str(encode_call("eth_subscribe", topic.params).decode())
            message = await socket.receive(timeout=SUBSCRIBE_TIMEOUT)
            if message.type is aiohttp.WSMsgType.TEXT:
                is_confirmed = json_field(message.data.encode(), "result") is not None
        finally:
            if not is_confirmed:
                await socket.close()
        return socket if is_confirmed else None

    async def _receive(self, socket: Socket, topic: Topic) -> None:
        """Publish notifications until the node disconnects, or the last subscriber has left."""
        while self._feed.has_topic(topic):
            with suppress(TimeoutError, msgspec.DecodeError):
                message = await socket.receive(timeout=CHECK_INTERVAL)
                if message.type is not aiohttp.WSMsgType.TEXT:
                    return
                self._feed.publish(topic, bytes(_NOTIFICATION.decode(message.data).params.result))
            # Let other tasks run: `receive` does not yield while messages are buffered.
            await asyncio.sleep(0)
