"""Relays the subscriptions that a kind file declares. A subscribe call returns an id, which its notifications repeat.

Clients cannot share these subscriptions, because subscribing may have an effect of its own: the node may send an
initial value, or execute a transaction. Each client's connection gets one WebSocket to a node, which carries only its
validated calls to subscribe and unsubscribe."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
from aiohttp import WSCloseCode
from msgspec import Raw

from nodegate.haproxy.contract.headers import CLIENT
from nodegate.relay.guards import Declaration
from nodegate.relay.jsonrpc import OVER_BUDGET, Call, CallFailed, RawJson, result_response, text_frame
from nodegate.relay.subscriptions.connection import Connection
from nodegate.relay.subscriptions.feed import Charge
from nodegate.relay.subscriptions.relayed import (
    INTERRUPTED,
    NO_NODE,
    SOCKET_BYTES,
    SUBSCRIPTION_BYTES,
    Limits,
    connect_to_node,
    reserve_event,
)
from nodegate.relay.subscriptions.sources import Socket, Sources
from nodegate.relay.tasks import BackgroundTasks

CALL_TIMEOUT = 20.0
"""Seconds to wait for a node's response to a subscribe or unsubscribe call. After a timeout, the relay cannot know
whether the call has taken effect, so it closes the client's connection."""

_ABSENT = Raw(b"")

_Id = int | str


class _Params(msgspec.Struct):
    subscription: _Id | None = None
    subscription_id: _Id | None = None

    @property
    def name(self) -> _Id | None:
        return self.subscription_id if self.subscription is None else self.subscription


class _Message(msgspec.Struct):
    id: int | None = None
    result: Raw = _ABSENT
    error: Any = None
    params: _Params | None = None


_MESSAGE = msgspec.json.Decoder(_Message)


@dataclass(frozen=True, slots=True)
class _Subscription:
    """A subscription that the node has accepted."""

    declaration: Declaration
    confirmation: str
    """The response that gives the client its subscription id. Notifications are held back until it has been sent."""


@dataclass(frozen=True, slots=True)
class _PendingCall:
    """A subscribe or unsubscribe call that waits for the node's response."""

    call: Call
    declaration: Declaration | None
    """The policy's declaration of the subscribe method; None for an unsubscribe call."""
    response: asyncio.Future[_Message]


@dataclass(eq=False, slots=True)
class _Upstream:
    """The WebSocket to a node that carries the subscriptions of one client connection."""

    connection: Connection
    charge: Charge
    socket: asyncio.Future[Socket | None]
    """Resolves to the open WebSocket, or to None if no node has accepted one."""
    counted: int = 0
    """The number of subscriptions and pending calls that are now counted against the client's limit."""
    numbers: count[int] = field(default_factory=count)
    pending: dict[int, _PendingCall] = field(default_factory=dict)
    subscriptions: dict[_Id, _Subscription] = field(default_factory=dict)
    task: asyncio.Task[None] = field(init=False)


