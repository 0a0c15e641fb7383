"""HAProxy's streams (requests in flight and long-lived connections): listing them, and ending one by id. No I/O."""

from __future__ import annotations

import re
from collections.abc import Container
from dataclasses import dataclass

from nodegate.common.model.lanes import EVENTS_LANE, pool_and_lane
from nodegate.haproxy.config.relay import grpc
from nodegate.haproxy.config.relay.subscriptions import FRONTEND
from nodegate.haproxy.contract.headers import STREAM
from nodegate.haproxy.protocol.wire import check_reply

SHOW_STREAMS = "show sess all"

_START = re.compile(r"^(?=0x[0-9a-f]+: )", re.MULTILINE)
_ROUTE = re.compile(
    r"^  frontend=(?P<frontend>\S+)(?:.* listener=(?P<listener>\S+))?.*\n  backend=(?P<backend>\S+) .*\n  server=(?P<server>\S+) ",
    re.MULTILINE,
)
_TRIES = re.compile(r" conn_retries=(?P<tries>\d+),")
_PROGRESS = re.compile(
    r"^  txn=0x[0-9a-f]+ flags=0x(?P<flags>[0-9a-f]+) .* rsp\.st=(?P<response>\w+)", re.MULTILINE
)
_CONNECTED = re.compile(r"^  scb=0x[0-9a-f]+ flags=0x[0-9a-f]+ state=EST ", re.MULTILINE)
_TX_L7_RETRY = 0x80000
"""HAProxy's TX_L7_RETRY: the request may be retried, and is still fully buffered."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stream:
    """One stream on a server; `server` is its name in HAProxy.

    Ending a `movable` stream makes HAProxy retry the request on another server. That requires a retryable request
    with no response and no retry yet, so a call that hangs nodes reaches two at most. A stream that is still connecting
    would end without a response; HAProxy retries it itself after the connect timeout. `long_lived` streams are
    WebSockets, gRPC streams and event streams. `internal` ones belong to the relay's subscriptions, not to a client.
    """

    id: str
    backend: str
    server: str
    long_lived: bool
    internal: bool
    movable: bool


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
        retryable = bool(int(progress["flags"], 16) & _TX_L7_RETRY)
        found.append(
            Stream(
                id=text.partition(":")[0],
                backend=route["backend"],
                server=route["server"],
                internal=route["frontend"] == FRONTEND,
                long_lived=progress["response"] == "MSG_TUNNEL"
                or pool_and_lane(route["backend"])[1] == EVENTS_LANE
                or (route["frontend"], route["listener"]) == (grpc.FRONTEND, STREAM),
                movable=retryable
                and progress["response"] == "MSG_RPBEFORE"
                and tries["tries"] == "0"
                and _CONNECTED.search(text) is not None,
            )
        )
    return tuple(found)


def end_stream(stream: Stream) -> str:
    return f"shutdown session {stream.id}"


def moves_requests(version: str) -> bool:
    """True if this HAProxy version retries a request on another server when its stream is ended. From 3.0 on, the
    client would lose its connection instead (see `backends`)."""
    return version.startswith("2.")
