"""The pool of keep-alive connections to nodes.

A TLS handshake costs several times the bytes and round trips of a call. aiohttp's own pool limits neither the number
nor the age of idle connections, and cannot be forced to open a new one. So each connection has its own session.
"""

from __future__ import annotations

import asyncio
import fcntl
import resource
import termios
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, Any, NamedTuple

import aiohttp

from nodegate import __version__
from nodegate.nodes.probe.round_trip import MeasuredResponse, round_trip_of

if TYPE_CHECKING:
    from h2.connection import H2Connection

MAX_AGE = 60.0
"""Seconds after which one of a node's connections is replaced, to verify that the node still accepts new ones and has a
valid certificate."""

IDLE_TIMEOUT = 45.0
"""Seconds for which an unused connection is kept. This is longer than the pause between two comparisons of the nodes in
a pool without traffic, so that those can reuse connections."""

MAX_IDLE = 2048
"""The most idle connections in a connection pool; this bounds the memory for TLS. With more nodes than this, each is
probed so rarely that a new handshake per probe costs it little."""

MAX_IDLE_PER_NODE = 8

FILE_SHARE = 1 / 8
"""The share of the process's limit of open files that the idle connections of one connection pool may use."""

ACKNOWLEDGEMENT_DELAY = 0.25
"""Seconds to wait for the TCP acknowledgement of a request, on top of one round trip, before a reused connection counts
as dead. The host's kernel acknowledges within this time however busy the node is."""


def raise_file_limit() -> None:
    """Raise this process's soft limit of open files to what a full connection pool needs, up to the hard limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = min(hard, int(MAX_IDLE / FILE_SHARE))
    if soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def new_session(
    connector: aiohttp.BaseConnector, traces: Sequence[aiohttp.TraceConfig] = ()
) -> aiohttp.ClientSession:
    """A session without cookies, proxies or timeouts. It leaves decompression to its caller, who can bound the size."""
    return aiohttp.ClientSession(
        connector=connector,
        cookie_jar=aiohttp.DummyCookieJar(),
        timeout=aiohttp.ClientTimeout(total=None, connect=None, sock_connect=None, sock_read=None),
        auto_decompress=False,
        trust_env=False,
        response_class=MeasuredResponse,
        headers={"User-Agent": f"nodegate/{__version__}", "Accept-Encoding": "gzip"},
        trace_configs=list(traces),
    )


class Http2Client(NamedTuple):
    """The streams and the protocol state of an HTTP/2 connection."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    state: H2Connection


class Connection(aiohttp.TCPConnector):
    """A connector with at most one socket, which its `session` opens on demand. For HTTP/2, `http2` is used instead of
    the session.

    `is_reused` is True if the socket is from an earlier exchange. `on_ready` is called just before a request is sent.
    """

    def __init__(self, source: tuple[str, int] | None = None) -> None:
        super().__init__(
            limit=0,
            local_addr=source,
            keepalive_timeout=IDLE_TIMEOUT,
            happy_eyeballs_delay=None,
            # The cheapest resolver suffices: URLs have only IP addresses.
            resolver=aiohttp.ThreadedResolver(),
        )
        self.source = source
        self.session = new_session(self)
        self.http2: Http2Client | None = None
        self.transport: asyncio.WriteTransport | None = None
        # The time from which this connection's age is counted. It is also reset when another connection to the same
        # endpoint is replaced for its age, so that only one is replaced at a time.
        self.renewed_at = 0.0
        self.is_reused = False
        self.on_ready: Callable[[], None] = lambda: None

    async def connect(self, *args: Any, **kwargs: Any) -> aiohttp.connector.Connection:
        connected = await super().connect(*args, **kwargs)
        if connected.transport is not self.transport:
            self.adopt(connected.transport)
        self.on_ready()
        return connected

    def adopt(self, transport: asyncio.WriteTransport | None) -> None:
        """Make the newly opened `transport` this connection's socket, and reset the connection's age."""
        self.transport = transport
        self.renewed_at = perf_counter()
        self.is_reused = False

    @property
    def open_transport(self) -> asyncio.WriteTransport | None:
        return None if self.transport is None or self.transport.is_closing() else self.transport

    def abort(self) -> None:
        if (transport := self.open_transport) is not None:
            transport.abort()
        self.transport = None
        self.http2 = None

    def abort_if_unacknowledged(self) -> None:
        """Abort a reused connection whose request has no TCP acknowledgement, as when a router has dropped its state.
        The host of a slow or hung node still acknowledges requests."""
        if self.is_reused and (transport := self.open_transport) is not None:
            with suppress(OSError):
                socket = transport.get_extra_info("socket")
                if socket is not None and any(fcntl.ioctl(socket.fileno(), termios.TIOCOUTQ, bytes(4))):
                    self.abort()


