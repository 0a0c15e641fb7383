"""Relays GraphQL subscriptions, in the protocol `graphql-transport-ws`.

A tunnel would let a client send any number of queries and transactions past the firewall. So each subscription is first posted to
HAProxy, which limits, charges and logs it, and other operations are refused. A client's connection gets one WebSocket to a node,
and is closed when that ends: IOTA's SDKs then reconnect, and resume from their cursor."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack, suppress
from http import HTTPStatus
from itertools import count
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
from aiohttp import WSCloseCode
from msgspec import Raw

from nodegate.haproxy.contract.headers import CHARGED, CLIENT, ROUTE, RULE
from nodegate.nodes.kinds.rebased_graphql.operations import is_subscription
from nodegate.relay.billing import Bill
from nodegate.relay.http.client import Client
from nodegate.relay.jsonrpc import OVER_BUDGET, CallFailed, text_frame
from nodegate.relay.subscriptions.connection import Connection
from nodegate.relay.subscriptions.feed import Charge
from nodegate.relay.subscriptions.relayed import (
    INTERRUPTED,
    SOCKET_BYTES,
    SUBSCRIBE_TIMEOUT,
    SUBSCRIPTION_BYTES,
    Limits,
    connect_to_node,
    reserve_event,
)
from nodegate.relay.subscriptions.sources import Socket, Sources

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
    """It is encoded again for the node, which thus cannot read another query than the relay has."""

    query: str
    operation_name: str | None = None
    variables: dict[str, Any] | None = None


_MESSAGE = msgspec.json.Decoder(_Message)
_OPERATION = msgspec.json.Decoder(_Operation)
_encode = msgspec.json.encode


def is_graphql(headers: Mapping[str, str]) -> bool:
    """Whether a request from HAProxy is for a GraphQL pool. Its route ends with the policy's name, `KIND` or `KIND:POOL`."""
    return headers.get(ROUTE, "").rpartition("/")[2].partition(":")[0] == KIND


class GraphqlSession:
    """The subscriptions of one client's WebSocket.

    - `gateway`: the HTTP client for HAProxy.
    - `reads_socket`: HAProxy's socket for the relay's own calls to nodes.
    - `charge`: the memory for the subscriptions."""

    def __init__(
        self,
        connection: Connection,
        gateway: Client,
        reads_socket: Path,
        *,
        charge: Charge,
        limits: Limits,
        max_subscriptions: int,
    ) -> None:
        self._connection = connection
        self._gateway = gateway
        self._reads_socket = reads_socket
        self._charge = charge
        self._limits = limits
        self._max_subscriptions = max_subscriptions
        self._stack = AsyncExitStack()
        self._socket: Socket | None = None
        self._is_initialised = False
        self._numbers = count()
        self._names: dict[str, str] = {}
        """The client's ids by those that the node gets. The node's are never reused, so a late `complete` ends no newer one."""

    async def serve(self) -> None:
        """Serve the client's messages until it leaves."""
        try:
            await self._connection.serve(self._handle)
        finally:
            for number in list(self._names):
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
            case "subscribe" if message.id in connection.declared:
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
                number = self._add(name)
                socket = self._socket or await self._connect()
                await socket.send_str(_encode(_Message("subscribe", number, Raw(payload))).decode())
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

    def _add(self, name: str) -> str:
        """Count a new subscription, and return its id for the node. Raises CallFailed."""
        self._limits.check(self._connection, self._max_subscriptions, needs_socket=self._socket is None)
        if not self._reserve(len(self._names) + 1):
            raise CallFailed(OVER_BUDGET)
        number = str(next(self._numbers))
        self._names[number] = name
        self._connection.declared[name] = METHOD
        self._limits.count(self._connection, 1)
        return number

    def _remove(self, number: str) -> None:
        del self._connection.declared[self._names.pop(number)]
        self._limits.count(self._connection, -1)
        self._reserve(len(self._names))

    def _reserve(self, subscriptions: int) -> bool:
        return self._charge.try_resize(SOCKET_BYTES + SUBSCRIPTION_BYTES * subscriptions)

    async def _unsubscribe(self, name: str) -> None:
        number = next((number for number, each in self._names.items() if each == name), None)
        if number is not None and self._socket is not None:
            self._remove(number)
            await self._socket.send_str(_encode(_Message("complete", number)).decode())

    async def _connect(self) -> Socket:
        """Open the WebSocket to a node, and start to pass its messages on. Raises aiohttp.ClientError and OSError."""
        self._limits.count_own_socket(self._connection, 1)
        self._stack.callback(self._limits.count_own_socket, self._connection, -1)
        nodes = Sources(self._connection.pool, self._reads_socket)
        nodes.socket_target = self._connection.target
        nodes.socket_protocols = (PROTOCOL,)
        await self._stack.enter_async_context(nodes.session)
        socket = await connect_to_node(nodes, self._connection.headers[CLIENT])
        self._stack.push_async_exit(socket)
        await socket.send_str(_encode(_Message("connection_init")).decode())
        first = await asyncio.wait_for(socket.receive(), SUBSCRIBE_TIMEOUT)
        if first.type is not aiohttp.WSMsgType.TEXT or "connection_ack" not in first.data:
            raise ConnectionError("the node has not acknowledged the connection")
        self._stack.callback(asyncio.create_task(self._follow(socket)).cancel)
        self._socket = socket
        return socket

    async def _follow(self, socket: Socket) -> None:
        connection = self._connection
        with (
            connection.budget.reserve(connection.client_id) as memory,
            suppress(aiohttp.ClientError, OSError, msgspec.DecodeError, RecursionError),
        ):
            while (received := await socket.receive()).type is aiohttp.WSMsgType.TEXT:
                if not reserve_event(connection, memory, 2 * len(received.data)):
                    return
                await self._pass_on(socket, _MESSAGE.decode(received.data))
                # The message may be megabytes, so it is freed before the wait for the next one.
                del received
                # Let other tasks run: `receive` does not yield while messages are buffered.
                await asyncio.sleep(0)
        connection.drop(INTERRUPTED, WSCloseCode.SERVICE_RESTART)

    async def _pass_on(self, socket: Socket, message: _Message) -> None:
        if message.type == "ping":
            await socket.send_str(_encode(_Message("pong")).decode())
        elif message.type in {"next", "error", "complete"} and (name := self._names.get(message.id)):
            self._connection.notify(name, text_frame(_encode(_Message(message.type, name, message.payload))))
            if message.type != "next":
                self._remove(message.id)


def _failure(text: str) -> CallFailed:
    return CallFailed({"message": text})
