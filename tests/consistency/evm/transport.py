"""A JSON-RPC client over HTTP or a WebSocket that records its calls. It never retries."""

from __future__ import annotations

import asyncio
import itertools
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import aiohttp
from msgspec import DecodeError, Raw, json

from consistency.workload import CALL_TIMEOUT

Call = tuple[Any, ...]
"""A method and its parameters."""

_FAILURES = (aiohttp.ClientError, OSError, TimeoutError, DecodeError)
_MESSAGE = json.Decoder(dict[str, Raw] | list[dict[str, Raw]])
_SHARED_BYTES = 1000
_NUMBER = re.compile(r"\b(0x)?[0-9a-f]*\d[0-9a-f]*\b")


@dataclass(slots=True)
class Exchange:
    """A call and its outcome. A notification has the method `eth_subscription`."""

    client: str
    method: str
    params: Sequence[Any]
    invoked: float
    completed: float
    via: str
    result: Any = None
    error: str | None = None
    able_nodes: frozenset[str] | None = None
    """See `Operation.able_nodes`."""
    session_since: float | None = None
    """See `Operation.session_since`."""
    funded_by: str | None = None
    """The hash of the block on which a transaction depends."""


class Transport:
    """Sends calls over HTTP, or over the WebSocket while `connect` has one open. `failed` gets each call that fails."""

    def __init__(
        self,
        client: str,
        url: str,
        session: aiohttp.ClientSession,
        now: Callable[[], float],
        failed: Callable[[Exchange], None],
    ) -> None:
        self.exchanges: list[Exchange] = []
        self._client = client
        self._url = url
        self._session = session
        self._now = now
        self._failed = failed
        self._ids = itertools.count(1)
        self._socket: aiohttp.ClientWebSocketResponse | None = None
        self._reader: asyncio.Task[None] | None = None
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._connected_at = 0.0

    @property
    def is_connected(self) -> bool:
        return self._reader is not None and not self._reader.done()

    async def connect(self, notified: Callable[[Exchange], None]) -> None:
        """Open a WebSocket. A failure is recorded as an error, and leaves `is_connected` false."""
        await self.disconnect()
        self._connected_at = self._now()
        try:
            self._socket = await self._session.ws_connect(self._url)
        except _FAILURES as error:
            self._record_error("connect", f"no WebSocket: {type(error).__name__}")
            return
        self._reader = asyncio.create_task(self._read(self._socket, notified))

    async def disconnect(self) -> None:
        if self._reader is not None and self._socket is not None:
            self._reader.cancel()
            with suppress(asyncio.CancelledError):
                await self._reader
            await self._socket.close()

    async def _read(
        self, socket: aiohttp.ClientWebSocketResponse, notified: Callable[[Exchange], None]
    ) -> None:
        async for message in socket:
            if message.type is not aiohttp.WSMsgType.TEXT:
                break
            document = _decode(message.data)
            first = document[0] if isinstance(document, list) else document
            if first.get("method") == "eth_subscription":
                now = self._now()
                params = first["params"]
                exchange = Exchange(self._client, first["method"], [params["subscription"]], now, now, "ws")
                exchange.result = params["result"]
                self.exchanges.append(exchange)
                notified(exchange)
            elif (future := self._waiting.get(first.get("id"))) and not future.done():
                future.set_result(document)
        self._record_error("close", f"WebSocket closed with code {socket.close_code}")
        for future in self._waiting.values():
            if not future.done():
                future.set_exception(ConnectionResetError())

    def _record_error(self, method: str, error: str) -> None:
        now = self._now()
        self.exchanges.append(Exchange(self._client, method, (), now, now, "ws", error=error))
        self._failed(self.exchanges[-1])

    async def send(self, calls: Sequence[Call], *, batch: bool = False) -> list[Exchange]:
        """Send one call, or a batch."""
        requests = [
            {"jsonrpc": "2.0", "id": next(self._ids), "method": method, "params": params}
            for method, *params in calls
        ]
        body = json.encode(requests if batch else requests[0])
        via = "ws" if self.is_connected else "http"
        invoked = self._now()
        try:
            if self.is_connected:
                document = await self._send_frame(body, [request["id"] for request in requests])
                source = None
            else:
                document, source = await self._post(body)
        except _FAILURES as error:
            document = {"error": {"message": type(error).__name__}}
            source = None
            # Or a client with a backlog would fail call after call, before the reader has had a turn.
            if via == "ws" and isinstance(error, ConnectionError):
                await self.disconnect()
        completed = self._now()
        via = " ".join(filter(None, (via, batch and "batch", source)))
        exchanges = []
        for request, response in zip(requests, _match(requests, document), strict=True):
            exchange = Exchange(self._client, request["method"], request["params"], invoked, completed, via)
            if "result" in response:
                exchange.result = response["result"]
            else:
                exchange.error = _error_text(response)
                exchange.session_since = self._connected_at if via.startswith("ws") else None
                self._failed(exchange)
            exchanges.append(exchange)
        self.exchanges += exchanges
        return exchanges

    async def _post(self, body: bytes) -> tuple[Any, str | None]:
        """The response, and its node and cache status as the gateway names them."""
        headers = {"Content-Type": "application/json"}
        async with self._session.post(self._url, data=body, headers=headers) as response:
            text = await response.read()
        if not text.lstrip().startswith((b"{", b"[")):
            return {"error": {"message": f"status {response.reason}"}}, None
        source = (response.headers.get(name) for name in ("X-Nodegate-Node", "X-Cache"))
        return _decode(text), " ".join(filter(None, source))

    async def _send_frame(self, body: bytes, ids: Sequence[int]) -> Any:
        assert self._socket is not None
        future = asyncio.get_running_loop().create_future()
        self._waiting = dict.fromkeys(ids, future)
        try:
            async with asyncio.timeout(CALL_TIMEOUT):
                await self._socket.send_frame(body, aiohttp.WSMsgType.TEXT)
                return await future
        finally:
            self._waiting = {}


def _decode(text: bytes | str) -> Any:
    """Equal large results share one object. Otherwise the history of a run would take gigabytes."""
    message = _MESSAGE.decode(text)
    if isinstance(message, list):
        return [_decode_members(each) for each in message]
    return _decode_members(message)


def _decode_members(response: dict[str, Raw]) -> dict[str, Any]:
    return {
        name: _decode_shared(bytes(raw)) if len(raw) > _SHARED_BYTES else json.decode(raw)
        for name, raw in response.items()
    }


@lru_cache(maxsize=512)
def _decode_shared(text: bytes) -> Any:
    return json.decode(text)


def _match(requests: Sequence[dict[str, Any]], document: Any) -> list[dict[str, Any]]:
    """The response to each request. One error may stand for a whole batch."""
    if isinstance(document, dict) and "result" not in document:
        return [document] * len(requests)
    responses = document if isinstance(document, list) else [document]
    by_id = {response.get("id"): response for response in responses}
    return [by_id.get(request["id"], {"error": {"message": "no response"}}) for request in requests]


def _error_text(response: dict[str, Any]) -> str:
    """The message without its numbers, so that reports can count equal errors."""
    error = response.get("error")
    message = error.get("message") if isinstance(error, dict) else error
    return _NUMBER.sub("N", str(message))[:120]
