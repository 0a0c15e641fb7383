"""Relays GraphQL subscriptions, in the protocol `graphql-transport-ws`.

A tunnel would let a client send any number of queries and transactions past the firewall. So each subscription is first posted to
HAProxy, which limits, charges and logs it, and other operations are refused. A client's connection gets one WebSocket to a node,
and moves to another when that node is drained (`handover`). If the node is lost, the connection is closed: IOTA's SDKs then reconnect,
and resume from their cursor."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack
from functools import partial
from http import HTTPStatus
from itertools import count
from typing import Any, NamedTuple

import aiohttp
import msgspec
from aiohttp import WSCloseCode
from msgspec import Raw

from nodegate.chains.rebased_graphql.operations import is_subscription
from nodegate.haproxy.contract.headers import CHARGED, CLIENT, CONNECTION, ROUTE, RULE
from nodegate.relay.billing import Bill
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import OVER_BUDGET, CallFailed, text_frame
from nodegate.relay.parts import Endpoint, RelayPart, Services, Subprotocol
from nodegate.relay.subscriptions.connection import Connection, Subscribed
from nodegate.relay.subscriptions.handover import Cause, Handover, SocketLink
from nodegate.relay.subscriptions.relayed import (
    INTERRUPTED,
    SOCKET_BYTES,
    SUBSCRIBE_TIMEOUT,
    SUBSCRIPTION_BYTES,
    connect_to_node,
    reserve_event,
)
from nodegate.relay.subscriptions.sources import Socket, Sources
from nodegate.relay.subscriptions.splice import Splice
from nodegate.relay.tasks import cancel_all

KIND = "rebased-graphql"
PROTOCOL = "graphql-transport-ws"

MAX_MESSAGE_BYTES = 65_536
"""The size limit for a client's message."""

MAX_ID_CHARS = 256

METHOD = "subscriptions"
"""The method to which an API key's notifications are billed."""

_ONLY_SUBSCRIPTIONS = (
    "only subscriptions without block strings are allowed here: send other operations by POST"
)

_CURSOR = "startAfter"
"""The GraphQL argument with which a subscription starts at a past position. The relay does not move such a subscription
to another node, which would start at that old position again. The client has to resubscribe with a newer cursor
instead."""

# The protocol's close codes.
_BAD_REQUEST = 4400
_UNAUTHORIZED = 4401
_DUPLICATE_ID = 4409
_TOO_MANY_INITS = 4429


class _Message(msgspec.Struct, omit_defaults=True):
    type: str
    id: str = ""
    payload: Raw = Raw(b"")


class _Operation(msgspec.Struct, omit_defaults=True, rename="camel"):
    """A client's GraphQL operation. It is re-encoded for the node, so that the node cannot parse a different query than
    the relay did."""

    query: str
    operation_name: str | None = None
    variables: dict[str, Any] | None = None


_MESSAGE = msgspec.json.Decoder(_Message)
_OPERATION = msgspec.json.Decoder(_Operation)
_encode = msgspec.json.encode


class Part(RelayPart):
    def endpoint_for(self, request: Request) -> Endpoint | None:
        return _admit if request.method == "POST" and _is_graphql(request.headers) else None

    def subprotocol_for(self, headers: Mapping[str, str]) -> Subprotocol | None:
        return Subprotocol(PROTOCOL, MAX_MESSAGE_BYTES, self._serve) if _is_graphql(headers) else None

    async def _serve(self, connection: Connection, max_subscriptions: int) -> None:
        await GraphqlSession(connection, self.services, max_subscriptions).serve()


async def _admit(request: Request) -> None:
    """Respond with 204 to the POST by which the relay has HAProxy check a GraphQL subscription. If that POST arrives
    back here, HAProxy has allowed the subscription. A POST that comes directly from a client is refused."""
    is_from_session = bool(request.headers.get(CONNECTION))
    await request.respond(HTTPStatus.NO_CONTENT if is_from_session else HTTPStatus.UPGRADE_REQUIRED, {})


def _is_graphql(headers: Mapping[str, str]) -> bool:
    """Whether a request from HAProxy is for a GraphQL pool. Its route ends with the policy's name, `KIND` or `KIND:POOL`."""
    return headers.get(ROUTE, "").rpartition("/")[2].partition(":")[0] == KIND


class _Subscription(NamedTuple):
    name: str
    """The id that the client has given the subscription."""
    payload: bytes
    has_cursor: bool


class _Link(SocketLink):
    """A WebSocket to one node, with the GraphQL subscriptions that the relay has opened on it."""

    def __init__(self, nodes: Sources, socket: Socket) -> None:
        super().__init__(nodes, socket)
        self.numbers: set[str] = set()
        """The ids of the GraphQL subscriptions that the relay has opened at this node."""


