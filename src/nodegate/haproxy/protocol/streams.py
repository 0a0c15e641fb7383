"""HAProxy's streams (requests in flight and long-lived connections): listing them, ending them, and making them fail
over to another node. No I/O."""

from __future__ import annotations

import re
from collections.abc import Container
from dataclasses import dataclass
from typing import NamedTuple

from nodegate.errors import Malformed
from nodegate.haproxy.config.relay import events, grpc
from nodegate.haproxy.config.relay.handover import CALLS
from nodegate.haproxy.config.relay.subscriptions import FRONTEND
from nodegate.haproxy.contract.headers import STREAM
from nodegate.haproxy.protocol.wire import check_reply
from nodegate.model.lanes import EVENTS_LANE, MAIN_LANE, pool_and_lane

SHOW_STREAMS = "show sess all"

LIST_STREAMS = "show sess"
"""The command that lists HAProxy's streams, one per line. Its reply is a tenth of the size of the detailed listing."""

_RUNTIME_FRONTEND = "GLOBAL"
_PATH = re.compile(r" fe=(\S+) be=(\S+) srv=(\S+)")
_START = re.compile(r"^(?=0x[0-9a-f]+: )", re.MULTILINE)
_ROUTE = re.compile(
    r"^  frontend=(?P<frontend>\S+)(?:.* listener=(?P<listener>\S+))?.*\n  backend=(?P<backend>\S+) .*\n  server=(?P<server>\S+) ",
    re.MULTILINE,
)
_TRIES = re.compile(r" conn_retries=(?P<tries>\d+),")
_PROGRESS = re.compile(
    r"^  txn=0x[0-9a-f]+ flags=0x(?P<flags>[0-9a-f]+) .* rsp\.st=(?P<response>\w+)", re.MULTILINE
)
_CONNECTED = re.compile(r"^  scb=.* state=EST ", re.MULTILINE)
_LOCAL_PORT = re.compile(r"^  backend=.* addr=(?:unix|\S+:(?P<port>\d+))$", re.MULTILINE)
_DESCRIPTOR = re.compile(r"^ +co1=\S+ .* mux=H1 .*\n +flags=\S+ fd=(?P<descriptor>\d+) ", re.MULTILINE)
_HEADING = r"^(?P<stream>0x[0-9a-f]+): \[[^]]*\] id=(?P<number>\d+) "
_DETAILS = re.compile(
    _HEADING.encode()
    + rb"|^  backend=(?P<backend>\S+)"
    + rb"|^  txn=.* req\.st=(?P<request>\w+) rsp\.st=(?P<response>\w+)"
    + rb"|^ +co0=\S+ .* mux=(?P<mux>\w+) "
    + rb"|^ +flags=\S+ fd=(?P<descriptor>\d+) ",
    re.MULTILINE,
)
_TX_L7_RETRY = 0x80000
"""HAProxy's TX_L7_RETRY: the request may be retried, and is still fully buffered."""
_TX_D_L7_RETRY = 0x100000
"""HAProxy's transaction flag TX_D_L7_RETRY: a rule has forbidden retries, because the request is not idempotent."""


class StreamPath(NamedTuple):
    frontend: str
    backend: str
    server: str


def parse_paths(reply: str) -> list[StreamPath]:
    """Return each stream's frontend, backend and server from the reply to `show sess`. Raises Malformed if no stream is
    listed, because a valid reply has at least the command's own."""
    if not reply.startswith("0x"):
        raise Malformed(f"HAProxy's list of streams cannot be understood: {reply[:200]!r}")
    return [StreamPath(*each) for each in _PATH.findall(reply)]


def has_requests(reply: str) -> bool:
    """Whether a worker's reply to `show sess` lists work that is worth waiting for before the worker is stopped: an
    ordinary request, or the transfer of stick tables to a new worker. WebSockets and event streams do not count,
    because they may never end."""
    for line in reply.splitlines():
        match = _PATH.search(line)
        if match is None:
            continue
        path = StreamPath(*match.groups())
        # In a tunnel, such as a WebSocket, HAProxy has no analysers (`an=00h`) in either direction.
        is_tunnel = path.server != "<none>" and line.count(",an=00h") == 2
        is_event_stream = (
            path.backend.startswith(events.BACKEND) or pool_and_lane(path.backend)[1] == EVENTS_LANE
        )
        if not (is_tunnel or is_event_stream or path.frontend == _RUNTIME_FRONTEND):
            return True
    return False


class Connection(NamedTuple):
    """HAProxy's end of a connection to a node or a client."""

    descriptor: int
    local_port: int
    """The TCP port on HAProxy's side; 0 for a Unix socket."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stream:
    """A request in flight or a long-lived connection, on one of HAProxy's servers."""

    id: str
    """The stream's memory address, by which runtime commands name it. HAProxy reuses it for later streams."""
    label: str
    """A string that identifies the stream and, unlike its memory address, is never reused."""
    backend: str
    server: str
    """The server's name in HAProxy, which may differ from the node's id."""
    long_lived: bool
    """Whether this is a WebSocket, a gRPC stream or an event stream."""
    internal: bool
    """Whether the stream belongs to the relay's own subscriptions, not to a client."""
    movable: bool
    """Whether the request can be moved to another node by cutting its connection: it still awaits its response, and
    HAProxy or the relay would retry it.

    This is False while HAProxy is still connecting to the node, because ending the request then would leave the client
    without a response. HAProxy retries that request by itself after the connect timeout."""
    retries: int
    connection: Connection | None
    """The stream's connection to its node. None unless it uses HTTP/1, because HTTP/2 streams share their
    connections."""


