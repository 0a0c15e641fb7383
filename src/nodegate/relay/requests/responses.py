"""Turns whatever comes back for a request into exactly one response for each of its calls, and writes responses to clients. Large
ones are handled in chunks, between which other clients are served."""

from __future__ import annotations

import asyncio
import json
from collections import Counter, defaultdict, deque
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from http import HTTPStatus

import aiohttp
from aiohttp import web

from nodegate.common.model.refusals import INTERNAL_ERROR
from nodegate.relay.jsonrpc import OVER_BUDGET, Buffer, error_object, error_responses, json_field
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.requests.scanner import Piece, Scanner

CHUNK_BYTES = 65_536
"""How much is read, scanned or written at a time. A node that fails within the first chunk has not responded."""

REQUEST_BYTES = 32_768
"""Reserved for each request in flight: its task, its connection, and a small response."""

SMALL_RESPONSE_BYTES = 4096
"""Covered by `REQUEST_BYTES`, so that the result of a transaction is never lost for lack of memory."""

STREAM_BYTES = 6 * CHUNK_BYTES
"""Reserved for the socket buffers of a response that is streamed."""

MAX_BUFFERED_BYTES = 16 * 2**20
"""A response to one call is held back up to this size, so that an error can replace it if its node fails halfway."""

MAX_CALLS = 10_000
"""More than any policy allows in a batch."""

MISSING_RESPONSE = error_object(INTERNAL_ERROR, "no response to this call")


class BrokenResponse(ConnectionError):
    """A response has turned out to be unusable after a part of it was sent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpResponse:
    """An HTTP response from HAProxy. `body` is complete, or only the beginning if there is a `rest`."""

    status: int
    headers: Mapping[str, str]
    body: bytes | bytearray
    rest: aiohttp.StreamReader | None = None


def failure(error: object) -> HttpResponse:
    """A stand-in for an HTTP response that never arrived."""
    return HttpResponse(status=HTTPStatus.BAD_GATEWAY, headers={}, body=error_responses(["null"], error))


@asynccontextmanager
async def receive(
    response: aiohttp.ClientResponse, reservation: Reservation, *, whole: bool = False
) -> AsyncIterator[HttpResponse]:
    """The first chunk of a response, reserved while the context lasts; or the `whole` of it, which stays reserved. Raises OverBudget,
    and aiohttp's errors."""
    text, rest, reserved = bytearray(), response.content, 0
    try:
        try:
            while (whole or len(text) < CHUNK_BYTES) and (chunk := await rest.read(CHUNK_BYTES)):
                text += chunk
                size = (
                    len(text)
                    if whole or len(text) < CHUNK_BYTES or rest.at_eof()
                    else len(text) + STREAM_BYTES
                )
                if size > SMALL_RESPONSE_BYTES:
                    await reservation.grow(size - reserved)
                    reserved = size
        except BaseException:
            text.clear()  # the traceback may keep this frame until the next garbage collection
            raise
        if whole:
            reserved = 0
        yield HttpResponse(
            status=response.status, headers=response.headers, body=text, rest=None if rest.at_eof() else rest
        )
    finally:
        reservation.release(reserved)


async def read_ahead(response: HttpResponse, reservation: Reservation, limit: int) -> HttpResponse:
    """Read the rest of a response, as far as `limit` bytes and the memory budget allow. Raises aiohttp's errors."""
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


async def _take_turn() -> None:
    """Let other tasks run. However many large bodies there are, one chunk is handled in each iteration of the event loop."""
    async with _turns(asyncio.get_running_loop()):
        await asyncio.sleep(0)


async def chunks_of(text: Buffer) -> AsyncIterator[bytes]:
    """The text in chunks, with a turn of the event loop between them."""
    for offset in range(0, len(text), CHUNK_BYTES):
        if offset:
            await _take_turn()
        yield bytes(text[offset : offset + CHUNK_BYTES])


async def ids_in(body: Buffer) -> list[str]:
    """The ids of the calls or responses in a body, as JSON. A truncated body has none."""
    scanner = Scanner()
    ids: list[str] = []
    async for chunk in chunks_of(body):
        ids += _ids(scanner.feed(chunk))
        if len(ids) >= MAX_CALLS:
            return ids
    ids += _ids(scanner.feed(b""))
    return ids if scanner.is_between_objects else []


def _ids(pieces: Iterable[Piece]) -> list[str]:
    return [piece.id for piece in pieces if piece.is_last and piece.id is not None]


def _key(call_id: str | None) -> object:
    """Equal for all spellings of an id: nodes decode ids and encode them again."""
    try:
        return json.loads(call_id or "null")
    except ValueError:
        return (call_id,)


