"""The server: runs a handler for each request, which writes its response through the `Request`."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from http import HTTPStatus
from typing import cast
from urllib.parse import unquote

import httptools
from multidict import CIMultiDict

from nodegate.relay.http.messages import (
    MAX_HEAD_BYTES,
    Content,
    decode,
    encode_head,
    parse_headers,
    write_message,
)
from nodegate.relay.jsonrpc import Buffer
from nodegate.relay.tasks import cancel_all

log = logging.getLogger("nodegate.relay")

MAX_REQUESTS_PER_CONNECTION = 200
"""The number of requests after which the relay closes a connection. HAProxy has to reconnect, which gives a new worker
process of the relay its share of the load."""

LINGER_TIMEOUT = 10.0
"""Seconds for which the relay discards the rest of a request after responding early. Closing at once could keep HAProxy
from reading the response."""

_ORIGIN = re.compile(r"\A[a-z][a-z0-9+.-]*://[^/?#]*/?", re.IGNORECASE)

_STATUS_LINES = {status.value: f"HTTP/1.1 {status.value} {status.phrase}" for status in HTTPStatus}

_BODILESS_STATUSES = frozenset({HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED})


class Request:
    """An incoming HTTP request, with the methods that send its response.

    Call `respond` for a whole response, or `start`, `write` and `end` to stream one. They set the framing headers, and
    raise ConnectionError if the client has left. The coroutines return once the kernel has the data."""

    __slots__ = (
        "_connection",
        "_is_chunked",
        "before_write",
        "content",
        "has_ended",
        "has_started",
        "headers",
        "method",
        "raw_path",
    )

    def __init__(
        self, connection: _Connection, method: str, raw_path: str, headers: CIMultiDict[str], content: Content
    ) -> None:
        self.method = method
        self.raw_path = raw_path
        """The request's path and query string, as received."""
        self.headers = headers
        self.content = content
        self.has_started = False
        self.has_ended = False
        self.before_write: Callable[[], None] | None = None
        """A hook that runs before each write to the client, unless the client has disconnected."""
        self._connection = connection
        self._is_chunked = False

    @property
    def path(self) -> str:
        """The request's percent-decoded path, without the query string."""
        return unquote(self.raw_path.partition("?")[0])

    @property
    def content_length(self) -> int | None:
        length = self.headers.get("content-length")
        return None if length is None else int(length)

    @property
    def content_type(self) -> str:
        """The request's media type, in lower case and without parameters."""
        return self.headers.get("content-type", "application/octet-stream").partition(";")[0].strip().lower()

    async def respond(self, status: int, headers: Mapping[str, str], *parts: Buffer) -> None:
        """Send a whole response, whose body consists of `parts`."""
        length = sum(map(len, parts))
        head = self._head(status, headers, length)
        write_message(self._transport(), head, () if self.method == "HEAD" else parts, length)
        await self.end()

    def start(self, status: int, headers: Mapping[str, str], length: int | None = None) -> None:
        """Send the head of a response whose body will have `length` bytes, if that is known."""
        self._transport().write(self._head(status, headers, length))

    async def write(self, data: Buffer) -> None:
        if not data or self.method == "HEAD":
            return
        if self._is_chunked:
            write_message(self._transport(), b"%x\r\n" % len(data), (data, b"\r\n"), len(data))
        else:
            self._transport().write(data)
        await self._connection.drain()

    async def end(self, trailers: Mapping[str, str] | None = None) -> None:
        """Complete the response. If a handler returns without completing it, the server aborts the connection."""
        if self._is_chunked:
            self._transport().write(encode_head("0", (trailers or {}).items()))
        self.has_ended = True
        self._connection.end_response(self)
        await self._connection.drain()

    def _transport(self) -> asyncio.Transport:
        if self._connection.transport.is_closing():
            raise ConnectionResetError("the client has left")
        if self.before_write is not None:
            self.before_write()
        return self._connection.transport

    def _head(self, status: int, headers: Mapping[str, str], length: int | None) -> bytes:
        if self.has_started:
            raise ConnectionAbortedError("another response has already begun")
        self.has_started = True
        connection = self._connection
        fields = list(headers.items())
        if status in _BODILESS_STATUSES:
            pass
        elif length is not None:
            fields.append(("content-length", str(length)))
        elif connection.supports_chunks and self.method != "HEAD":
            self._is_chunked = True
            fields.append(("transfer-encoding", "chunked"))
        else:
            connection.keep_alive = False
        if not self.content.is_eof():
            connection.keep_alive = False
        if not connection.keep_alive:
            fields.append(("connection", "close"))
        return encode_head(_STATUS_LINES.get(status) or f"HTTP/1.1 {status} ", fields)


Handler = Callable[[Request], Awaitable[None]]

Takeover = Callable[[Request], asyncio.Protocol | None]
"""A hook that may hand a connection to another protocol, such as a WebSocket server, starting with the given request.
It returns that protocol, or None to let this server handle the request."""


