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
"""The bytes that the relay reads at a time from the socket of a long-lived stream. The size is small, because thousands
of streams may each hold unread data. Other connections read up to 256 kB."""

IDLE_CHECK_INTERVAL = 1.0
"""Seconds between checks for idle connections. A connection is closed once it has been idle for a whole interval: long
before HAProxy would close it, and soon enough for an old worker to exit after a reload."""


class Reply:
    """A response whose status and headers have arrived. As a context manager, it closes the connection on exit if the
    body is still incomplete."""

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
    """An HTTP client with a connection pool, for one of HAProxy's UNIX sockets. It leaves all timeouts to HAProxy."""

    _OWN_HEADERS: Fields = ((POOLED, "1"),)

    def __init__(self, socket: Path) -> None:
        self._socket = str(socket)
        self._connections: set[_Connection] = set()
        self._idle: list[_Connection] = []
        """The idle connections, with the most recently used one last."""
        self._timer: asyncio.TimerHandle | None = None

    def close(self) -> None:
        """Close all connections. Requests in flight fail."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for connection in list(self._connections):
            connection.transport.abort()

    async def request(self, method: str, target: str, headers: Fields, body: bytes, *, reuse: bool) -> Reply:
        """Send a request, and return once the response's headers have arrived. Raises OSError.

        - `headers`: must include Host, but neither Content-Length nor Transfer-Encoding.
        - `reuse`: whether the request may use an idle keep-alive connection instead of a new one. If that connection
          closes, the request fails without a retry, because it may already have reached a node."""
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
    """An HTTP client for thousands of streams whose readers may stall. Each gets its own connection, with a small
    buffer."""

    _OWN_HEADERS = ()

    def _new_connection(self) -> _Connection:
        return _StreamConnection(self)

    def _release(self, connection: _Connection) -> None:
        connection.transport.close()


def _is_refused_by_old_worker(reply: Reply) -> bool:
    """Whether this is the empty 503 with which an old HAProxy worker refuses a kept-alive connection after a reload.
    The worker has neither counted nor forwarded the request, so a retry is safe."""
    return (
        reply.status == HTTPStatus.SERVICE_UNAVAILABLE
        and reply.headers.get("connection", "").lower() == "close"
        and reply.headers.get("content-length") == "0"
        and not reply.headers.get(SOURCE)
    )


class _Connection(asyncio.BaseProtocol):
    """A connection to HAProxy that carries one request at a time. The `on_` methods are the HTTP parser's callbacks."""

    transport: asyncio.Transport

    def __init__(self, client: Client) -> None:
        self.was_used = False
        """Whether the connection has completed a request since the last check for idle connections."""
        self._client = client
        self._loop = asyncio.get_running_loop()
        self._parser: httptools.HttpResponseParser | None = httptools.HttpResponseParser(self)
        self._expects_body = True
        self._received = b""
        """The bytes of the response so far, kept until its headers are complete."""
        self._waiter: asyncio.Future[Reply | None] | None = None
        """The future that receives the response when its headers arrive; None while no request waits for headers."""
        self._reply: Reply | None = None
        """The response whose body is still arriving, if any."""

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
            # When a request is cancelled, its connection is closed, which makes HAProxy cancel the request to the node.
            # But if the whole response has already arrived, the connection stays open: it is back in the connection
            # pool, and another request may be using it.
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
            # HAProxy may refuse a request and close the connection before it has read the body. The write then fails,
            # but the refusal can still be read from the socket.
            with suppress(OSError, ValueError):
                self.data_received(os.read(self.transport.get_extra_info("socket").fileno(), MAX_HEAD_BYTES))
        # Dropping the parser breaks its reference cycle with this connection.
        self._parser = None
        if self._waiter is not None and not self._waiter.done():
            # The waiting request learns of the lost connection from the result None. An exception in the future would
            # create a reference cycle that keeps the request in memory.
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
        # An informational (1xx) response is skipped, because the final one follows.
        if status < HTTPStatus.OK:
            self._received = self._received.partition(b"\r\n\r\n")[2]
            return
        reply = Reply(self.transport, status, parse_headers(self._received))
        self._received = b""
        # If the request was cancelled, this call raises, and the resulting parser error closes the connection.
        self._waiter.set_result(reply)
        self._reply = reply
        self._waiter = None
        # A response to HEAD has no body, but the parser would wait for one, so the connection cannot be reused.
        if not self._expects_body:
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
    """A connection that reads in small pieces, through a fixed buffer. It must not derive from `asyncio.Protocol`, or
    uvloop would ignore the buffer."""

    _BUFFER = memoryview(bytearray(STREAM_READ_BYTES))
    """The read buffer. All streaming connections can share it, because each read is copied out at once."""

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._BUFFER

    def buffer_updated(self, nbytes: int) -> None:
        self.data_received(bytes(self._BUFFER[:nbytes]))