class _Idle(asyncio.Protocol):
    """The protocol of an idle connection, which discards the connection if data arrives. aiohttp's protocol would
    buffer that data, and treat it as the next response."""

    def __init__(self, transport: asyncio.WriteTransport, discard: Callable[[], None]) -> None:
        self._transport = transport
        self._http = transport.get_protocol()
        self._discard = discard
        self._expiry = asyncio.get_running_loop().call_later(IDLE_TIMEOUT, discard)
        transport.set_protocol(self)

    def end(self) -> None:
        self._expiry.cancel()
        self._discard = lambda: None
        if not self._transport.is_closing():
            self._transport.set_protocol(self._http)

    def data_received(self, data: bytes) -> None:
        self._discard()

    def connection_lost(self, exc: Exception | None) -> None:
        self._discard()
        self._http.connection_lost(exc)


class Connections:
    """A pool of keep-alive connections, grouped by endpoint, for one event loop. It limits only idle connections;
    callers must limit how many they use at once."""

    def __init__(self, max_age: float, source: tuple[str, int] | None = None) -> None:
        self._max_age = max_age
        self._source = source
        self._all: list[Connection] = []
        self._unconnected: list[Connection] = []
        self._idle: dict[Hashable, dict[Connection, _Idle]] = {}
        self._idle_count = 0

    @contextmanager
    def use(self, endpoint: Hashable) -> Iterator[Connection]:
        """Lend a connection to `endpoint` for one request. On an error, the endpoint's idle connections are closed too:
        they may be dead as well, and working ones would hide that the node accepts no new connections."""
        connection = self._take(endpoint)
        check = None
        if connection.is_reused and (round_trip := round_trip_of(connection.transport)) is not None:
            delay = round_trip + ACKNOWLEDGEMENT_DELAY
            check = asyncio.get_running_loop().call_later(delay, connection.abort_if_unacknowledged)
        try:
            yield connection
        except BaseException:
            self._disconnect(connection)
            for other in list(self._idle.get(endpoint, ())):
                self._discard(endpoint, other)
            raise
        else:
            self._keep(endpoint, connection)
        finally:
            if check is not None:
                check.cancel()

    async def close(self) -> None:
        for connection in self._all:
            connection.abort()  # a graceful TLS shutdown would wait for the node
        await asyncio.gather(*(connection.session.close() for connection in self._all))

    def _take(self, endpoint: Hashable) -> Connection:
        if idle := self._idle.get(endpoint):
            # Take the most recently used connection, so that surplus ones stay idle and expire.
            connection = next(reversed(idle))
            self._wake(endpoint, connection)
            now = perf_counter()
            if now - connection.renewed_at > self._max_age:
                connection.abort()
                for other in idle:
                    other.renewed_at = now
        elif self._unconnected:
            connection = self._unconnected.pop()
        else:
            connection = Connection(self._source)
            self._all.append(connection)
        connection.is_reused = connection.open_transport is not None
        return connection

    def _keep(self, endpoint: Hashable, connection: Connection) -> None:
        """Keep a connection for reuse, or close it if the connection pool is full. Evicting the oldest connection
        instead would defeat reuse: nodes are probed in turn, so each connection would be evicted before its next
        use."""
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        is_full = self._idle_count >= min(MAX_IDLE, files * FILE_SHARE)
        transport = connection.open_transport
        if transport is None or is_full or len(self._idle.get(endpoint, ())) >= MAX_IDLE_PER_NODE:
            self._disconnect(connection)
            return
        idle = _Idle(transport, partial(self._discard, endpoint, connection))
        self._idle.setdefault(endpoint, {})[connection] = idle
        self._idle_count += 1

    def _wake(self, endpoint: Hashable, connection: Connection) -> None:
        self._idle[endpoint].pop(connection).end()
        self._idle_count -= 1
        if not self._idle[endpoint]:
            del self._idle[endpoint]

    def _discard(self, endpoint: Hashable, connection: Connection) -> None:
        self._wake(endpoint, connection)
        self._disconnect(connection)

    def _disconnect(self, connection: Connection) -> None:
        connection.abort()
        self._unconnected.append(connection)
