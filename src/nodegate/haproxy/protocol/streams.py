"""What HAProxy carries now, and how it is ended: requests that wait for an answer, and what stays open. No I/O here.

HAProxy calls each of them a stream. It can end one at a time, by its id.
"""

from __future__ import annotations

import re
from collections.abc import Container
from dataclasses import dataclass

from nodegate.haproxy.config.relay import grpc
from nodegate.haproxy.config.relay.headers import STREAM
from nodegate.haproxy.config.relay.subscriptions import FRONTEND
from nodegate.haproxy.protocol.wire import accepted

SHOW_STREAMS = "show sess all"

_START = re.compile(r"^(?=0x[0-9a-f]+: )", re.MULTILINE)
_PLACE = re.compile(
    r"^  frontend=(?P<frontend>\S+)(?:.* listener=(?P<listener>\S+))?.*\n  backend=(?P<backend>\S+) .*\n  server=(?P<server>\S+) ",
    re.MULTILINE,
)
_TRIES = re.compile(r" conn_retries=(?P<tries>\d+),")
_PROGRESS = re.compile(
    r"^  txn=0x[0-9a-f]+ flags=0x(?P<flags>[0-9a-f]+) .* rsp\.st=(?P<answer>\w+)", re.MULTILINE
)
_CONNECTED = re.compile(r"^  scb=0x[0-9a-f]+ flags=0x[0-9a-f]+ state=EST ", re.MULTILINE)
_MAY_REPEAT = 0x80000
"""HAProxy's TX_L7_RETRY: the request may be sent twice, and HAProxy still has all of it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stream:
    """One stream at a server, which has the name that HAProxy calls it by.

    When a `movable` one is ended, HAProxy sends its request to another server: it may be sent twice, has had no answer
    yet, and was sent once so far. So a call that stops nodes reaches two of them at most. One that is still connecting
    would end without an answer; HAProxy itself tries another server when the time for that is over. `lasting` ones stay open
    for as long as the client wants: WebSockets, and streams by gRPC. `own` ones are no client's: the service for
    subscriptions has them.
    """

    id: str
    backend: str
    server: str
    lasting: bool
    own: bool
    movable: bool


def read_streams(reply: str, at: Container[tuple[str, str]]) -> tuple[Stream, ...]:
    """The streams at the servers `at` (backend and name), from the reply to `SHOW_STREAMS`. One that cannot be understood
    is left out, and so left alone."""
    found = []
    for text in _START.split(accepted(reply)):
        place = _PLACE.search(text)
        if place is None or (place["backend"], place["server"]) not in at:
            continue
        tries, progress = _TRIES.search(text), _PROGRESS.search(text)
        if tries is None or progress is None:
            continue
        may_repeat = bool(int(progress["flags"], 16) & _MAY_REPEAT)
        found.append(
            Stream(
                id=text.partition(":")[0],
                backend=place["backend"],
                server=place["server"],
                own=place["frontend"] == FRONTEND,
                lasting=progress["answer"] == "MSG_TUNNEL"
                or (place["frontend"], place["listener"]) == (grpc.FRONTEND, STREAM),
                movable=may_repeat
                and progress["answer"] == "MSG_RPBEFORE"
                and tries["tries"] == "0"
                and _CONNECTED.search(text) is not None,
            )
        )
    return tuple(found)


def end_stream(stream: Stream) -> str:
    """End one stream, whatever it carries."""
    return f"shutdown session {stream.id}"


def moves_requests(version: str) -> bool:
    """Whether this HAProxy sends a request to another server when its stream is ended. From 3.0 on the client would
    lose its connection instead (see `backends`)."""
    return version.startswith("2.")
