"""Serves clients' subscriptions to CometBFT event queries. Each event is sent as a further response to `subscribe`.

The subscribers of one query share one subscription at a node (`feed`)."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any

from aiohttp import WSCloseCode

from nodegate.chains.cometbft.relay.feed import CONFIRMED, BlockEvents, QueryFeed
from nodegate.errors import Malformed
from nodegate.model.refusals import INTERNAL_ERROR
from nodegate.relay.jsonrpc import (
    OVER_BUDGET,
    Call,
    CallFailed,
    error_object,
    result_response,
    text_frame,
)
from nodegate.relay.memory.budget import Charge, Reservation
from nodegate.relay.parts import RelayPart, Services
from nodegate.relay.subscriptions.calls import Caller
from nodegate.relay.subscriptions.connection import Connection
from nodegate.relay.subscriptions.relayed import (
    INTERRUPTED,
    NO_NODE,
    SOCKET_BYTES,
    SUBSCRIPTION_BYTES,
    reserve_event,
)
from nodegate.relay.subscriptions.sources import PANEL_OWNERS, Sources
from nodegate.relay.tasks import BackgroundTasks


@dataclass(eq=False, slots=True)
class _Subscription:
    """One client's subscription to a CometBFT event query."""

    call_id: str
    """The id of the client's `subscribe` call, as JSON. Each event repeats it."""
    confirmation: str
    """The response to the client's `subscribe` call. Events are held back until it has been sent."""
    charge: Charge
    event_memory: Reservation
    """The memory that is reserved for the last event sent to this subscriber. It counts against the relay's general
    budget, because one event may exceed the smaller budget for subscriptions."""


@dataclass(eq=False, slots=True)
class _Upstream:
    """The subscription to one query at a node, which the query's subscribers share."""

    query: str
    sockets: int = 1
    subscriptions: dict[Connection, _Subscription] = field(default_factory=dict)
    answered: asyncio.Event = field(default_factory=asyncio.Event)
    """Set once a node has confirmed the query, or all attempts have failed."""
    error: object = field(default_factory=NO_NODE.copy)
    """The error for subscribers if no node accepts the query; None once a node has confirmed it."""
    task: asyncio.Task[None] = field(init=False)


_Key = tuple[str, str, str]


def _key(connection: Connection, query: str) -> _Key:
    """Return the key under which clients share one subscription at a node.

    It consists of the HAProxy worker, the pool and the query. After a reload, new clients thus do not join a WebSocket
    that runs through the old worker, and would end with it."""
    return connection.worker, connection.pool, query


