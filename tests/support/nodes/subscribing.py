"""A simulated node with subscriptions in the styles of Solana and Substrate. Like Solana's, it has WebSockets on a second port."""

from __future__ import annotations

import asyncio
import base64
from collections import Counter
from contextlib import suppress
from itertools import count
from typing import Any, Self

from aiohttp import web

from nodegate.base.text.base58 import base58
from support import free_port

SLOT = 1000
_CONTEXT = {"context": {"slot": SLOT}}
_RESULTS = {
    "getSlot": SLOT,
    "getBlockHeight": SLOT,
    "getLatestBlockhash": {**_CONTEXT, "value": {"blockhash": "1" * 32, "lastValidBlockHeight": SLOT + 150}},
    "getSignatureStatuses": {**_CONTEXT, "value": [None]},  # so that only a notification can confirm
    "chain_getHeader": {"number": hex(SLOT)},
}
_NOTIFICATIONS = {
    "slotSubscribe": ("slotNotification", {"slot": SLOT}),
    "signatureSubscribe": ("signatureNotification", {**_CONTEXT, "value": {"err": None}}),
    "chain_subscribeNewHead": ("chain_newHead", {"number": hex(SLOT)}),
}


class SubscribingNode:
    """It serves inside `async with`. A subscription gets one notification at once, and more from `notify`."""

    def __init__(self, name: str, kind: str) -> None:
        self.id = name
        self.kind = kind
        self.port = free_port()
        self.socket_port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.calls: Counter[str] = Counter()
        self.subscriptions: dict[int, tuple[web.WebSocketResponse, str]] = {}
        self._sockets: set[web.WebSocketResponse] = set()
        self._numbers = count()
        self._runners: list[web.AppRunner] = []

    async def __aenter__(self) -> Self:
        routes = {self.port: web.post("/", self._post), self.socket_port: web.get("/", self._websocket)}
        for port, route in routes.items():
            app = web.Application()
            app.add_routes([route])
            self._runners.append(web.AppRunner(app))
            await self._runners[-1].setup()
            await web.TCPSite(self._runners[-1], "127.0.0.1", port).start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def stop(self) -> None:
        await asyncio.gather(*(socket.close() for socket in list(self._sockets)))
        while self._runners:
            await self._runners.pop().cleanup()

    async def notify(self, number: int, result: object = None) -> None:
        socket, method = self.subscriptions[number]
        name, usual = _NOTIFICATIONS[method]
        params = {"subscription": number, "result": result or usual}
        await socket.send_json({"jsonrpc": "2.0", "method": name, "params": params})

    def _response(self, call: dict[str, Any]) -> dict[str, Any]:
        method = call["method"]
        envelope = {"jsonrpc": "2.0", "id": call.get("id")}
        if method == "sendTransaction":
            return envelope | {"result": base58(base64.b64decode(call["params"][0])[1:65])}
        if method in _RESULTS:
            return envelope | {"result": _RESULTS[method]}
        return envelope | {"error": {"code": -32601, "message": "Method not found"}}

    async def _post(self, request: web.Request) -> web.Response:
        call = await request.json()
        self.calls[call["method"]] += 1
        return web.json_response(self._response(call))

    async def _websocket(self, request: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        self._sockets.add(socket)
        with suppress(ConnectionError):
            async for message in socket:
                await self._handle(socket, message.json())
        self._sockets.remove(socket)
        self.subscriptions = {
            number: each for number, each in self.subscriptions.items() if each[0] is not socket
        }
        return socket

    async def _handle(self, socket: web.WebSocketResponse, call: dict[str, Any]) -> None:
        method = call["method"]
        self.calls[method] += 1
        envelope = {"jsonrpc": "2.0", "id": call.get("id")}
        if method in _NOTIFICATIONS:
            number = next(self._numbers)
            self.subscriptions[number] = socket, method
            await socket.send_json(envelope | {"result": number})
            await self.notify(number)
        elif "unsubscribe" in method.lower():
            await socket.send_json(
                envelope | {"result": bool(self.subscriptions.pop(call["params"][0], None))}
            )
        else:
            await socket.send_json(self._response(call))
