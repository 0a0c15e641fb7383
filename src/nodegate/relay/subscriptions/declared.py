"""Relays the subscriptions that a kind file declares. A subscribe call returns an id, which its notifications repeat.

Clients cannot share these subscriptions, because subscribing may have an effect of its own: the node may send an
initial value, or execute a transaction. Each client's connection gets one WebSocket to a node, which carries only its
validated calls to subscribe and unsubscribe. When that node is drained, the calls are repeated at another (`handover`),
and the client keeps its ids."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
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
from nodegate.relay.subscriptions.connection import Connection, Subscribed
from nodegate.relay.subscriptions.handover import Cause, Handover, SocketLink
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
from nodegate.relay.subscriptions.splice import Splice
from nodegate.relay.tasks import BackgroundTasks

CALL_TIMEOUT = 20.0
"""Seconds to wait for a node's response to a subscribe or unsubscribe call. After a timeout, the relay cannot know
whether the call has taken effect, so it closes the client's connection."""

_ABSENT = Raw(b"")

_Id = int | str


class _Params(msgspec.Struct):
    subscription: _Id | None = None
    subscription_id: _Id | None = None
    result: Raw = _ABSENT

    @property
    def name(self) -> _Id | None:
        return self.subscription_id if self.subscription is None else self.subscription


class _Message(msgspec.Struct):
    id: int | None = None
    result: Raw = _ABSENT
    error: Any = None
    params: _Params | None = None


_MESSAGE = msgspec.json.Decoder(_Message)
_FIELDS = msgspec.json.Decoder(dict[str, Raw])
_encode = msgspec.json.encode


@dataclass(frozen=True, slots=True)
class _Request:
    """A subscribe or unsubscribe call, as it is sent to a node."""

    method: str
    params: Raw
    declaration: Declaration | None
    """The policy's declaration of the subscribe method; None for an unsubscribe call."""


@dataclass(frozen=True, slots=True, eq=False)
class _Subscription:
    """A subscription that a node has accepted."""

    name: _Id
    """The subscription id that the client knows. It is the one that the first node assigned, unless that was already in
    use on this connection."""
    request: _Request
    declaration: Declaration
    confirmation: str
    """The response that gives the client its subscription id. Notifications are held back until it has been sent."""


@dataclass(frozen=True, slots=True)
class _PendingCall:
    """A client's subscribe or unsubscribe call that has been sent to a node, and awaits the response."""

    request: _Request
    call_id: str
    response: asyncio.Future[_Message]


class _Link(SocketLink):
    """A WebSocket to one node, with the subscriptions that the relay has opened on it for one client connection."""

    def __init__(self, nodes: Sources, socket: Socket) -> None:
        super().__init__(nodes, socket)
        self.subscriptions: dict[_Id, _Subscription] = {}
        """The subscriptions, by the ids that this node has assigned."""
        self.repeated: dict[int, _Subscription] = {}
        """The subscriptions that are moving to this node from another, and that this node has not confirmed yet. The
        key is the JSON-RPC id of the repeated subscribe call."""