def parse_streams(reply: str, at: Container[tuple[str, str]]) -> tuple[Stream, ...]:
    """Parse the reply to `show sess all`. Streams that cannot be parsed are omitted, and so are never closed.

    - `at`: the servers whose streams are wanted, as pairs of backend and server name."""
    found = []
    for text in _START.split(check_reply(reply)):
        route = _ROUTE.search(text)
        if route is None or (route["backend"], route["server"]) not in at:
            continue
        tries = _TRIES.search(text)
        progress = _PROGRESS.search(text)
        if tries is None or progress is None:
            continue
        flags = int(progress["flags"], 16)
        has_executor = route["frontend"] == CALLS and not flags & _TX_D_L7_RETRY
        is_waiting = progress["response"] == "MSG_RPBEFORE" and _CONNECTED.search(text) is not None
        found.append(
            Stream(
                id=text.partition(":")[0],
                label=text.partition(" proto=")[0],
                backend=route["backend"],
                server=route["server"],
                internal=route["frontend"] == FRONTEND,
                long_lived=progress["response"] == "MSG_TUNNEL"
                or pool_and_lane(route["backend"])[1] == EVENTS_LANE
                or (route["frontend"], route["listener"]) == (grpc.FRONTEND, STREAM),
                movable=is_waiting and (has_executor or bool(flags & _TX_L7_RETRY)),
                retries=int(tries["tries"]),
                connection=_connection_of(text),
            )
        )
    return tuple(found)


def _connection_of(text: str) -> Connection | None:
    descriptor = _DESCRIPTOR.search(text)
    address = _LOCAL_PORT.search(text)
    if descriptor is None or address is None:
        return None
    return Connection(int(descriptor["descriptor"]), int(address["port"] or 0))


def names_of(reply: str, numbers: Container[str]) -> list[str]:
    """Return the names that runtime commands need for the streams with these request `numbers`, from the reply to `show
    sess all`."""
    return [name for name, number in re.findall(_HEADING, reply, re.MULTILINE) if number in numbers]


class UnfinishedStreams:
    """Reads HAProxy's detailed listing of streams in pieces, and finds those that still await their request's body.

    - `wanted`: the numbers of the requests that are of interest.
    """

    def __init__(self, wanted: Container[int]) -> None:
        self._wanted = wanted
        self._stream = ""
        self._number = -1
        self._has_backend = False
        self.found: dict[int, str] = {}
        """The names of the unfinished streams, as runtime commands need them, by request number."""
        self.descriptors: dict[int, int] = {}
        """The file descriptors of the clients' HTTP/1 connections, by request number."""
        self._is_http1_client = False

    def read(self, lines: bytes) -> None:
        for match in _DETAILS.finditer(lines):
            if match["stream"]:
                self._stream = match["stream"].decode()
                self._number = int(match["number"])
            elif match["backend"]:
                self._has_backend = match["backend"] != b"<NONE>"
            elif match["mux"]:
                self._is_http1_client = match["mux"] == b"H1"
            elif match["descriptor"]:
                if self._is_http1_client and self._number in self.found:
                    self.descriptors[self._number] = int(match["descriptor"])
                self._is_http1_client = False
            elif self._number in self._wanted and match["response"] == b"MSG_RPBEFORE":
                # A body that exceeds HAProxy's buffer may still be arriving while HAProxy forwards it to the relay or a
                # node.
                is_forwarding = match["request"] == b"MSG_DATA"
                if is_forwarding or not self._has_backend:
                    self.found[self._number] = self._stream


def show_stream(name: str) -> str:
    return f"show sess {name}"


def shut_down(name: str) -> str:
    return f"shutdown session {name}"


def disconnect(connection: Connection) -> str:
    """The guard's command that cuts one of HAProxy's connections."""
    return f"nodegate disconnect {connection.descriptor} {connection.local_port}"


def end_stream(stream: Stream) -> str:
    return shut_down(stream.id)


def move_request(stream: Stream, version: str) -> str | None:
    """Return the command that makes a waiting request fail over to another server. Return None if this HAProxy version
    has no command for that, or if HAProxy moves the request itself (`config.retries.hedging`)."""
    is_main_lane = pool_and_lane(stream.backend)[1] == MAIN_LANE
    # In the pool's default lane, HAProxy itself retries slow requests on another node. A request there that has already
    # been retried is left alone, so that it is not moved a second time.
    if is_main_lane and stream.retries:
        return None
    # The guard's `disconnect` command cuts the connection to the node, which makes HAProxy retry. The guard is sure to
    # be loaded, because only pools with a policy have lanes besides the default one.
    if not is_main_lane and stream.connection:
        return disconnect(stream.connection)
    # HAProxy 2 retries a request whose stream is shut down. From 3.0 on, the client would lose its connection instead.
    return end_stream(stream) if version.startswith("2.") else None
