"""The client: sends requests to one of HAProxy's frontends, over a pool of keep-alive connections.

A connection carries no state, because each request names its client in its own headers."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Self, cast

import httptools
from multidict import CIMultiDict

from nodegate.haproxy.contract.headers import POOLED, SOURCE
from nodegate.relay.http.messages import (
    MAX_HEAD_BYTES,
    Content,
    Fields,
    decode,
    encode_head,
    parse_headers,
    write_message,
)

MAX_IDLE_CONNECTIONS = 64

STREAM_READ_BYTES = 16_384
"""What a `StreamClient` reads at a time. Other connections read up to 256 kB."""

IDLE_CHECK_INTERVAL = 1.0
"""Seconds. A connection is closed once it has been idle for a whole interval: long before HAProxy would close it, and
soon enough for an old worker to exit after a reload."""


class Reply:
    """A response whose head has arrived. As a context manager, it abandons the rest of the body."""

    __slots__ = ("content", "headers", "status")

    def __init__(self, transport: asyncio.Transport, status: int, headers: CIMultiDict[str]) -> None:
        self.status = status
        self.headers = headers
        self.content = Content(transport)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.content.abandon()


class Client:
    """For the frontend at `socket`. It has no timeouts: HAProxy enforces them."""

    _OWN_HEADERS: Fields = ((POOLED, "1"),)

    def __init__(self, socket: Path) -> None:
        self._socket = str(socket)
        self._connections: set[_Connection] = set()
        self._idle: list[_Connection] = []  # the most recently used last
        self._timer: asyncio.TimerHandle | None = None

    def close(self) -> None:
        """Close all connections. Requests in flight fail."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for connection in list(self._connections):
            connection.transport.abort()

    async def request(self, method: str, target: str, headers: Fields, body: bytes, *, reuse: bool) -> Reply:
        """Send a request; `headers` must include Host, and none for framing. Raises OSError.

        With `reuse` it may take an idle connection. If that closes, the request fails and may or may not have reached
        a node, so it is never sent again from here."""
        fields = [*headers, *self._OWN_HEADERS]
        if body or method not in {"GET", "HEAD"}:
            fields.append(("content-length", str(len(body))))
        head = encode_head(f"{method} {target} HTTP/1.1", fields)
        if reuse and (connection := self._take_idle()) is not None:
            reply = await connection.exchange(head, body)
            if not _is_refused_by_old_worker(reply):
                return reply
        loop = asyncio.get_running_loop()
        _, connection = await loop.create_unix_connection(self._new_connection, self._socket)
        return await connection.exchange(head, body)

    def _new_connection(self) -> _Connection:
        return _Connection(self)

    def _take_idle(self) -> _Connection | None:
        while self._idle:
            connection = self._idle.pop()
            if not connection.transport.is_closing():
                return connection
        return None

    def _release(self, connection: _Connection) -> None:
        if len(self._idle) >= MAX_IDLE_CONNECTIONS:
            connection.transport.close()
            return
        connection.was_used = True
        self._idle.append(connection)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(IDLE_CHECK_INTERVAL, self._close_unused)

    def _close_unused(self) -> None:
        idle = self._idle
        self._idle = [connection for connection in idle if connection.was_used]
        for connection in idle:
            if not connection.was_used:
                connection.transport.close()
            connection.was_used = False
        self._timer = None
        if self._idle:
            self._timer = asyncio.get_running_loop().call_later(IDLE_CHECK_INTERVAL, self._close_unused)


class StreamClient(Client):
    """For thousands of responses whose readers may stall: each has a connection of its own, which buffers little."""

    _OWN_HEADERS = ()

    def _new_connection(self) -> _Connection:
        return _StreamConnection(self)

    def _release(self, connection: _Connection) -> None:
        connection.transport.close()


def _is_refused_by_old_worker(reply: Reply) -> bool:
    """After a reload, the old worker refuses requests on kept-alive connections, before it counts or forwards them."""
    return (
        reply.status == HTTPStatus.SERVICE_UNAVAILABLE
        and reply.headers.get("connection", "").lower() == "close"
        and reply.headers.get("content-length") == "0"
        and not reply.headers.get(SOURCE)
    )