class _Upstream(Handover[_Link, _Subscription, tuple[_Subscription, bytes]]):
    """The subscriptions of one client connection, which share a WebSocket to a node.

    - `on_end`: called when that WebSocket has ended, and the subscriptions have not moved to another node."""

    def __init__(
        self, connection: Connection, limits: Limits, nodes: Sources, on_end: Callable[[], None]
    ) -> None:
        super().__init__(connection.budget.reserve(connection.client_id), limits.spares, Splice())
        self._connection = connection
        self._charge = limits.new_charge(connection.client_id)
        self._limits = limits
        self._nodes = nodes
        self._on_end = on_end
        self._event_memory = connection.budget.reserve(connection.client_id)
        # Set once a node has accepted a WebSocket, or all attempts have failed.
        self._opened = asyncio.Event()
        self._has_ended = False
        # The number of subscriptions and pending calls that are now counted against the client's limit.
        self._counted = 0
        self._numbers = count()
        self._pending: dict[int, _PendingCall] = {}
        self._subscriptions: dict[_Id, _Subscription] = {}

    async def run(self) -> None:
        async with self._nodes.session:
            with suppress(aiohttp.ClientError, OSError):
                self.current = await self._connect(None)
                self._opened.set()
                await self.follow(self.current)

    async def subscribe(self, call: Call, declaration: Declaration) -> _Message:
        """Send a subscribe call, and return the node's response. Raises CallFailed, aiohttp.ClientError and OSError."""
        return await self._exchange(
            _Request(call.method, Raw(_encode(call.params or [])), declaration), call.id
        )

    async def unsubscribe(self, call: Call) -> _Message | None:
        """Send an unsubscribe call to the node, and return its response; None if the connection has no such
        subscription. Raises like `subscribe`."""
        arguments = dict(call.params) if isinstance(call.params, dict) else dict(enumerate(call.params or ()))
        key, name = next(iter(arguments.items()), (None, None))
        subscription = self._subscriptions.get(name) if isinstance(name, _Id) else None
        if (
            subscription is None
            or subscription.declaration.unsubscribe != call.method
            or self.current is None
        ):
            return None
        arguments[key] = self._delete(self.current, subscription)
        params = arguments if isinstance(call.params, dict) else list(arguments.values())
        return await self._exchange(_Request(call.method, Raw(_encode(params)), None), call.id)

    def end(self) -> None:
        """End all of this connection's subscriptions and pending calls, and release their memory. If any were open,
        close the client's connection, so that the client notices."""
        if self._has_ended:
            return
        self._has_ended = True
        self._on_end()
        if self.current is not None and (self._subscriptions or self._pending):
            self._connection.drop_when_idle(INTERRUPTED, WSCloseCode.SERVICE_RESTART)
        self._opened.set()
        for each in self._pending.values():
            each.response.set_result(_Message())
        self._pending.clear()
        self._subscriptions.clear()
        self._recount()
        self._charge.close()
        self._event_memory.release()

    async def open_next(self, current: _Link, turn: int) -> _Link | None:
        if self._has_effects:
            return None
        return await self._connect(current.socket)

    async def is_joined(self, link: _Link, cause: Cause) -> bool:
        if cause is Cause.LOST or self._has_effects or not await self._mirror(link) or self._pending:
            return False
        return self.has_joined(self._subscriptions.values())

    def take_over(self, link: _Link, due: list[tuple[_Subscription, bytes]]) -> None:
        for subscription, text in due:
            self._notify(link, subscription, text)

    @property
    def _has_effects(self) -> bool:
        return any(each.declaration.writes for each in self._subscriptions.values())

    def _is_open(self, subscription: _Subscription) -> bool:
        return self._subscriptions.get(subscription.name) is subscription

    async def _connect(self, leaving: Socket | None) -> _Link:
        link = _Link(
            self._nodes, await connect_to_node(self._nodes, self._connection.headers[CLIENT], leaving)
        )
        link.start(partial(self._handle, link))
        return link

    async def _mirror(self, link: _Link) -> bool:
        """Subscribe and unsubscribe at the replacement node (`link`), so that it has the client's current
        subscriptions. Return True if it had already confirmed exactly those."""
        known = {*link.subscriptions.values(), *link.repeated.values()}
        missing = [each for each in self._subscriptions.values() if each not in known]
        ended = [name for name, each in link.subscriptions.items() if not self._is_open(each)]
        for subscription in missing:
            link.repeated[number := next(self._numbers)] = subscription
            await link.call(number, subscription.request.method, subscription.request.params)
        for name in ended:
            if method := link.subscriptions.pop(name).declaration.unsubscribe:
                await link.call(next(self._numbers), method, [name])
        return not (missing or ended or link.repeated)

    def _recount(self) -> bool:
        """Update the client's subscription count and reserved memory. Return False if the memory budget is
        exhausted."""
        requests = [each.request for each in self._subscriptions.values()]
        requests += (each.request for each in self._pending.values())
        self._limits.count(self._connection, len(requests) - self._counted)
        self._counted = len(requests)
        return self._charge.try_resize(
            SOCKET_BYTES + sum(SUBSCRIPTION_BYTES + len(each.params) for each in requests)
        )

    async def _exchange(self, request: _Request, call_id: str) -> _Message:
        """Send a call to the node, and wait for its response. The call's JSON-RPC id is replaced with a unique one,
        because a client may use the same id for concurrent calls."""
        number = next(self._numbers)
        pending = _PendingCall(request, call_id, asyncio.get_running_loop().create_future())
        self._pending[number] = pending
        if not self._recount():
            del self._pending[number]
            self._recount()
            raise CallFailed(OVER_BUDGET)
        await self._opened.wait()
        if self.current is not None and not self._has_ended:
            await self.current.call(number, request.method, request.params)
        return await asyncio.wait_for(asyncio.shield(pending.response), CALL_TIMEOUT)

    def _delete(self, link: _Link, subscription: _Subscription) -> _Id | None:
        """Remove a subscription from the relay's records. Return the id that the node behind `link` has assigned to it,
        or None if that node does not have it."""
        del self._subscriptions[subscription.name]
        self._connection.subscriptions.pop(subscription.confirmation, None)
        self.splice.forget(subscription)
        self._recount()
        name = next((name for name, each in link.subscriptions.items() if each is subscription), None)
        if name is not None:
            del link.subscriptions[name]
        return name

    async def _handle(self, link: _Link, text: bytes) -> bool:
        """Handle a node's message. Return False to drop the node."""
        if link is self.current and not reserve_event(self._connection, self._event_memory, 2 * len(text)):
            return False
        try:
            message = _MESSAGE.decode(text)
        except msgspec.DecodeError:
            return True
        if message.id is not None and (repeated := link.repeated.pop(message.id, None)):
            if (name := _id_in(message.result)) is not None:
                link.subscriptions[name] = repeated
            return name is not None
        if message.id is not None and (pending := self._pending.pop(message.id, None)):
            result = self._add(link, pending, message.result)
            self._recount()
            pending.response.set_result(_Message(result=result, error=message.error))
        elif message.params is not None:
            return self._on_notification(link, message.params, text)
        return True

    def _add(self, link: _Link, pending: _PendingCall, result: Raw) -> Raw:
        """Register a new subscription if the node's `result` is a subscription id, and return the result to send to the
        client. Call this before reading the node's next message, which may be the subscription's first notification."""
        declaration = pending.request.declaration
        if declaration is None or (at_node := _id_in(result)) is None:
            return result
        name = at_node
        # Give the client a different subscription id if this one is taken. After a switch of nodes, the new node may
        # assign an id that the client already has from the previous node.
        while name in self._subscriptions:
            name = name + 1 if isinstance(name, int) else f"{name}0"
            result = Raw(_encode(name))
        confirmation = result_response(pending.call_id, bytes(result)).decode()
        subscription = _Subscription(name, pending.request, declaration, confirmation)
        self._subscriptions[name] = link.subscriptions[at_node] = subscription
        self._connection.subscriptions[confirmation] = Subscribed(pending.request.method)
        self._connection.has_bursts = True
        self._connection.held.setdefault(confirmation, [])
        return result

    def _on_notification(self, link: _Link, params: _Params, text: bytes) -> bool:
        subscription = None if params.name is None else link.subscriptions.get(params.name)
        if subscription is None or not self._is_open(subscription):
            return True
        if params.name != subscription.name:
            text = _renamed(text, subscription.name)
        content = bytes(params.result) or text
        if link is not self.current:
            is_news = self.splice.hold(subscription, content, (subscription, text))
            return self.note_held(len(text), is_news=is_news)
        if self.splice.admits(subscription, content, self.now()):
            self._notify(link, subscription, text)
        return True

    def _notify(self, link: _Link, subscription: _Subscription, text: bytes) -> None:
        if self._is_open(subscription):
            self._connection.notify(subscription.confirmation, text_frame(text))
            if subscription.declaration.once:
                self._delete(link, subscription)


