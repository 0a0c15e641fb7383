"""Sends a request to HAProxy again as it is, with the guard's verdict. The answer goes to the client byte by byte, unread."""

from __future__ import annotations

import asyncio
import os
import re
import socket
from collections.abc import Iterable
from contextlib import suppress

from aiohttp import web

from nodegate.haproxy.config.relay.headers import LOGGED
from nodegate.haproxy.guard.verdict import unkept, without_cost
from nodegate.relay.requests.sender import identity, is_failure, tries_for

CHUNK = 65_536

_MADE_ANEW = {b"connection", b"content-length", b"expect", b"keep-alive", b"transfer-encoding"}
"""Headers that a request does not keep when it is sent again as it is."""

_OURS = re.compile(rb"x-nodegate-|x-forwarded-for$", re.IGNORECASE)
"""Headers that say who the client is: HAProxy has found that out."""

_ORIGIN = re.compile(rb"\A[a-z][a-z0-9+.-]*://[^/?#]*/?", re.IGNORECASE)

_HEAD = re.compile(rb"HTTP/1\.1 (\d+)\b.*?\r\n(?:x-nodegate-rule: ([^\r]*))?\r\n", re.IGNORECASE | re.DOTALL)
"""The status of an answer, and the rule of HAProxy's that it comes from."""


class Answered(web.StreamResponse):
    """Nothing is left to be sent."""

    async def prepare(self, request: web.BaseRequest) -> None:
        """Send no head."""

    async def write_eof(self, data: bytes = b"") -> None:
        """Send no end."""


async def forward(request: web.BaseRequest, place: str, verdict: str, body: bytes) -> web.StreamResponse:
    """Send the request to the listener at `place`, and its answer to the client. It is sent again where `Sender` would do so.
    Raises OSError."""
    assert request.transport is not None
    # aiohttp would take the answer apart, and lose the trailers of gRPC.
    with socket.socket(fileno=os.dup(request.transport.get_extra_info("socket").fileno())) as client:
        for left in reversed(range(tries_for(verdict))):
            parts = (_head(request, verdict, len(body)), body)
            if await _exchange(place, parts, client, last=not left):
                break
            verdict = without_cost(verdict)
    return Answered()


def of_client(request: web.BaseRequest) -> Iterable[tuple[bytes, bytes]]:
    """The headers that the client has sent."""
    return ((name, value) for name, value in request.raw_headers if _OURS.match(name) is None)


def target(request: web.BaseRequest) -> bytes:
    """Path and query as they came, without the scheme and host of an absolute target."""
    return _ORIGIN.sub(b"/", request.raw_path.encode("utf-8", "surrogateescape"))


def _head(request: web.BaseRequest, verdict: str, length: int) -> bytes:
    """The request's head as HAProxy gets it again."""
    kept = [b"%s: %s" % each for each in of_client(request) if each[0].lower() not in _MADE_ANEW]
    own = {**identity(request.headers, unkept(verdict)), "content-length": length, "connection": "close"}
    start = request.method.encode() + b" " + target(request) + b" HTTP/1.1"
    return b"\r\n".join((start, *kept, *(f"{name}: {text}".encode() for name, text in own.items()), b"", b""))


async def _exchange(gateway: str, parts: Iterable[bytes], client: socket.socket, *, last: bool) -> bool:
    """Send a request to the listener `gateway`, and the answer to the client. Returns False for one after which another
    node is tried, unless it is the `last` time."""
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        await loop.sock_connect(connection, gateway)
        # HAProxy may answer before it has read all.
        sending = asyncio.create_task(_send(connection, parts))
        try:
            start = b""
            while b"\r\n\r\n" not in start and (data := await loop.sock_recv(connection, CHUNK)):
                start += data
            head = _HEAD.match(start)
            if not last and (not start or (head and is_failure(int(head[1]), (head[2] or b"").decode()))):
                return False
            line, end, rest = start.partition(b"\r\n")
            await loop.sock_sendall(client, line + end + f"{LOGGED}: 1\r\n".encode() * bool(end) + rest)
            while data := await loop.sock_recv(connection, CHUNK):
                await loop.sock_sendall(client, data)
            return True
        finally:
            sending.cancel()
            with suppress(asyncio.CancelledError):
                await sending


async def _send(connection: socket.socket, parts: Iterable[bytes]) -> None:
    with suppress(OSError):
        for part in parts:
            await asyncio.get_running_loop().sock_sendall(connection, part)
