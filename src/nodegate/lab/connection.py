"""HTTP/1.1 client connections of a lab node, and its listening socket."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NoReturn
from urllib.parse import urlsplit

from nodegate.errors import Malformed, Unavailable
from nodegate.lab import http1
from nodegate.lab.evm.websocket import serve_websocket
from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Forwarded, Streamed
from nodegate.lab.server import BaseConnection, NodeServer

_COPY_CHUNK_BYTES: Final = 65_536
_EVENT_POLL_SECONDS: Final = 0.02
_EVENT_STREAM_HEAD: Final = (
    b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
)
_BACKLOG: Final = 1024
# The event loop iterations that asyncio needs to finish setting up a connection that it has accepted.
_ACCEPT_ITERATIONS: Final = 4


class Connection(BaseConnection):
    """One HTTP/1.1 connection; requests are handled sequentially."""

    def __init__(self, node: NodeServer) -> None:
        super().__init__(node)
        self._received = asyncio.StreamReader(http1.MAX_HEAD_BYTES)
        self._writable = asyncio.Event()
        self._writable.set()
        self._task: asyncio.Task[None] | None = None
        self._cancellable = False
        """True while a client disconnect cancels the current request."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._received.set_transport(transport)
        self._task = asyncio.get_running_loop().create_task(self._serve(self._node))
        self._node.tasks.add(self._task)
        self._task.add_done_callback(self._node.tasks.discard)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._received.feed_eof()
        self._writable.set()
        if self._task is not None and self._cancellable:
            self._task.cancel()

    def eof_received(self) -> bool:
        self._received.feed_eof()
        # Returning True keeps the socket open. A request that the node has begun to process thus holds its socket until
        # it is done, even if the client disconnects.
        return not self._cancellable

    def data_received(self, data: bytes) -> None:
        self._received.feed_data(data)

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    async def _serve(self, node: NodeServer) -> None:
        while True:
            try:
                request = await http1.read_request(self._received, lambda: self.send(http1.CONTINUE))
            except Malformed:
                # Like Undertow, respond to malformed HTTP with an empty 400 and close.
                self.send(http1.head(400, {}, 0, keep_alive=False), last=True)
                return
            except asyncio.IncompleteReadError:
                self.send(b"", last=True)
                return
            await self._writable.wait()
            response = await self._respond(node, request)
            last = not request.keep_alive or node.closes
            if response is not None:
                self.send(response, last=last)
            if response is None or last:
                return

    async def _respond(self, node: NodeServer, request: Request) -> bytes | None:
        """The response, or None if the connection was handed over."""
        self._cancellable = True
        try:
            outcome = await node.handle(request, self._commit)
            if isinstance(outcome, Forwarded):
                return await self._forward(request, outcome.url)
            if isinstance(outcome, Streamed):
                await self._stream(node, outcome)
        except Exception:  # a bug in the lab must not look like a hanging node
            self.reset()
            raise
        finally:
            self._cancellable = False
        if isinstance(outcome, bytes):
            return outcome
        if self._transport is not None:
            serve_websocket(node, self._transport, request, self.connection_lost)
        return None

    def _commit(self) -> None:
        self._cancellable = False

    async def _stream(self, node: NodeServer, events: Streamed) -> NoReturn:
        """Send events until the client disconnects, which cancels the task."""
        await node.fault_delay()
        self.send(_EVENT_STREAM_HEAD)
        while True:
            await asyncio.sleep(_EVENT_POLL_SECONDS)
            await node.fault_delay()
            await self._writable.wait()
            if data := events.poll(node.now()):
                self.send(b"%x\r\n%b\r\n" % (len(data), data))

    async def _forward(self, request: Request, url: str) -> bytes | None:
        """Tunnel this request, and the remainder of the connection, to the plug-in at `url`."""
        parts = urlsplit(url)
        try:
            plugin_reader, plugin = await asyncio.open_connection(parts.hostname, parts.port or 80)
        except OSError:
            return http1.head(502, {}, 0, keep_alive=request.keep_alive)
        plugin.write(http1.format_request(request))
        upload = asyncio.create_task(_copy(self._received, plugin.write))
        try:
            with suppress(OSError):
                await _copy(plugin_reader, self.send)
        finally:
            upload.cancel()
            plugin.close()
            self.send(b"", last=True)
        return None


async def _copy(source: asyncio.StreamReader, send: Callable[[bytes], None]) -> None:
    while data := await source.read(_COPY_CHUNK_BYTES):
        send(data)


class Listener:
    """A listening socket that can pause and resume on the same port. `accept` is the protocol factory."""

    def __init__(self, accept: Callable[[], BaseConnection], *, host: str) -> None:
        self._accept = accept
        self._host = host
        self._server: asyncio.Server | None = None
        self._reserved: socket.socket | None = None
        self.port = 0

    async def start(self, port: int) -> None:
        """Listen on `port` (0: any free port). Raises Unavailable if it is in use."""
        self._reserved = _bind(self._host, port)
        self.port = self._reserved.getsockname()[1]
        await self.resume()

    async def resume(self) -> None:
        if self._reserved is None:
            return
        sock = self._reserved
        self._reserved = None
        self._server = await asyncio.get_running_loop().create_server(
            self._accept, sock=sock, backlog=_BACKLOG
        )

    async def pause(self) -> None:
        """Refuse connections but keep the port reserved."""
        if self._server is None:
            return
        await self._stop_accepting()
        # A bound socket that does not listen makes the system refuse connections.
        self._reserved = await _rebind(self._host, self.port)

    async def close(self) -> None:
        """Stop listening and release the port. On return, every accepted connection is registered with its node."""
        await self._stop_accepting()
        if self._reserved is not None:
            self._reserved.close()
        self._reserved = None

    async def _stop_accepting(self) -> None:
        server = self._server
        self._server = None
        if server is None:
            return
        # Stop accepting, and let just-accepted connections finish their setup before the server is closed. Closing at
        # once would drop them, and their clients would hang.
        for sock in server.sockets:
            asyncio.get_running_loop().remove_reader(sock.fileno())
        for _ in range(_ACCEPT_ITERATIONS):
            await asyncio.sleep(0)
        server.close()


def _bind(host: str, port: int) -> socket.socket:
    try:
        sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    except OSError as error:  # out of file descriptors: each node needs one
        raise Unavailable(
            f"cannot listen on {host}: {error.strerror}; raise the limit (ulimit -n)"
        ) from error
    sock.setblocking(False)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        sock.bind((host, port))
    except OSError as error:
        sock.close()
        raise Unavailable(
            f"cannot listen on {host}:{port}: {error.strerror}; choose another --base-port"
        ) from error
    return sock


async def _rebind(host: str, port: int) -> socket.socket:
    """Rebind the port of a listener that just closed; the event loop may not have released it yet."""
    for _ in range(100):
        try:
            return _bind(host, port)
        except Unavailable:
            await asyncio.sleep(0.01)
    return _bind(host, port)