class HttpServer:
    """A protocol factory for `loop.create_unix_server`. The `handler` is cancelled if its client leaves early."""

    def __init__(self, handler: Handler, takeover: Takeover = lambda _: None) -> None:
        self.handler = handler
        self.takeover = takeover
        self.is_draining = False
        self.connections: set[_Connection] = set()
        self.tasks: set[asyncio.Task[None]] = set()

    def __call__(self) -> asyncio.Protocol:
        return _Connection(self)

    async def shutdown(self, within: float) -> None:
        """Close idle connections, give the requests in flight `within` seconds, and cancel the rest."""
        self.is_draining = True
        for connection in list(self.connections):
            connection.close_when_idle()
        with suppress(TimeoutError):
            async with asyncio.timeout(within):
                while self.connections or self.tasks:  # noqa: ASYNC110 -- any of them may be the last
                    await asyncio.sleep(0.01)
        for connection in list(self.connections):
            connection.transport.abort()
        await cancel_all(self.tasks)


class _Connection(asyncio.Protocol):
    """An incoming connection, which serves one request at a time because HAProxy does not pipeline. The `on_` methods
    are the HTTP parser's callbacks."""

    transport: asyncio.Transport

    def __init__(self, server: HttpServer) -> None:
        self.keep_alive = True
        self.supports_chunks = True
        self._server = server
        self._loop = asyncio.get_running_loop()
        self._parser: httptools.HttpRequestParser | None = httptools.HttpRequestParser(self)
        self._served = 0
        self._received = b""
        """The raw bytes of the current request, kept until its handler starts or another protocol takes over."""
        self._target = b""
        self._request: Request | None = None
        """The request that is being served; None once its response has ended."""
        self._task: asyncio.Task[None] | None = None
        self._successor: asyncio.Protocol | None = None
        self._drained: asyncio.Future[None] | None = None
        self._lingering: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        # With a limit of 0, each write waits until the transport's buffer is empty. Data must not pile up in that
        # buffer, because the relay's memory budget does not count it.
        self.transport.set_write_buffer_limits(0)
        self._server.connections.add(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._server.connections.discard(self)
        # Dropping the parser breaks its reference cycle with this connection.
        self._parser = None
        if self._request is not None and self._task is not None:
            self._task.cancel()
        # A cancelled task's frames refer back to this connection. Breaking that cycle frees their buffers without
        # waiting for the garbage collector.
        self._task = None
        self._request = None
        self.resume_writing()
        if self._lingering is not None:
            self._lingering.cancel()

    def data_received(self, data: bytes) -> None:
        if self._parser is None:
            return
        if self._request is None:
            self._received += data
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            self.keep_alive = False
            self._parser = None
        except httptools.HttpParserError:
            self.transport.abort()
            return
        if self._successor is not None:
            self._hand_over(self._successor)
        elif len(self._received) > MAX_HEAD_BYTES:
            self.transport.abort()

    def pause_writing(self) -> None:
        self._drained = self._loop.create_future()

    def resume_writing(self) -> None:
        if self._drained is not None:
            self._drained.set_result(None)
            self._drained = None

    async def drain(self) -> None:
        if self._drained is not None:
            await asyncio.shield(self._drained)

    def end_response(self, request: Request) -> None:
        self._request = None
        self._served += 1
        if self.transport.is_closing():
            return
        if not request.content.is_eof():
            self._parser = None
            self.transport.resume_reading()
            self._lingering = self._loop.call_later(LINGER_TIMEOUT, self.transport.abort)
        elif not self.keep_alive:
            self.transport.close()

    def close_when_idle(self) -> None:
        """Close the connection now if it is idle, and otherwise after its response.

        A new connection is not idle: its first request is on the way, and HAProxy might not retry it."""
        self.keep_alive = False
        if self._served and self._request is None and not self._received:
            self.transport.close()

    def on_message_begin(self) -> None:
        if self._request is not None:
            raise ValueError("pipelined request")

    def on_url(self, part: bytes) -> None:
        self._target += part

    def on_headers_complete(self) -> None:
        parser = self._parser
        assert parser is not None
        target = decode(self._target)
        if not target.startswith("/"):
            target = _ORIGIN.sub("/", target)
        # Trailers are never read as headers, because a client could use them to forge HAProxy's headers.
        headers = parse_headers(self._received)
        request = Request(self, parser.get_method().decode(), target, headers, Content(self.transport))
        self._request = request
        self._target = b""
        self._successor = self._server.takeover(request)
        if self._successor is not None:
            return
        self._received = b""
        self.supports_chunks = parser.get_http_version() == "1.1"
        is_last = self._server.is_draining or self._served + 1 >= MAX_REQUESTS_PER_CONNECTION
        self.keep_alive = self.supports_chunks and parser.should_keep_alive() and not is_last
        self._task = self._loop.create_task(self._handle(request))
        self._server.tasks.add(self._task)
        self._task.add_done_callback(self._server.tasks.discard)

    def on_body(self, chunk: bytes) -> None:
        if self._request is not None and self._successor is None:
            self._request.content.feed(chunk)

    def on_message_complete(self) -> None:
        if self._request is not None:
            self._request.content.finish()

    async def _handle(self, request: Request) -> None:
        try:
            await self._server.handler(request)
        except ConnectionError:
            # The client has left, or a node has failed in mid-response. Neither is an error of the relay.
            pass
        except Exception:
            log.exception("failed to handle a relayed request")
        finally:
            # Aborting keeps a partial response from looking complete. If nothing was sent yet, HAProxy responds with an
            # error in the client's protocol.
            if not request.has_ended:
                self.transport.abort()

    def _hand_over(self, successor: asyncio.Protocol) -> None:
        self._server.connections.discard(self)
        self._parser = None
        self._request = None
        self.transport.set_write_buffer_limits()
        self.transport.set_protocol(successor)
        successor.connection_made(self.transport)
        successor.data_received(self._received)