class _Connection(asyncio.BaseProtocol):
    """Carries one request at a time. The `on_` methods are the parser's callbacks."""

    transport: asyncio.Transport

    def __init__(self, client: Client) -> None:
        self.was_used = False  # since the last idle check
        self._client = client
        self._loop = asyncio.get_running_loop()
        self._parser: httptools.HttpResponseParser | None = httptools.HttpResponseParser(self)
        self._expects_body = True
        self._received = b""  # of a response whose head is incomplete
        self._waiter: asyncio.Future[Reply | None] | None = None  # until the head has arrived
        self._reply: Reply | None = None  # until the body has arrived

    async def exchange(self, head: bytes, body: bytes) -> Reply:
        if self.transport.is_closing():
            raise ConnectionResetError("HAProxy has closed the connection")
        self._expects_body = not head.startswith(b"HEAD ")
        waiter: asyncio.Future[Reply | None] = self._loop.create_future()
        self._waiter = waiter
        write_message(self.transport, head, (body,), len(body))
        try:
            reply = await waiter
        except asyncio.CancelledError:
            # HAProxy then cancels the request to the node. After a whole response, another request may have this connection.
            if waiter.cancelled():
                self.transport.abort()
            elif (reply := waiter.result()) is not None:
                reply.content.abandon()
            raise
        if reply is None:
            raise ConnectionResetError("HAProxy has closed the connection")
        return reply

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self._client._connections.add(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._client._connections.discard(self)
        if exc is not None and self._waiter is not None:
            # HAProxy may refuse a request and close before it has read the body. The write fails, but the refusal is there.
            with suppress(OSError, ValueError):
                self.data_received(os.read(self.transport.get_extra_info("socket").fileno(), MAX_HEAD_BYTES))
        self._parser = None  # it refers back to this object
        if self._waiter is not None and not self._waiter.done():
            # An exception would keep the request in memory, in a reference cycle.
            self._waiter.set_result(None)
        if self._reply is not None:
            self._reply.content.fail("the response was cut off")
        self._waiter = None
        self._reply = None

    def eof_received(self) -> None:
        reply = self._reply
        if reply and "content-length" not in reply.headers and "transfer-encoding" not in reply.headers:
            reply.content.finish()

    def data_received(self, data: bytes) -> None:
        if self._parser is None:
            return
        if self._waiter is not None:
            self._received += data
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade):
            self.transport.abort()
        if len(self._received) > MAX_HEAD_BYTES:
            self.transport.abort()

    def on_message_begin(self) -> None:
        if self._waiter is None:
            raise ValueError("response without a request")

    def on_header(self, name: bytes, value: bytes) -> None:
        if self._reply is not None:
            self._reply.content.add_trailer(decode(name), decode(value))

    def on_headers_complete(self) -> None:
        assert self._parser is not None
        assert self._waiter is not None
        status = self._parser.get_status_code()
        if status < HTTPStatus.OK:  # informational
            self._received = self._received.partition(b"\r\n\r\n")[2]
            return
        reply = Reply(self.transport, status, parse_headers(self._received))
        self._received = b""
        self._waiter.set_result(reply)  # raises if the request was cancelled, which closes the connection
        self._reply = reply
        self._waiter = None
        if not self._expects_body:  # the parser would wait for one
            reply.content.finish()
            self.transport.close()

    def on_body(self, chunk: bytes) -> None:
        assert self._reply is not None
        self._reply.content.feed(chunk)

    def on_message_complete(self) -> None:
        assert self._parser is not None
        if self._reply is None:
            return
        self._reply.content.finish()
        self._reply = None
        is_request_sent = not self.transport.get_write_buffer_size()
        if self._parser.should_keep_alive() and is_request_sent and not self.transport.is_closing():
            self._client._release(self)
        else:
            self.transport.abort()


class _StreamConnection(_Connection, asyncio.BufferedProtocol):
    """uvloop reads into a protocol's buffer only if that is no `asyncio.Protocol`."""

    _BUFFER = memoryview(bytearray(STREAM_READ_BYTES))  # shared, because each read is copied at once

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._BUFFER

    def buffer_updated(self, nbytes: int) -> None:
        self.data_received(bytes(self._BUFFER[:nbytes]))