class GraphqlSession(Handover[_Link, str, _Message]):
    """The subscriptions of one client's WebSocket."""

    def __init__(self, connection: Connection, services: Services, max_subscriptions: int) -> None:
        limits = services.limits
        super().__init__(connection.budget.reserve(connection.client_id), limits.spares, Splice())
        self._connection = connection
        self._gateway = services.gateway
        self._nodes = Sources(connection.pool, services.paths.reads_socket)
        self._nodes.socket_target = connection.target
        self._nodes.socket_protocols = (PROTOCOL,)
        self._charge = limits.new_charge(connection.client_id)
        self._limits = limits
        self._max_subscriptions = max_subscriptions
        self._stack = AsyncExitStack()
        self._stack.push_async_exit(self._nodes.session)
        self._event_memory = self._stack.enter_context(connection.budget.reserve(connection.client_id))
        self._is_initialised = False
        self._numbers = count()
        self._subscriptions: dict[str, _Subscription] = {}
        """The subscriptions, by the ids that the relay uses towards nodes. These are never reused, so that a late
        `complete` cannot end a newer subscription."""

    async def serve(self) -> None:
        """Serve the client's messages until it leaves."""
        try:
            await self._connection.serve(self._handle)
        finally:
            self._connection.dropped = True
            for number in list(self._subscriptions):
                self._remove(number)
            self._charge.try_resize(0)
            await asyncio.shield(self._stack.aclose())

    async def _handle(self, text: bytes) -> None:
        try:
            await self._dispatch(_MESSAGE.decode(text))
        except (msgspec.DecodeError, RecursionError, UnicodeDecodeError):
            self._connection.drop("Invalid message", _BAD_REQUEST)
        except (aiohttp.ClientError, OSError):
            self._connection.drop(
                "no node of this pool accepts subscriptions now", WSCloseCode.TRY_AGAIN_LATER
            )

    async def _dispatch(self, message: _Message) -> None:
        connection = self._connection
        match message.type:
            case "connection_init" if self._is_initialised:
                connection.drop("Too many initialisation requests", _TOO_MANY_INITS)
            case "connection_init":
                self._is_initialised = True
                await connection.send(_encode(_Message("connection_ack")))
            case "ping":
                await connection.send(_encode(_Message("pong")))
            case "pong":
                pass
            case "subscribe" if not self._is_initialised:
                connection.drop("Unauthorized", _UNAUTHORIZED)
            case "subscribe" if message.id in connection.subscriptions:
                connection.drop("Subscriber for this id already exists", _DUPLICATE_ID)
            case "subscribe" if 0 < len(message.id) <= MAX_ID_CHARS:
                await self._subscribe(message.id, _OPERATION.decode(message.payload))
            case "complete":
                await self._unsubscribe(message.id)
            case _:
                connection.drop("Invalid message", _BAD_REQUEST)

    async def _subscribe(self, name: str, operation: _Operation) -> None:
        """Start a subscription, or send the client its error. Raises aiohttp.ClientError and OSError."""
        payload = _encode(operation)
        try:
            with Bill(self._connection.pool) as bill:
                await self._admit(payload, bill)
                if not is_subscription(operation.query):
                    raise _failure(_ONLY_SUBSCRIPTIONS)
                self._add(name, operation, payload)
                await self._mirror(self.current or await self._start())
                self._connection.api_key = bill.key
                bill.commit()
        except CallFailed as failure:
            errors = _encode([failure.error])
            await self._connection.send(_encode(_Message("error", name, Raw(errors))))

    async def _admit(self, payload: bytes, bill: Bill) -> None:
        """Have HAProxy validate, limit and charge an operation. Raises CallFailed and OSError."""
        connection = self._connection
        with await self._gateway.request(
            "POST", connection.target, connection.headers.items(), payload, reuse=False
        ) as reply:
            bill.add(reply.headers.get(CHARGED, ""))
            if reply.status != HTTPStatus.NO_CONTENT:
                raise _failure(
                    f"the gateway has refused the subscription: status {reply.status}, rule {reply.headers.get(RULE, '-')}"
                )

    def _add(self, name: str, operation: _Operation, payload: bytes) -> None:
        """Register a client's new GraphQL subscription, and count it against the client's limit and memory budget.
        Raises CallFailed if either is exhausted."""
        self._limits.check(self._connection, self._max_subscriptions, needs_socket=self.current is None)
        if not self._reserve(SUBSCRIPTION_BYTES + len(payload)):
            raise CallFailed(OVER_BUDGET)
        number = str(next(self._numbers))
        self._subscriptions[number] = _Subscription(name, payload, has_cursor=_CURSOR in operation.query)
        self._connection.subscriptions[name] = Subscribed(METHOD)
        self._connection.has_bursts = True
        self._limits.count(self._connection, 1)

    def _remove(self, number: str) -> None:
        del self._connection.subscriptions[self._subscriptions.pop(number).name]
        self.splice.forget(number)
        self._limits.count(self._connection, -1)
        self._reserve(0)

    def _reserve(self, more: int) -> bool:
        used = sum(SUBSCRIPTION_BYTES + len(each.payload) for each in self._subscriptions.values())
        return self._charge.try_resize(SOCKET_BYTES + used + more)

    async def _unsubscribe(self, name: str) -> None:
        number = next((number for number, each in self._subscriptions.items() if each.name == name), None)
        if number is not None and self.current is not None:
            self._remove(number)
            await self._mirror(self.current)

    async def _start(self) -> _Link:
        """Open this session's first WebSocket to a node, and start forwarding the node's messages to the client. Raises
        aiohttp.ClientError and OSError."""
        self._limits.count_own_socket(self._connection, 1)
        self._stack.callback(self._limits.count_own_socket, self._connection, -1)
        self.current = await self._connect(None)
        self._stack.push_async_callback(self.current.close)
        self._stack.push_async_callback(cancel_all, [asyncio.create_task(self.follow(self.current))])
        return self.current

    async def _connect(self, leaving: Socket | None) -> _Link:
        """Open a WebSocket to a node. Raises aiohttp.ClientError and OSError."""
        socket = await connect_to_node(self._nodes, self._connection.headers[CLIENT], leaving)
        link = _Link(self._nodes, socket)
        try:
            await link.send(_Message("connection_init"))
            first = await asyncio.wait_for(socket.receive(), SUBSCRIBE_TIMEOUT)
            if first.type is not aiohttp.WSMsgType.TEXT or "connection_ack" not in first.data:
                raise ConnectionError("the node has not acknowledged the connection")
        except BaseException:
            await socket.close()
            raise
        link.start(partial(self._on_message, link))
        return link

    async def _mirror(self, link: _Link) -> bool:
        """Subscribe and unsubscribe at the node behind `link`, so that it has the client's current subscriptions.
        Return True if no change was needed."""
        messages = [_Message("complete", number) for number in link.numbers - self._subscriptions.keys()]
        messages += (
            _Message("subscribe", number, Raw(each.payload))
            for number, each in self._subscriptions.items()
            if number not in link.numbers
        )
        link.numbers = set(self._subscriptions)
        for message in messages:
            await link.send(message)
        return not messages

    @property
    def _has_cursor(self) -> bool:
        return any(each.has_cursor for each in self._subscriptions.values())

    async def open_next(self, current: _Link, turn: int) -> _Link | None:
        if self._has_cursor:
            self.end()
            return None
        return await self._connect(current.socket)

    async def is_joined(self, link: _Link, cause: Cause) -> bool:
        if self._has_cursor:
            raise ConnectionError("a subscription with a cursor cannot be repeated")
        if cause is Cause.LOST or not await self._mirror(link):
            return False
        return self.has_joined(self._subscriptions)

    def take_over(self, link: _Link, due: list[_Message]) -> None:
        for message in due:
            self._pass_on(link, message)

    def is_wanted(self) -> bool:
        return not self._connection.dropped

    def end(self) -> None:
        self._connection.drop(INTERRUPTED, WSCloseCode.SERVICE_RESTART)

    async def _on_message(self, link: _Link, text: bytes) -> bool:
        """Handle a node's message. Return False to drop the node."""
        if link is self.current and not reserve_event(self._connection, self._event_memory, 2 * len(text)):
            return False
        try:
            message = _MESSAGE.decode(text)
        except (msgspec.DecodeError, RecursionError):
            return False
        if message.type == "ping":
            await link.send(_Message("pong"))
        if message.type not in {"next", "error", "complete"} or message.id not in self._subscriptions:
            return True
        content = bytes(message.payload)
        if link is not self.current:
            is_news = self.splice.hold(message.id, content, message)
            return message.type == "next" and self.note_held(len(text), is_news=is_news)
        if self.splice.admits(message.id, content, self.now()):
            self._pass_on(link, message)
        return True

    def _pass_on(self, link: _Link, message: _Message) -> None:
        name = self._subscriptions[message.id].name
        self._connection.notify(name, text_frame(_encode(_Message(message.type, name, message.payload))))
        if message.type != "next":
            link.numbers.discard(message.id)
            self._remove(message.id)


def _failure(text: str) -> CallFailed:
    return CallFailed({"message": text})
