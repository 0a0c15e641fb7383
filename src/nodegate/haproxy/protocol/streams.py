"""HAProxy's streams (requests in flight and long-lived connections): listing, ending and moving them. No I/O."""

from __future__ import annotations

import re
from collections.abc import Container
from dataclasses import dataclass
from typing import NamedTuple

from nodegate.common.errors import Malformed
from nodegate.common.model.lanes import EVENTS_LANE, MAIN_LANE, pool_and_lane
from nodegate.haproxy.config.relay import events, grpc
from nodegate.haproxy.config.relay.handover import CALLS
from nodegate.haproxy.config.relay.subscriptions import FRONTEND
from nodegate.haproxy.contract.headers import STREAM
from nodegate.haproxy.protocol.wire import check_reply

SHOW_STREAMS = "show sess all"

LIST_STREAMS = "show sess"
"""One line for each stream: a tenth of the size."""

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
_TX_L7_RETRY = 0x80000
"""HAProxy's TX_L7_RETRY: the request may be retried, and is still fully buffered."""
_TX_D_L7_RETRY = 0x100000
"""HAProxy's TX_D_L7_RETRY: a rule has forbidden that, because the request is not idempotent."""


class StreamPath(NamedTuple):
    frontend: str
    backend: str
    server: str


def parse_paths(reply: str) -> list[StreamPath]:
    """Parse `LIST_STREAMS`. Raises Malformed for another reply: a real one lists at least the command's own stream."""
    if not reply.startswith("0x"):
        raise Malformed(f"HAProxy's list of streams cannot be understood: {reply[:200]!r}")
    return [StreamPath(*each) for each in _PATH.findall(reply)]


def has_requests(reply: str) -> bool:
    """Whether `LIST_STREAMS` shows work that ends by itself: a request, or the transfer of stick tables to a successor."""
    for line in reply.splitlines():
        match = _PATH.search(line)
        if match is None:
            continue
        path = StreamPath(*match.groups())
        is_tunnel = path.server != "<none>" and line.count(",an=00h") == 2  # neither direction is analysed
        is_event_stream = (
            path.backend.startswith(events.BACKEND) or pool_and_lane(path.backend)[1] == EVENTS_LANE
        )
        if not (is_tunnel or is_event_stream or path.frontend == _RUNTIME_FRONTEND):
            return True
    return False


class Connection(NamedTuple):
    """HAProxy's end of a connection to a node. `local_port` is 0 for a Unix socket."""

    descriptor: int
    local_port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Stream:
    """One stream on a server; `server` is its name in HAProxy. HAProxy reuses an `id`, but not a `label`.

    A `movable` request has no response yet, and is repeated if it loses its node: by HAProxy, or by the relay's executor.
    A stream that is still connecting would end without a response; HAProxy retries it itself after the connect timeout.
    Only HTTP/1 has a `connection` of its own. `long_lived` streams are WebSockets, gRPC streams and event streams.
    `internal` ones belong to the relay's subscriptions, not to a client.
    """

    id: str
    label: str
    backend: str
    server: str
    long_lived: bool
    internal: bool
    movable: bool
    retries: int
    connection: Connection | None


def parse_streams(reply: str, at: Container[tuple[str, str]]) -> tuple[Stream, ...]:
    """Parse `SHOW_STREAMS` for the servers `at` (backend, name). Unparsable streams are omitted, so never ended."""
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


def end_stream(stream: Stream) -> str:
    return f"shutdown session {stream.id}"


def move_request(stream: Stream, version: str) -> str | None:
    """The command that sends a `movable` request to another server. None if this HAProxy version cannot be made to, or
    does so itself (`config.retries.hedging`)."""
    is_main_lane = pool_and_lane(stream.backend)[1] == MAIN_LANE
    if is_main_lane and stream.retries:  # it may have been hedged
        return None
    # Only a pool with a policy has other lanes, so the guard is loaded.
    if not is_main_lane and stream.connection:
        return f"nodegate disconnect {stream.connection.descriptor} {stream.connection.local_port}"
    # From 3.0 on, the client would lose its connection instead.
    return end_stream(stream) if version.startswith("2.") else None