class Responses:
    """Matches the JSON-RPC responses in `http` to the calls with these `ids`, dropping duplicates and other ids. A call
    without a response gets the error for the request as a whole, if any, or else `MISSING_RESPONSE`."""

    def __init__(self, http: HttpResponse, ids: Iterable[str], reservation: Reservation) -> None:
        self._http = http
        self._reservation = reservation
        self._expected = Counter(map(_key, ids))
        self._received: defaultdict[object, deque[bytes | bytearray]] = defaultdict(deque)
        self._reserved = 0
        self._scanner = Scanner()
        self._pieces: deque[Piece] = deque()
        self._scanned = 0
        self._ended = False
        self._error: object = None
        self._anonymous: list[bytes] = []

    async def for_call(self, call_id: str) -> AsyncIterator[bytes]:
        """The response to one call, in chunks. Raises BrokenResponse, only for one that could not be held back."""
        key, text = _key(call_id), bytearray()
        while not self._received[key] and (piece := await self._next()):
            text += piece.data
            if len(text) > MAX_BUFFERED_BYTES or not self._reserve(len(piece.data)):
                # Some nodes write the id last. Nearly all keep the order of the calls.
                if _key(piece.id) == key or (piece.id is None and not piece.is_last):
                    async for chunk in self._stream(text, piece, key):
                        yield chunk
                    return
                self._release(len(text) - len(piece.data))
                text = await self._skip(piece)
            elif not piece.is_last:
                continue
            self._keep(piece.id, text)
            text = bytearray()
        self._release(len(text))
        if self._received[key]:
            response = self._received[key].popleft()
            async for chunk in chunks_of(response):
                yield chunk
            self._release(len(response))
        else:
            yield error_responses([call_id], self._error or MISSING_RESPONSE)

    async def finish(self) -> list[bytes]:
        """Read to the end, or HAProxy logs a client abort. Returns the errors without an id (invalid calls)."""
        text = bytearray()
        while piece := await self._next():
            if len(text) <= SMALL_RESPONSE_BYTES:
                text += piece.data
            if piece.is_last:
                self._note_error(piece.id, text)
                text.clear()
        self._release(self._reserved)
        return self._anonymous

    async def _stream(self, text: bytearray, piece: Piece, key: object) -> AsyncIterator[bytes]:
        self._expected[key] -= 1
        async for chunk in chunks_of(text):
            yield chunk
        self._release(len(text) - len(piece.data))
        text.clear()
        while not piece.is_last:
            following = await self._next()
            if following is None or (following.is_last and _key(following.id) != key):
                raise BrokenResponse
            piece = following
            yield piece.data

    async def _skip(self, piece: Piece | None) -> bytearray:
        """Drop a response that is out of order and cannot be held until its turn. Returns the error that replaces it."""
        call_id = piece and piece.id
        while piece and not piece.is_last:
            piece = await self._next()
        return bytearray(error_responses([call_id or "null"], OVER_BUDGET))

    def _keep(self, call_id: str | None, text: bytearray) -> None:
        if call_id is not None and self._expected[key := _key(call_id)] > 0:
            self._expected[key] -= 1
            self._received[key].append(text)
            if key is None:  # it may be meant for all calls
                self._error = self._error or _error_in(text)
        else:
            self._note_error(call_id, text)
            self._release(len(text))

    def _note_error(self, call_id: str | None, text: bytearray) -> None:
        if _key(call_id) is None and (error := _error_in(text)):
            self._error = self._error or error
            if len(self._anonymous) < MAX_CALLS and self._reserve(len(text)):
                self._anonymous.append(bytes(text))

    async def _next(self) -> Piece | None:
        """None at the end, also where the body is cut off."""
        while not self._pieces and not self._ended:
            if self._scanned >= CHUNK_BYTES:
                await _take_turn()
            chunk = bytes(self._http.body[self._scanned : self._scanned + CHUNK_BYTES])
            if not chunk and self._http.rest is not None:
                with suppress(aiohttp.ClientError, OSError):
                    chunk = await self._http.rest.read(CHUNK_BYTES)
            self._scanned += len(chunk)
            self._ended = not chunk
            self._pieces += self._scanner.feed(chunk)
        return self._pieces.popleft() if self._pieces else None

    def _reserve(self, size: int) -> bool:
        if self._http.rest is None:  # it is in memory, and reserved
            return True
        fits = self._reservation.try_grow(size)
        self._reserved += size * fits
        return fits

    def _release(self, size: int) -> None:
        if size := min(size, self._reserved):
            self._reserved -= size
            self._reservation.release(size)


def _error_in(text: bytearray) -> object:
    error = json_field(text, "error") if len(text) <= SMALL_RESPONSE_BYTES else None
    return error if isinstance(error, dict) else None


class BodyWriter:
    """An HTTP response with these `headers`. A short body is sent at the end, a long one as it is written, with backpressure."""

    def __init__(
        self, request: web.BaseRequest, headers: Mapping[str, str], *, compress: bool = False
    ) -> None:
        self.response = web.StreamResponse(headers=headers)
        if compress:
            self.response.enable_compression()
        self._request = request
        self._unsent = bytearray()

    async def write(self, text: Buffer) -> None:
        async for chunk in chunks_of(text):
            self._unsent += chunk
            if len(self._unsent) > CHUNK_BYTES:
                await self.response.prepare(self._request)
                await self.response.write(bytes(self._unsent))
                self._unsent.clear()

    async def end(self) -> web.StreamResponse:
        """Returns when the body has been sent: until then it has to stay reserved."""
        if not self.response.prepared:
            self.response.content_length = len(self._unsent)
            await self.response.prepare(self._request)
        await self.response.write_eof(bytes(self._unsent))
        return self.response

    def abort(self) -> None:
        """Cut off a response that has begun: half a body must not look like a whole one."""
        if self.response.prepared and self._request.transport is not None:
            self._request.transport.abort()