class Part(RelayPart):
    """The CometBFT event subscriptions of all clients."""

    def __init__(self, services: Services) -> None:
        super().__init__(services)
        self._blocks = BlockEvents(services.budget)
        self._upstreams: dict[_Key, _Upstream] = {}
        self._limits = services.limits
        self._turns = count()
        self._tasks = BackgroundTasks()
        self.methods = {
            "subscribe": self._subscribe,
            "unsubscribe": self._unsubscribe,
            "unsubscribe_all": self._unsubscribe_all,
        }

    async def _subscribe(self, call: Call, caller: Caller) -> object:
        """Subscribe a connection to the call's query, and wait until a node has confirmed it."""
        connection = await caller.open_connection()
        query = _query_of(call)
        if query in connection.queries:
            raise _node_error("already subscribed")
        is_new = _key(connection, query) not in self._upstreams
        self._limits.check(connection, caller.max_subscriptions, needs_socket=is_new)
        upstream = self._add(connection, query, call.id)
        try:
            await upstream.answered.wait()
            if upstream.error is not None:
                raise CallFailed(upstream.error)
        except BaseException:
            self._withdraw(connection, upstream)
            raise
        return {}

    async def _unsubscribe(self, call: Call, caller: Caller) -> object:
        connection = await caller.open_connection()
        query = _query_of(call)
        if query not in connection.queries:
            raise _node_error("subscription not found")
        self._remove(connection, query)
        return {}

    async def _unsubscribe_all(self, call: Call, caller: Caller) -> object:
        connection = await caller.open_connection()
        if not connection.queries:
            raise _node_error("subscription not found")
        self.forget(connection)
        return {}

    def forget(self, connection: Connection) -> None:
        for query in list(connection.queries):
            self._remove(connection, query)

    async def close(self) -> None:
        await self._tasks.close()

    def _add(self, connection: Connection, query: str, call_id: str) -> _Upstream:
        upstream = self._upstreams.get(_key(connection, query))
        charge = self._limits.new_charge(connection.client_id)
        if not charge.try_resize(SUBSCRIPTION_BYTES + (0 if upstream else SOCKET_BYTES)):
            raise CallFailed(OVER_BUDGET)
        if upstream is None:
            upstream = self._open(connection, query)
        confirmation = result_response(call_id, CONFIRMED).decode()
        event_memory = connection.budget.reserve(connection.client_id)
        upstream.subscriptions[connection] = _Subscription(call_id, confirmation, charge, event_memory)
        connection.held.setdefault(confirmation, [])
        connection.queries.add(query)
        connection.has_bursts = True
        self._limits.count(connection, 1)
        return upstream

    def _withdraw(self, connection: Connection, upstream: _Upstream) -> None:
        """Remove a client's subscription after its `subscribe` call has failed, or the node's WebSocket has ended."""
        if subscription := upstream.subscriptions.get(connection):
            self._remove(connection, upstream.query)
            # Stop holding events back for this `subscribe` call's response, which may never be sent. They are delivered
            # and not discarded, because they may belong to another subscription that the client made with the same
            # JSON-RPC id.
            connection.release_held(subscription.confirmation)

    def _remove(self, connection: Connection, query: str) -> None:
        upstream = self._upstreams[_key(connection, query)]
        subscription = upstream.subscriptions.pop(connection)
        subscription.charge.try_resize(0)
        subscription.event_memory.release()
        connection.queries.remove(query)
        self._limits.count(connection, -1)
        if not upstream.subscriptions:
            del self._upstreams[_key(connection, query)]
            self._limits.sockets -= upstream.sockets
            upstream.task.cancel()

    def _open(self, connection: Connection, query: str) -> _Upstream:
        upstream = _Upstream(query)
        memory = connection.budget.reserve(connection.client_id)
        upstream.task = self._tasks.start(self._follow(connection.pool, upstream, memory))
        upstream.task.add_done_callback(lambda _: self._end(upstream))
        self._upstreams[_key(connection, query)] = upstream
        self._limits.sockets += upstream.sockets
        return upstream

    def _end(self, upstream: _Upstream) -> None:
        """Remove a query's subscribers after its events have ended, or no node has accepted it.

        If the node had confirmed the query, their connections are closed, because they would miss events."""
        upstream.answered.set()
        for connection in list(upstream.subscriptions):
            if upstream.error is None:
                connection.drop_when_idle(INTERRUPTED, WSCloseCode.SERVICE_RESTART)
            self._withdraw(connection, upstream)

    async def _follow(self, pool: str, upstream: _Upstream, memory: Reservation) -> None:
        """Subscribe to a query at a node, and publish its events until no node can continue them."""
        nodes = Sources(pool, self.services.paths.reads_socket)
        if nodes.needs_panel:
            self._limits.sockets += PANEL_OWNERS - upstream.sockets
            upstream.sockets = PANEL_OWNERS
        feed = QueryFeed(
            nodes,
            upstream.query,
            blocks=self._blocks,
            memory=memory,
            spares=self._limits.spares,
            publish=partial(_publish, upstream),
            on_end=partial(self._end, upstream),
        )
        async with nodes.session:
            if (link := await feed.subscribe(self._turns)) is None:
                upstream.error = feed.error
                return
            upstream.error = None
            upstream.answered.set()
            await feed.follow(link)


def _publish(upstream: _Upstream, event: bytes | memoryview) -> None:
    """Send an event to all subscribers of a query.

    An event repeats the id of the client's `subscribe` call, so it is encoded once per distinct id. Each encoded copy
    counts against the memory budget of the first client that needs it, until the next event."""
    frames: dict[str, bytes] = {}
    for connection, subscription in upstream.subscriptions.items():
        size = 0 if frames else len(event)
        if subscription.call_id not in frames:
            size += len(event)
        if not reserve_event(connection, subscription.event_memory, size):
            continue
        if subscription.call_id not in frames:
            frames[subscription.call_id] = text_frame(result_response(subscription.call_id, event))
        connection.notify(subscription.confirmation, frames[subscription.call_id])


def _query_of(call: Call) -> str:
    query: Any = None
    if isinstance(call.params, dict):
        query = call.params.get("query")
    elif isinstance(call.params, list) and call.params:
        query = call.params[0]
    if not isinstance(query, str):
        raise Malformed("the argument query must be a string")
    return query


def _node_error(cause: str) -> CallFailed:
    """Build an error in the format of CometBFT's nodes. CometBFT's Go client looks for `already subscribed` in it."""
    return CallFailed({**error_object(INTERNAL_ERROR, "Internal error"), "data": cause})
