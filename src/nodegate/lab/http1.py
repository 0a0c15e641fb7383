"""Minimal HTTP/1.1 for simulated nodes and their clients.

Hand-written because a lab serves thousands of nodes from one core and must corrupt its responses in ways that a
web framework prevents (half a body, garbage on the wire, a reset between two requests).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Final

from nodegate.errors import Malformed

MAX_HEAD_BYTES: Final = 1024 * 1024  # Undertow's default for all headers together
MAX_BODY_BYTES: Final = 64 * 1024 * 1024  # real nodes have no limit; this one protects the lab's memory
_LENGTHS: Final = {10: re.compile("[0-9]{1,12}"), 16: re.compile("[0-9a-fA-F]{1,8}")}
_STATUS: Final = re.compile(r"HTTP/1\.\S* ([0-9]+)(?: |$)")
CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_REASONS: Final = {status.value: status.phrase for status in HTTPStatus}


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A complete request. Header names are lower case; for a repeated header the last value wins."""

    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes
    keep_alive: bool


async def read_request(reader: asyncio.StreamReader, send_continue: Callable[[], None]) -> Request:
    """Read the next request, calling `send_continue` if the client expects 100 Continue. Raises Malformed (the
    stream is then unusable), or IncompleteReadError if the client disconnected."""
    text = b""
    while not text:  # an empty line before a request is to be ignored
        text = (await read_until(reader, b"\r\n\r\n")).lstrip(b"\r\n")
    request = _parse_head(text.decode("latin-1"))
    is_chunked = "transfer-encoding" in request.headers
    length = 0
    if not is_chunked:
        length = parse_length(request.headers.get("content-length", "0"))
    if request.headers.get("expect", "").lower() == "100-continue":
        send_continue()
    if is_chunked:
        return replace(request, body=await read_chunks(reader))
    return replace(request, body=await reader.readexactly(length))


async def read_until(reader: asyncio.StreamReader, end: bytes) -> bytes:
    """Read up to `end` and discard it. Raises Malformed if the reader's limit is exceeded."""
    try:
        return (await reader.readuntil(end)).removesuffix(end)
    except asyncio.LimitOverrunError as error:
        raise Malformed("a head or a line is too long") from error


async def read_chunks(reader: asyncio.StreamReader) -> bytes:
    """Read a chunked body and discard its trailer. Raises Malformed."""
    body = bytearray()
    while size := parse_length(
        (await read_until(reader, b"\r\n")).partition(b";")[0].strip().decode("latin-1"), 16
    ):
        if len(body) + size > MAX_BODY_BYTES:
            raise Malformed("the body is too large")
        body += await reader.readexactly(size)
        if await reader.readexactly(2) != b"\r\n":
            raise Malformed("a chunk does not match its declared size")
    while await read_until(reader, b"\r\n"):
        pass
    return bytes(body)


def _parse_head(text: str) -> Request:
    """Parse a request head; the body is left empty."""
    first, *lines = text.split("\r\n")
    parts = first.split(" ")
    if len(parts) != 3 or not parts[0].isalpha() or parts[2] not in {"HTTP/1.1", "HTTP/1.0"}:
        raise Malformed("not an HTTP/1 request line")
    headers: dict[str, str] = {}
    for line in lines:
        name, colon, value = line.partition(":")
        if not colon or not name or name != name.strip():
            raise Malformed("not a header line")
        lowered = name.lower()
        stripped = value.strip()
        if lowered == "content-length" and headers.get(lowered, stripped) != stripped:
            raise Malformed("two lengths for one body")
        headers[lowered] = stripped
    if (coding := headers.get("transfer-encoding", "chunked").lower()) != "chunked":
        raise Malformed(f"a transfer coding other than chunked: {coding}")
    connection = headers.get("connection", "").lower()
    if parts[2] == "HTTP/1.1":
        keep_alive = "close" not in connection
    else:
        keep_alive = "keep-alive" in connection
    return Request(method=parts[0], target=parts[1], headers=headers, body=b"", keep_alive=keep_alive)


@dataclass(frozen=True, slots=True, kw_only=True)
class Response:
    """A complete response. Header names are lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    keep_alive: bool


async def read_response(reader: asyncio.StreamReader, *, without_body: bool = False) -> Response:
    """Read the next response. Raises IncompleteReadError or Malformed."""
    status = 100
    headers = dict[str, str]()
    while 100 <= status < 200:
        first, *lines = (await read_until(reader, b"\r\n\r\n")).decode("latin-1").split("\r\n")
        if (found := _STATUS.match(first)) is None:
            raise Malformed("not an HTTP/1 response")
        pairs = (line.partition(":") for line in lines)
        status = int(found[1])
        headers = {name.lower(): value.strip() for name, _, value in pairs}
    keep_alive = "close" not in headers.get("connection", "").lower()
    if without_body or status in {204, 304}:
        body = b""
    elif "chunked" in headers.get("transfer-encoding", "").lower():
        body = await read_chunks(reader)
    elif "content-length" in headers:
        body = await reader.readexactly(parse_length(headers["content-length"]))
    else:
        body = await _read_to_end(reader)
        keep_alive = False
    return Response(status=status, headers=headers, body=body, keep_alive=keep_alive)


async def _read_to_end(reader: asyncio.StreamReader) -> bytes:
    """Read a body that ends with its connection. Raises Malformed if it is too large."""
    try:
        await reader.readexactly(MAX_BODY_BYTES + 1)
    except asyncio.IncompleteReadError as end:
        return end.partial
    raise Malformed("the body is too large")


def parse_length(text: str, base: int = 10) -> int:
    """Parse a body or chunk length. Raises Malformed if it is invalid or too large."""
    if _LENGTHS[base].fullmatch(text) is None:
        raise Malformed("a length is not a number")
    if (length := int(text, base)) > MAX_BODY_BYTES:
        raise Malformed("the body is too large")
    return length


def head(status: int, headers: Mapping[str, str], length: int, *, keep_alive: bool) -> bytes:
    lines = [f"HTTP/1.1 {status} {_REASONS.get(status, 'Unknown')}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    lines.append(f"Content-Length: {length}")
    if keep_alive:
        lines.append("Connection: keep-alive")
    else:
        lines.append("Connection: close")
    return ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1")


def format_request(request: Request) -> bytes:
    """Serialise a request, to forward it to a plug-in or hand it over to aiohttp.

    Adds `Connection: close` except on upgrades, because the client's next request may be for the node itself."""
    headers = dict(request.headers)
    if headers.pop("transfer-encoding", None):  # the body has been decoded
        headers["content-length"] = str(len(request.body))
    if "upgrade" not in headers:
        headers["connection"] = "close"
    lines = [f"{request.method} {request.target} HTTP/1.1", *(f"{name}: {headers[name]}" for name in headers)]
    return "\r\n".join([*lines, "", ""]).encode("latin-1") + request.body
