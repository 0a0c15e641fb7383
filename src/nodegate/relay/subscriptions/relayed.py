"""Shared code for the subscriptions that a node serves itself: those of kind files (`declared`), and of some
chains.

They move to another node when theirs leaves service (`handover`). If notifications may have been missed and cannot be
fetched, the subscribers' connections are closed.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import AnyStr

import aiohttp
from aiohttp import WSCloseCode

from nodegate.model.refusals import INTERNAL_ERROR, LIMIT_EXCEEDED, SERVER_ERROR
from nodegate.relay.jsonrpc import CallFailed, error_object
from nodegate.relay.memory.budget import Charge, MemoryBudget, Reservation
from nodegate.relay.reads import MAX_ATTEMPTS
from nodegate.relay.subscriptions.channel import NO_MEMORY
from nodegate.relay.subscriptions.connection import Connection
from nodegate.relay.subscriptions.handover import Spares
from nodegate.relay.subscriptions.sources import Socket, Sources

BUDGET_FRACTION = 0.4
"""The share of the memory budget that all subscriptions and filters may use. They are long-lived, and must leave some
memory for calls."""

MAX_SOCKETS = 500
"""The most WebSockets to nodes for these subscriptions, in all pools together. Each takes one of the
1,000 connections that HAProxy allows for the relay's own calls."""

MAX_EVENT_BYTES = 30 * 2**20
"""The size limit for a node's notification; a larger one ends its subscriptions. The relay holds it twice, as received
and as sent, and both copies must fit into one client's memory budget."""

SUBSCRIPTION_BYTES = 2048
"""Bytes of the memory budget reserved for each subscription, including its arguments."""

SOCKET_BYTES = 32_768
"""Bytes of the memory budget reserved for each WebSocket to a node, not counting its latest notification."""

SUBSCRIBE_TIMEOUT = 4.0
"""Seconds for one node to accept a WebSocket, or to confirm a subscription."""

INTERRUPTED = "events may have been missed: reconnect, and search for them"

NO_NODE = error_object(INTERNAL_ERROR, "no node of this pool accepts subscriptions now")


class Limits:
    """Counts and limits the WebSockets to nodes, each client's subscriptions, and their memory."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budgets = (MemoryBudget(int(budget.total * BUDGET_FRACTION)), budget)
        self.sockets = 0
        self.spares = Spares()
        self._by_client: Counter[str] = Counter()
        self._own_sockets: Counter[str] = Counter()
        """For each client, the number of WebSockets to nodes that are dedicated to one of its connections. They are
        counted separately from subscriptions, because they stay open after their subscriptions have ended."""

    def new_charge(self, client_id: str) -> Charge:
        """An empty memory reservation for one of a client's subscriptions."""
        return Charge(*(budget.reserve(client_id) for budget in self._budgets))

    def check(self, connection: Connection, max_subscriptions: int, *, needs_socket: bool) -> None:
        """Raises CallFailed unless the connection may have another subscription."""
        if connection.dropped:
            raise CallFailed(error_object(SERVER_ERROR, "the connection is closed"))
        own_sockets = self._own_sockets[connection.client_id] if needs_socket else 0
        if max(self._by_client[connection.client_id], own_sockets) >= max_subscriptions:
            text = f"one client may have {max_subscriptions} (client.max_subscriptions)"
        elif needs_socket and self.sockets >= MAX_SOCKETS:
            text = f"the gateway has {self.sockets} WebSockets to nodes"
        else:
            return
        raise CallFailed(error_object(LIMIT_EXCEEDED, f"too many subscriptions: {text}"))

    def count(self, connection: Connection, change: int) -> None:
        change_count(self._by_client, connection.client_id, change)

    def count_own_socket(self, connection: Connection, change: int) -> None:
        self.sockets += change
        change_count(self._own_sockets, connection.client_id, change)


def change_count(counts: Counter[AnyStr], client: AnyStr, change: int) -> None:
    """Add to a client's count, and forget the client once that is zero."""
    counts[client] += change
    if not counts[client]:
        del counts[client]


def reserve_event(connection: Connection, memory: Reservation, size: int) -> bool:
    """Reserve memory for a subscription's newest notification, in place of the previous one's. If the budget is
    exhausted, close the client's connection and return False."""
    if memory.try_resize(size):
        return True
    connection.drop(NO_MEMORY, WSCloseCode.TRY_AGAIN_LATER)
    return False


async def connect_to_node(nodes: Sources, client: str, leaving: Socket | None = None) -> Socket:
    """Open a WebSocket to the sticky node of the client with this address, or else to a trusted node. Raises
    aiohttp.ClientError and OSError.

    - `leaving`: a WebSocket to a node that must not be chosen."""
    attempts: list[Callable[[], Awaitable[Socket]]] = [partial(nodes.connect_as, client, MAX_EVENT_BYTES)]
    if not nodes.needs_panel:
        attempts += (partial(nodes.open_socket, turn, MAX_EVENT_BYTES) for turn in range(MAX_ATTEMPTS))
    for attempt in attempts:
        with suppress(aiohttp.ClientError, OSError):
            socket = await asyncio.wait_for(attempt(), SUBSCRIBE_TIMEOUT)
            return socket if leaving is None else await nodes.unless_same(leaving, socket)
    raise ConnectionError(f"no node of pool {nodes.pool} accepts a WebSocket")
