"""Reads responses from HAProxy and writes responses to clients, within the memory budget."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import AsyncIterator, Mapping
from enum import Enum, auto
from functools import lru_cache
from http import HTTPStatus
from typing import Self

from msgspec import Struct
from multidict import CIMultiDict

from nodegate.haproxy.contract.attempts import parse_responder
from nodegate.haproxy.contract.headers import ANSWERED, RULE
from nodegate.relay.http.client import Reply
from nodegate.relay.http.messages import Content
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import Buffer, error_responses
from nodegate.relay.memory.budget import Reservation

CHUNK_BYTES = 65_536
"""The bytes of a body that are read, scanned or written at a time.

The relay normally waits for this much of a response before passing any on. So a response that breaks off earlier can be
handled as if the node had not responded at all."""

REQUEST_BYTES = 32_768
"""The memory that is reserved for each request in flight: its task, its connection, and a small response."""

SMALL_RESPONSE_BYTES = 4096
"""The largest response for which no extra memory is reserved, because the fixed reservation of every request covers it.
So the short result of a transaction is never lost for lack of memory."""

STREAM_BYTES = 6 * CHUNK_BYTES
"""The memory that is reserved for the socket buffers of a streamed response."""

MAX_HELD_BYTES = 4 * 2**20
"""The most bytes of a response that the relay buffers before it starts sending them to the client. Until then, it can
still discard the response and retry at another node."""

GZIP_OR_ZLIB = zlib.MAX_WBITS | 32

MAX_INFLATION = 100
"""The highest compression ratio that is accepted, against decompression bombs. A node's JSON reaches about 10."""
FREELY_INFLATED_BYTES = 16 * 2**20
"""The bytes to which any body may decompress, however high its compression ratio. Only output beyond this size counts
against the ratio limit that guards against decompression bombs."""

_FRAMING = frozenset({"content-encoding", "content-length"})

_STREAM_TYPES = ("application/grpc", "text/event-stream")


class HttpResponse(Struct, kw_only=True):
    """An HTTP response from HAProxy, of which a part may still be arriving.

    Its receiver must close it, usually as a context manager. That abandons the unread part and releases its memory."""

    status: int
    headers: Mapping[str, str]
    body: bytes | bytearray
    """The body as far as it has been read."""
    rest: Content | None = None
    """The stream with the unread part of the body; None if `body` is complete."""
    reservation: Reservation | None = None
    reserved: int = 0
    """The bytes of the relay's memory budget that this response holds until it is closed."""

    @property
    def is_from_node(self) -> bool:
        """Whether a node has sent this response, and not HAProxy itself."""
        return ANSWERED in self.headers and RULE not in self.headers

    @property
    def server(self) -> str:
        """The name of the HAProxy server that has responded; empty if none has."""
        return parse_responder(self.headers.get(ANSWERED, "")).server

    def plain_body(self) -> bytes:
        """Return the body that has been read so far. If it is compressed, return at most 4 MiB of the decompressed
        data."""
        return inflated(self.body, MAX_HELD_BYTES) if "content-encoding" in self.headers else bytes(self.body)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self.rest is not None:
            self.rest.abandon()
        if self.reservation is not None and self.reserved:
            self.reservation.release(self.reserved)
            self.reserved = 0


def inflated(body: bytes | bytearray, max_bytes: int) -> bytes:
    """Decompress the beginning of a body. The result is empty if the format is unknown or damaged."""
    try:
        return zlib.decompressobj(GZIP_OR_ZLIB).decompress(body, max_bytes)
    except zlib.error:
        return b""


def failure(error: object) -> HttpResponse:
    """Build a 502 response with this JSON-RPC error, to stand in for a node's response that never arrived."""
    return HttpResponse(status=HTTPStatus.BAD_GATEWAY, headers={}, body=error_responses(["null"], error))


class Read(Enum):
    """How much of an HTTP response to wait for before handling it: only the headers, the body's first chunk, or all."""

    HEAD = auto()
    FIRST_CHUNK = auto()
    WHOLE = auto()


async def receive(reply: Reply, reservation: Reservation, read: Read = Read.FIRST_CHUNK) -> HttpResponse:
    """Read as much of a reply's body as `read` says, and reserve memory for it. Raises OverBudget and OSError."""
    content = reply.content
    if read is not Read.HEAD and (small := content.read_if_complete(SMALL_RESPONSE_BYTES)) is not None:
        return HttpResponse(status=reply.status, headers=reply.headers, body=small)
    text = bytearray()
    response = HttpResponse(
        status=reply.status, headers=reply.headers, body=text, rest=content, reservation=reservation
    )
    if read is Read.HEAD:
        return response
    try:
        while not content.at_eof() and (read is Read.WHOLE or len(text) < CHUNK_BYTES):
            await content.read_into(text, CHUNK_BYTES)
            size = len(text)
            if read is not Read.WHOLE and size >= CHUNK_BYTES and not content.at_eof():
                size += STREAM_BYTES
            if size > SMALL_RESPONSE_BYTES:
                await reservation.grow(size - response.reserved)
                response.reserved = size
    except BaseException:
        # Free the buffer now: the traceback may keep this frame until the next garbage collection.
        text.clear()
        response.close()
        raise
    if content.at_eof():
        response.rest = None
    return response


