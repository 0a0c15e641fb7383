"""Responses within the memory budget: reading those from HAProxy, and writing those to clients."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import lru_cache
from http import HTTPStatus

from nodegate.relay.http.client import Reply
from nodegate.relay.http.messages import Content
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import Buffer, error_responses
from nodegate.relay.memory.budget import Reservation

CHUNK_BYTES = 65_536
"""How much is read, scanned or written at a time. A node that fails within the first chunk has not responded."""

REQUEST_BYTES = 32_768
"""Reserved for each request in flight: its task, its connection, and a small response."""

SMALL_RESPONSE_BYTES = 4096
"""Covered by `REQUEST_BYTES`, so that the result of a transaction is never lost for lack of memory."""

STREAM_BYTES = 6 * CHUNK_BYTES
"""Reserved for the socket buffers of a response that is streamed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpResponse:
    """An HTTP response from HAProxy. `body` is complete, or only the beginning if there is a `rest`."""

    status: int
    headers: Mapping[str, str]
    body: bytes | bytearray
    rest: Content | None = None


def failure(error: object) -> HttpResponse:
    """A stand-in for an HTTP response that never arrived."""
    return HttpResponse(status=HTTPStatus.BAD_GATEWAY, headers={}, body=error_responses(["null"], error))


class Read(Enum):
    """How much of a response `receive` waits for."""

    HEAD = auto()
    FIRST_CHUNK = auto()  # reserved while the context lasts
    WHOLE = auto()  # stays reserved


@asynccontextmanager
async def receive(
    reply: Reply, reservation: Reservation, read: Read = Read.FIRST_CHUNK
) -> AsyncIterator[HttpResponse]:
    """The response, whose rest is abandoned when the context ends. Raises OverBudget and OSError."""
    content = reply.content
    text = bytearray()
    reserved = 0
    try:
        if read is Read.HEAD:
            yield HttpResponse(status=reply.status, headers=reply.headers, body=text, rest=content)
            return
        try:
            while not content.at_eof() and (read is Read.WHOLE or len(text) < CHUNK_BYTES):
                text += await content.read(CHUNK_BYTES)
                size = len(text)
                if read is not Read.WHOLE and size >= CHUNK_BYTES and not content.at_eof():
                    size += STREAM_BYTES
                if size > SMALL_RESPONSE_BYTES:
                    await reservation.grow(size - reserved)
                    reserved = size
        except BaseException:
            text.clear()  # the traceback may keep this frame until the next garbage collection
            raise
        if read is Read.WHOLE:
            reserved = 0
        rest = None if content.at_eof() else content
        yield HttpResponse(status=reply.status, headers=reply.headers, body=text, rest=rest)
    finally:
        reply.close()
        if reserved:
            reservation.release(reserved)


async def read_ahead(response: HttpResponse, reservation: Reservation, limit: int) -> HttpResponse:
    """Read the rest of a response, as far as `limit` bytes and the memory budget allow. Raises OSError."""
    if response.rest is None:
        return response
    body = bytearray(response.body)
    while len(body) <= limit and reservation.try_grow(CHUNK_BYTES):
        chunk = await response.rest.read(CHUNK_BYTES)
        reservation.release(CHUNK_BYTES - len(chunk))
        body += chunk
        if not chunk:
            return replace(response, body=body, rest=None)
    return replace(response, body=body)


@lru_cache(maxsize=1)
def _turns(_: asyncio.AbstractEventLoop) -> asyncio.Lock:
    return asyncio.Lock()


async def take_turn() -> None:
    """Let other tasks run. However many large bodies there are, one chunk is handled in each iteration of the event loop."""
    async with _turns(asyncio.get_running_loop()):
        await asyncio.sleep(0)


async def chunks_of(text: Buffer) -> AsyncIterator[bytes]:
    """The text in chunks, with a turn of the event loop between them."""
    for offset in range(0, len(text), CHUNK_BYTES):
        if offset:
            await take_turn()
        yield bytes(text[offset : offset + CHUNK_BYTES])


class BodyWriter:
    """A response to `request`. A short body is sent at the end, a long one as it is written, with backpressure. `status`
    and `headers` may change until it `has_started`."""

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
        """Returns when the body has been sent: until then it has to stay reserved."""
        if not self.has_started:
            await self._request.respond(self.status, self.headers, self._unsent)
            return
        await self._flush()
        await self._request.end()

    async def _flush(self) -> None:
        unsent = self._unsent
        self._unsent = bytearray()
        await self._request.write(unsent)
