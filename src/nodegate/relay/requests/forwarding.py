"""Forwards a request back to HAProxy unchanged, with the guard's decision. The response is copied without parsing."""

from __future__ import annotations

import asyncio
import os
import re
import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress

from aiohttp import web

from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import LOGGED, TRIED
from nodegate.relay.requests.sender import attempts_for, avoiding, identity_headers, is_retryable

CHUNK_BYTES = 65_536

_HOP_HEADERS = {b"connection", b"content-length", b"expect", b"keep-alive", b"transfer-encoding"}
"""Headers that are dropped or regenerated when a request is forwarded."""

_INTERNAL_HEADERS = re.compile(rb"x-nodegate-|x-forwarded-for$", re.IGNORECASE)
"""Headers with which HAProxy identifies the client."""

_ORIGIN = re.compile(rb"\A[a-z][a-z0-9+.-]*://[^/?#]*/?", re.IGNORECASE)

_HEAD = re.compile(rb"HTTP/1\.1 (\d+)\b.*?\r\n(?:x-nodegate-rule: ([^\r]*))?\r\n", re.IGNORECASE | re.DOTALL)
"""A response's status, and the HAProxy rule that produced it."""

_TRIED = re.compile(rb"\r\n%b: ([^\r]*)" % TRIED.encode())


class NoResponse(web.StreamResponse):
    """A response of which aiohttp sends nothing: it was written to the socket directly, or there is none."""

    async def prepare(self, request: web.BaseRequest) -> None:
        """Send no head."""

    async def write_eof(self, data: bytes = b"") -> None:
        """Send no end."""


async def forward(request: web.BaseRequest, path: str, decision: Decision, body: bytes) -> web.StreamResponse:
    """Send the request to the listener at `path`, and its response to the client. Retries like `Sender`. Raises OSError."""
    assert request.transport is not None
    # aiohttp would parse the response, and lose gRPC's trailers.
    with socket.socket(fileno=os.dup(request.transport.get_extra_info("socket").fileno())) as client:
        node: Mapping[str, str] | None = {}
        for retries_left in reversed(range(attempts_for(decision))):
            parts = (_head(request, decision, len(body), node or {}), body)
            if (node := await _exchange(path, parts, client, last=not retries_left)) is None:
                break
            decision = decision.without_cost()
    return NoResponse()


def client_headers(request: web.BaseRequest) -> Iterable[tuple[bytes, bytes]]:
    return ((name, value) for name, value in request.raw_headers if _INTERNAL_HEADERS.match(name) is None)


def target(request: web.BaseRequest) -> bytes:
    """The path and query as received, without the scheme and host of an absolute target."""
    return _ORIGIN.sub(b"/", request.raw_path.encode("utf-8", "surrogateescape"))


def _head(request: web.BaseRequest, decision: Decision, length: int, node: Mapping[str, str]) -> bytes:
    kept = [b"%s: %s" % each for each in client_headers(request) if each[0].lower() not in _HOP_HEADERS]
    own = {
        **identity_headers(request.headers, decision.uncached()),
        **node,
        "content-length": length,
        "connection": "close",
    }
    start = request.method.encode() + b" " + target(request) + b" HTTP/1.1"
    return b"\r\n".join((start, *kept, *(f"{name}: {text}".encode() for name, text in own.items()), b"", b""))


async def _exchange(
    gateway: str, parts: Iterable[bytes], client: socket.socket, *, last: bool
) -> Mapping[str, str] | None:
    """Send a request to the listener `gateway`, and the response to the client. If another node should be tried, returns
    further headers for that instead, unless this is the `last` attempt."""
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        await loop.sock_connect(connection, gateway)
        # HAProxy may respond before it has read everything.
        sending = asyncio.create_task(_send(connection, parts))
        try:
            start = b""
            while b"\r\n\r\n" not in start and (data := await loop.sock_recv(connection, CHUNK_BYTES)):
                start += data
            head = _HEAD.match(start)
            if not last and (not start or (head and is_retryable(int(head[1]), (head[2] or b"").decode()))):
                return {}
            if not last and head and (tried := _TRIED.search(start.partition(b"\r\n\r\n")[0])):
                return avoiding(tried[1].decode())
            line, end, rest = start.partition(b"\r\n")
            await loop.sock_sendall(client, line + end + f"{LOGGED}: 1\r\n".encode() * bool(end) + rest)
            while data := await loop.sock_recv(connection, CHUNK_BYTES):
                await loop.sock_sendall(client, data)
            return None
        finally:
            sending.cancel()
            with suppress(asyncio.CancelledError):
                await sending


async def _send(connection: socket.socket, parts: Iterable[bytes]) -> None:
    with suppress(OSError):
        for part in parts:
            await asyncio.get_running_loop().sock_sendall(connection, part)