async def hold_back(response: HttpResponse, reservation: Reservation) -> None:
    """Buffer up to 4 MiB of a response, if memory allows, so that the request can still be retried if the node fails
    halfway.

    Event streams and gRPC are not buffered. If reading fails, close the response and raise OSError."""
    content = response.rest
    if content is None or response.headers.get("content-type", "").startswith(_STREAM_TYPES):
        return
    assert isinstance(response.body, bytearray)
    try:
        while (
            not content.at_eof()
            and len(response.body) < MAX_HELD_BYTES
            and reservation.try_spare(CHUNK_BYTES)
        ):
            response.reserved += CHUNK_BYTES
            unused = CHUNK_BYTES - await content.read_into(response.body, CHUNK_BYTES)
            reservation.release(unused)
            response.reserved -= unused
    except BaseException:
        response.body.clear()
        response.close()
        raise
    if content.at_eof() and content.trailers is None:
        response.rest = None


async def read_ahead(response: HttpResponse, reservation: Reservation, limit: int) -> None:
    """Read more of a streamed response into memory, until it is complete, exceeds `limit` bytes, or exhausts the memory
    budget. Raises OSError."""
    while response.rest is not None and len(response.body) <= limit:
        if not reservation.try_grow(CHUNK_BYTES):
            return
        assert isinstance(response.body, bytearray)
        size = await response.rest.read_into(response.body, CHUNK_BYTES)
        reservation.release(CHUNK_BYTES - size)
        if response.rest.at_eof():
            response.rest = None


@lru_cache(maxsize=1)
def _turns(_: asyncio.AbstractEventLoop) -> asyncio.Lock:
    return asyncio.Lock()


async def take_turn() -> None:
    """Yield to the event loop between two chunks of a large body.

    All callers share one lock, so only one of them continues per iteration of the loop. Many large bodies thus delay
    small requests no more than one does."""
    async with _turns(asyncio.get_running_loop()):
        await asyncio.sleep(0)


async def chunks_of(text: Buffer) -> AsyncIterator[bytes]:
    """Yield a buffer in chunks, and let other tasks run between them."""
    for offset in range(0, len(text), CHUNK_BYTES):
        if offset:
            await take_turn()
        yield bytes(text[offset : offset + CHUNK_BYTES])


async def plain_chunks(response: HttpResponse, *, with_end: bool = False) -> AsyncIterator[bytes]:
    """Yield the whole body, decompressed, in chunks. If `with_end` is set, an empty chunk follows. Raises OSError."""
    inflater = zlib.decompressobj(GZIP_OR_ZLIB) if "content-encoding" in response.headers else None
    allowance = FREELY_INFLATED_BYTES
    async for received in _received_chunks(response):
        if inflater is None:
            yield received
            continue
        unread = received
        allowance += MAX_INFLATION * len(received)
        try:
            while chunk := inflater.decompress(unread, CHUNK_BYTES):
                if (allowance := allowance - len(chunk)) < 0:
                    raise ConnectionAbortedError("the compressed body is too large")
                yield chunk
                unread = inflater.unconsumed_tail
                if unread:
                    await take_turn()
        except zlib.error as error:
            raise ConnectionResetError("the compressed body is damaged") from error
    if with_end:
        yield b""


async def _received_chunks(response: HttpResponse) -> AsyncIterator[bytes]:
    async for chunk in chunks_of(response.body):
        yield chunk
    while response.rest is not None and (chunk := await response.rest.read(CHUNK_BYTES)):
        yield chunk


def without_framing(headers: Mapping[str, str]) -> CIMultiDict[str]:
    """Return the headers without the body's length and encoding, for a body that has been decompressed and changed."""
    return CIMultiDict(each for each in headers.items() if each[0].lower() not in _FRAMING)


class BodyWriter:
    """Writes a response to a client. A short body is sent at the end, a long one as it is written, with backpressure.

    The caller may change `status` and `headers` until the first bytes have been sent."""

    def __init__(self, request: Request, headers: Mapping[str, str]) -> None:
        self.status: int = HTTPStatus.OK
        self.headers = dict(headers)
        self._request = request
        self._unsent = bytearray()

    @property
    def has_started(self) -> bool:
        return self._request.has_started

    async def write(self, text: Buffer) -> None:
        if len(self._unsent) + len(text) <= CHUNK_BYTES:
            self._unsent += text
            return
        if not self.has_started:
            self._request.start(self.status, self.headers)
        await self._flush()
        await self._request.write(text)

    async def end(self) -> None:
        """Finish the response, and wait until the body has been sent. Its memory has to stay reserved until then."""
        if not self.has_started:
            await self._request.respond(self.status, self.headers, self._unsent)
            return
        await self._flush()
        await self._request.end()

    async def _flush(self) -> None:
        unsent = self._unsent
        self._unsent = bytearray()
        await self._request.write(unsent)
