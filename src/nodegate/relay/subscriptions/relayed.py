"""What the subscriptions that a node serves itself have in common: CometBFT's (`queries`) and those of kind files (`declared`).

Their notifications cannot be fetched later. So when a node's WebSocket ends, those of its subscribers are closed too. The
daemon ends it when the node leaves service (`nodegate.haproxy.runtime.release`).
"""

from __future__ import annotations

from collections import Counter

from aiohttp import WSCloseCode

from nodegate.common.model.refusals import INTERNAL_ERROR, LIMIT_EXCEEDED, SERVER_ERROR
from nodegate.relay.jsonrpc import CallFailed, error_object
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.subscriptions.channel import NO_MEMORY
from nodegate.relay.subscriptions.connection import Connection

MAX_SOCKETS = 500
"""WebSockets to the nodes of all pools. Each takes one of the 1,000 connections that HAProxy allows for the relay's own calls."""

MAX_EVENT_BYTES = 30 * 2**20
"""A larger notification ends its subscriptions. A client's share of the memory budget holds it twice."""

SUBSCRIPTION_BYTES = 2048
"""Reserved for a subscription, with its arguments."""

SOCKET_BYTES = 32_768
"""Reserved for a WebSocket to a node, besides its latest notification."""

SUBSCRIBE_TIMEOUT = 4.0
"""Seconds for one node to accept a WebSocket, or to confirm a query."""

INTERRUPTED = "events may have been missed: reconnect, and search for them"

NO_NODE = error_object(INTERNAL_ERROR, "no node of this pool accepts subscriptions now")


class Limits:
    """The number of WebSockets to nodes, and of subscriptions by client."""

    def __init__(self) -> None:
        self.sockets = 0
        self._by_client: Counter[str] = Counter()

    def check(self, connection: Connection, max_subscriptions: int, *, needs_socket: bool) -> None:
        """Raises CallFailed unless the connection may have another subscription."""
        if connection.dropped:
            raise CallFailed(error_object(SERVER_ERROR, "the connection is closed"))
        if self._by_client[connection.client_id] >= max_subscriptions:
            text = f"one client may have {max_subscriptions} (client.max_subscriptions)"
        elif needs_socket and self.sockets >= MAX_SOCKETS:
            text = f"the gateway has {self.sockets} WebSockets to nodes"
        else:
            return
        raise CallFailed(error_object(LIMIT_EXCEEDED, f"too many subscriptions: {text}"))

    def count(self, connection: Connection, change: int) -> None:
        self._by_client[connection.client_id] += change
        if not self._by_client[connection.client_id]:
            del self._by_client[connection.client_id]


def reserve_event(connection: Connection, memory: Reservation, size: int) -> bool:
    """Hold `size` bytes until the next notification. Without them, the connection is closed."""
    if memory.try_resize(size):
        return True
    connection.drop(NO_MEMORY, WSCloseCode.TRY_AGAIN_LATER)
    return False
