"""The HTTP and WebSocket server of a simulated node."""

from __future__ import annotations

import asyncio
import gzip
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random
from typing import Any

from aiohttp import WSMsgType, web
from msgspec import json

from consistency.evm.chain import Json
from consistency.evm.node import Node, RpcError
from support import free_port

Handler = Callable[[str, Sequence[Any]], Any]

SLOW_SECONDS = (0.02, 0.4)
STALL_SECONDS = 2.6
STALL_SHARE = 0.03
"""How long a slow node takes for most requests, and for this share of them."""


class NodeServer:
    def __init__(self, node: Node, random: Random, address: tuple[str, int] | None = None) -> None:
        self.node = node
        self._random = random
        self._address = address or ("127.0.0.1", free_port())
        self.url = "http://{}:{}".format(*self._address)
        self._http = web.Server(self._handle, access_log=None, handler_cancellation=True)
        self._listener: asyncio.Server | None = None

    async def start(self) -> None:
        self._listener = await asyncio.get_running_loop().create_server(self._http, *self._address)

    async def kill(self) -> None:
        """Close the port and all connections, as when the process dies."""
        if self._listener is not None:
            self._listener.close()
        # Connections that were just accepted are registered in the next iteration of the loop.
        await asyncio.sleep(0)
        while self._http.connections:
            for connection in self._http.connections:
                if connection.transport is not None:
                    connection.transport.abort()
            await asyncio.sleep(0.01)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        if "Upgrade" in request.headers:
            return await self._serve_websocket(request)
        if request.method != "POST":
            return web.Response()
        body = await self._process(await request.read(), self._call)
        headers = {"Content-Type": "application/json"}
        if "gzip" in request.headers.get("Accept-Encoding", ""):  # at any size, as geth does
            body = gzip.compress(body, compresslevel=1)
            headers["Content-Encoding"] = "gzip"
        if self._random.random() >= self.node.behaviour.broken_share:
            return web.Response(body=body, headers=headers)
        response = web.StreamResponse(headers={**headers, "Content-Length": str(len(body))})
        with suppress(ConnectionError):
            await response.prepare(request)
            await response.write(body[: len(body) // 2])
        response.force_close()
        return response

    async def _process(self, body: bytes | str, handler: Handler) -> bytes:
        """A slow node reads its chain in the middle of the delay, so a response may be outdated when it arrives."""
        if not self.node.behaviour.is_slow:
            return _respond(body, handler)
        is_stalled = self._random.random() < STALL_SHARE
        delay = STALL_SECONDS if is_stalled else self._random.uniform(*SLOW_SECONDS)
        await asyncio.sleep(delay / 2)
        response = _respond(body, handler)
        await asyncio.sleep(delay / 2)
        return response

    def _call(self, method: str, params: Sequence[Any]) -> Any:
        if self._random.random() < self.node.behaviour.failing_share:
            raise RpcError("internal error", -32603)
        return self.node.call(method, params)

    def _subscribe(self, query: Json | None, notify: Callable[[str, Json], None]) -> str:
        return self.node.subscribe(query, notify)

    async def _serve_websocket(self, request: web.BaseRequest) -> web.StreamResponse:
        socket = web.WebSocketResponse(compress=False)
        try:
            await socket.prepare(request)
        except ConnectionError:  # the client has given up
            return web.Response()
        outbox: asyncio.Queue[bytes] = asyncio.Queue()
        subscriptions = []

        def notify(name: str, event: Json) -> None:
            params = {"subscription": name, "result": event}
            outbox.put_nowait(json.encode({"jsonrpc": "2.0", "method": "eth_subscription", "params": params}))

        def call(method: str, params: Sequence[Any]) -> Any:
            if method != "eth_subscribe":
                return self._call(method, params)
            if params[0] not in {"newHeads", "logs"}:
                raise RpcError(f"no {params[0]} subscription in eth namespace", -32601)
            query = params[1] if len(params) > 1 else {}
            subscriptions.append(self._subscribe(query if params[0] == "logs" else None, notify))
            return subscriptions[-1]

        sender = asyncio.create_task(_send_all(outbox, socket))
        try:
            async for message in socket:
                if message.type is WSMsgType.TEXT:
                    outbox.put_nowait(await self._process(message.data, call))
        finally:
            sender.cancel()
            for name in subscriptions:
                self.node.eth_unsubscribe(name)
        return socket


async def _send_all(outbox: asyncio.Queue[bytes], socket: web.WebSocketResponse) -> None:
    with suppress(ConnectionError):
        while True:
            await socket.send_frame(await outbox.get(), WSMsgType.TEXT)


def _respond(body: bytes | str, handler: Handler) -> bytes:
    request = json.decode(body)
    if isinstance(request, list):
        return json.encode([response_to(call, handler) for call in request])
    return json.encode(response_to(request, handler))


def response_to(call: Json, handler: Handler) -> Json:
    response = {"jsonrpc": "2.0", "id": call.get("id")}
    try:
        response["result"] = handler(call["method"], call.get("params") or ())
    except RpcError as error:
        response["error"] = {"code": error.code, "message": str(error)}
    return response