def _id_in(result: Raw) -> _Id | None:
    try:
        name: _Id = msgspec.json.decode(result, type=_Id)
    except msgspec.DecodeError:
        return None
    return name


def _renamed(notification: bytes, name: _Id) -> bytes:
    """Replace the subscription id in a notification."""
    fields = _FIELDS.decode(notification)
    params = _FIELDS.decode(fields["params"])
    params["subscription" if "subscription" in params else "subscription_id"] = Raw(_encode(name))
    return _encode({**fields, "params": params})


class DeclaredSubscriptions:
    """Passes subscriptions through to nodes, for the subscribe methods that a kind file declares.

    - `reads_socket`: HAProxy's socket for the relay's own calls to nodes."""

    def __init__(self, reads_socket: Path, limits: Limits) -> None:
        self._reads_socket = reads_socket
        self._limits = limits
        self._upstreams: dict[Connection, tuple[_Upstream, asyncio.Task[None]]] = {}
        self._tasks = BackgroundTasks()

    async def call(
        self, connection: Connection, call: Call, declared: Mapping[str, Declaration], max_subscriptions: int
    ) -> object:
        """Send a subscribe or unsubscribe call to the node, and return its result. Raises CallFailed."""
        is_unsubscribe = any(each.unsubscribe == call.method for each in declared.values())
        is_new = connection not in self._upstreams
        if is_unsubscribe and is_new:
            return False
        if not is_unsubscribe:
            self._limits.check(connection, max_subscriptions, needs_socket=is_new)
        upstream, task = self._open(connection) if is_new else self._upstreams[connection]
        try:
            if not is_unsubscribe:
                response = await upstream.subscribe(call, declared[call.method])
            elif (unsubscribed := await upstream.unsubscribe(call)) is None:
                return False
            else:
                response = unsubscribed
        except (aiohttp.ClientError, OSError):
            task.cancel()
            raise CallFailed(NO_NODE) from None
        if response.error is not None or response.result == _ABSENT:
            raise CallFailed(response.error or NO_NODE)
        return RawJson([bytes(response.result)])

    def forget(self, connection: Connection) -> None:
        if connection in self._upstreams:
            self._upstreams[connection][1].cancel()

    async def close(self) -> None:
        await self._tasks.close()

    def _open(self, connection: Connection) -> tuple[_Upstream, asyncio.Task[None]]:
        nodes = Sources(connection.pool, self._reads_socket)
        upstream = _Upstream(connection, self._limits, nodes, partial(self._remove, connection))
        task = self._tasks.start(upstream.run())
        task.add_done_callback(lambda _: upstream.end())
        self._upstreams[connection] = upstream, task
        self._limits.count_own_socket(connection, 1)
        return upstream, task

    def _remove(self, connection: Connection) -> None:
        del self._upstreams[connection]
        self._limits.count_own_socket(connection, -1)