class DeclaredSubscriptions:
    """Passes subscriptions through to nodes, for the subscribe methods that a kind file declares.

    - `reads_socket`: HAProxy's socket for the relay's own calls to nodes.
    - `new_charge`: returns an empty memory reservation for a client."""

    def __init__(self, reads_socket: Path, new_charge: Callable[[str], Charge], limits: Limits) -> None:
        self._reads_socket = reads_socket
        self._new_charge = new_charge
        self._limits = limits
        self._upstreams: dict[Connection, _Upstream] = {}
        self._tasks = BackgroundTasks()

    async def call(
        self, connection: Connection, call: Call, declared: Mapping[str, Declaration], max_subscriptions: int
    ) -> object:
        """Send a subscribe or unsubscribe call to the node, and return its result. Raises CallFailed."""
        upstream = self._upstreams.get(connection)
        is_unsubscribe = any(each.unsubscribe == call.method for each in declared.values())
        if is_unsubscribe and (upstream is None or not self._remove(upstream, call)):
            return False
        if not is_unsubscribe:
            self._limits.check(connection, max_subscriptions, needs_socket=upstream is None)
        upstream = upstream or self._open(connection)
        response = await self._exchange(upstream, call, None if is_unsubscribe else declared[call.method])
        if response.error is not None or response.result == _ABSENT:
            raise CallFailed(response.error or NO_NODE)
        return RawJson([bytes(response.result)])

    def forget(self, connection: Connection) -> None:
        if upstream := self._upstreams.get(connection):
            upstream.task.cancel()

    async def close(self) -> None:
        await self._tasks.close()

    def _open(self, connection: Connection) -> _Upstream:
        charge = self._new_charge(connection.client_id)
        upstream = _Upstream(connection, charge, asyncio.get_running_loop().create_future())
        upstream.task = self._tasks.start(self._follow(upstream))
        upstream.task.add_done_callback(lambda _: self._end(upstream))
        self._upstreams[connection] = upstream
        self._limits.count_own_socket(connection, 1)
        return upstream

    def _end(self, upstream: _Upstream) -> None:
        """Clean up after a node's WebSocket has ended or failed to open. If it was open, close the client's connection
        too."""
        del self._upstreams[upstream.connection]
        self._limits.count_own_socket(upstream.connection, -1)
        if upstream.socket.done():
            upstream.connection.drop_when_idle(INTERRUPTED, WSCloseCode.SERVICE_RESTART)
        else:
            upstream.socket.set_result(None)
        for each in upstream.pending.values():
            each.response.set_result(_Message())
        upstream.pending.clear()
        upstream.subscriptions.clear()
        self._recount(upstream)
        upstream.charge.try_resize(0)

    def _recount(self, upstream: _Upstream) -> bool:
        """Update the client's subscription count and reserved memory. Return False if the memory budget is
        exhausted."""
        total = len(upstream.subscriptions) + len(upstream.pending)
        self._limits.count(upstream.connection, total - upstream.counted)
        upstream.counted = total
        return upstream.charge.try_resize(SOCKET_BYTES + SUBSCRIPTION_BYTES * total)

    async def _exchange(self, upstream: _Upstream, call: Call, declaration: Declaration | None) -> _Message:
        """Send a call to the node, and wait for its response. The call's JSON-RPC id is replaced with a unique one,
        because a client may use the same id for concurrent calls."""
        number = next(upstream.numbers)
        pending = _PendingCall(call, declaration, asyncio.get_running_loop().create_future())
        upstream.pending[number] = pending
        if not self._recount(upstream):
            del upstream.pending[number]
            self._recount(upstream)
            raise CallFailed(OVER_BUDGET)
        text = {"jsonrpc": "2.0", "id": number, "method": call.method, "params": call.params or []}
        try:
            if (socket := await asyncio.shield(upstream.socket)) is not None:
                await socket.send_str(msgspec.json.encode(text).decode())
            return await asyncio.wait_for(asyncio.shield(pending.response), CALL_TIMEOUT)
        except (aiohttp.ClientError, OSError):
            upstream.task.cancel()
            return _Message()

    def _remove(self, upstream: _Upstream, call: Call) -> bool:
        """Forget the subscription that `call` ends. False if the connection has no such subscription."""
        arguments = call.params.values() if isinstance(call.params, dict) else call.params or ()
        name = next(iter(arguments), None)
        if not isinstance(name, _Id) or name not in upstream.subscriptions:
            return False
        if upstream.subscriptions[name].declaration.unsubscribe != call.method:
            return False
        self._delete(upstream, name)
        return True

    def _delete(self, upstream: _Upstream, name: _Id) -> None:
        upstream.connection.declared.pop(upstream.subscriptions.pop(name).confirmation, None)
        self._recount(upstream)

    async def _follow(self, upstream: _Upstream) -> None:
        connection = upstream.connection
        nodes = Sources(connection.pool, self._reads_socket)
        with (
            connection.budget.reserve(connection.client_id) as memory,
            suppress(aiohttp.ClientError, OSError),
        ):
            async with nodes.session, await connect_to_node(nodes, connection.headers[CLIENT]) as socket:
                upstream.socket.set_result(socket)
                while (message := await socket.receive()).type is aiohttp.WSMsgType.TEXT:
                    if not reserve_event(connection, memory, 2 * len(message.data)):
                        return
                    with suppress(msgspec.DecodeError):
                        self._handle(upstream, message.data.encode())
                    # The message may be megabytes, so it is freed before the wait for the next one.
                    del message
                    # Let other tasks run: `receive` does not yield while messages are buffered.
                    await asyncio.sleep(0)

    def _handle(self, upstream: _Upstream, text: bytes) -> None:
        message = _MESSAGE.decode(text)
        if message.id is not None and (pending := upstream.pending.pop(message.id, None)):
            _add(upstream, pending, message.result)
            self._recount(upstream)
            pending.response.set_result(message)
        elif message.params is not None:
            self._notify(upstream, message.params.name, text)

    def _notify(self, upstream: _Upstream, name: _Id | None, text: bytes) -> None:
        if name is None or (subscription := upstream.subscriptions.get(name)) is None:
            return
        upstream.connection.notify(subscription.confirmation, text_frame(text))
        if subscription.declaration.once:
            self._delete(upstream, name)


def _add(upstream: _Upstream, pending: _PendingCall, result: Raw) -> None:
    """Register a new subscription if the node's result is a subscription id. This has to happen before the node's next
    message is read, which may be the first notification."""
    if pending.declaration is None:
        return
    try:
        name = msgspec.json.decode(result, type=_Id)
    except msgspec.DecodeError:
        return
    confirmation = result_response(pending.call.id, bytes(result)).decode()
    upstream.subscriptions[name] = _Subscription(pending.declaration, confirmation)
    upstream.connection.declared[confirmation] = pending.call.method
    upstream.connection.held.setdefault(confirmation, [])
