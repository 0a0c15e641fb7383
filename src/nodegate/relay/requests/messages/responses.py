"""Turns a node's HTTP response into exactly one JSON-RPC response per call, even if it is incomplete or out of order.

A large body is handled in chunks, between which other clients are served."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress

from multidict import CIMultiDict

from nodegate.model.refusals import INTERNAL_ERROR
from nodegate.relay.jsonrpc import (
    OVER_BUDGET,
    Buffer,
    error_object,
    error_responses,
    id_key,
    json_field,
    parse_responses,
)
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.requests.messages.bodies import (
    CHUNK_BYTES,
    SMALL_RESPONSE_BYTES,
    HttpResponse,
    chunks_of,
    take_turn,
)
from nodegate.relay.requests.messages.scanner import Piece, Scanner

MAX_BUFFERED_BYTES = 16 * 2**20
"""How much of one call's response is buffered, so that an error can replace it if its node fails halfway."""

MAX_CALLS = 10_000
"""The most JSON-RPC ids, or errors without an id, that are collected from one body. It bounds the memory for a
malformed or hostile body."""

MISSING_RESPONSE = error_object(INTERNAL_ERROR, "no response to this call")


class BrokenResponse(ConnectionError):
    """A response has turned out to be unusable after a part of it was sent."""


async def ids_in(body: Buffer) -> list[str]:
    """The ids of the calls or responses in a body, as JSON. A truncated body has none."""
    scanner = Scanner()
    ids: list[str] = []
    async for chunk in chunks_of(body):
        ids += _ids(scanner.feed(chunk))
        if len(ids) >= MAX_CALLS:
            return ids
    ids += _ids(scanner.feed(b""))
    if not scanner.is_between_objects:
        return []
    return ids


def _ids(pieces: Iterable[Piece]) -> list[str]:
    return [piece.id for piece in pieces if piece.is_last and piece.id is not None]


def _key(call_id: str | None) -> object:
    return id_key(call_id or "null")


async def as_response_to(call_id: str, http: HttpResponse, reservation: Reservation) -> HttpResponse:
    """Make an HTTP response's body a valid JSON-RPC response with the given id. If it has none, as with an HTML error
    page, replace it with a JSON-RPC error.

    A streamed or compressed response is returned unchecked."""
    if http.rest is not None or "content-encoding" in http.headers:
        return http
    if not http.body.startswith(b"{") or parse_responses(http.body, [call_id]) is None:
        chunks = Responses(http, [call_id], reservation).for_call(call_id)
        http.body = b"".join([chunk async for chunk in chunks])
    headers = CIMultiDict(http.headers)
    headers["content-type"] = "application/json"
    http.headers = headers
    return http


class Responses:
    """Matches the JSON-RPC responses in an HTTP response to a request's calls by id. Duplicates and
    unknown ids are dropped.

    A call without a response gets the node's error for the whole request, if any, or else the error "no
    response to this call"."""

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
        """Yield the response to one call, in chunks.

        If the node fails halfway, a JSON-RPC error is yielded instead. But a response that is too large to buffer has
        been partly yielded by then, so BrokenResponse is raised."""
        key = _key(call_id)
        text = bytearray()
        while not self._received[key] and (piece := await self._next()):
            text += piece.data
            if len(text) > MAX_BUFFERED_BYTES or not self._reserve(len(piece.data)):
                # This JSON-RPC response is too large to buffer, so stream it if it belongs to the requested call. If
                # its id has not arrived yet, assume that it belongs to that call: some nodes write the id last, but
                # nearly all keep a batch's order.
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
        """Read the rest of the body, so that HAProxy logs no client abort. Return the JSON-RPC errors in it that have
        no id, which is how invalid calls are refused."""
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
        """Discard a call's response that has arrived ahead of its place in the batch, and is too large to buffer.
        Return the JSON-RPC error that the client gets for that call instead."""
        call_id = piece and piece.id
        while piece and not piece.is_last:
            piece = await self._next()
        return bytearray(error_responses([call_id or "null"], OVER_BUDGET))

    def _keep(self, call_id: str | None, text: bytearray) -> None:
        if call_id is not None and self._expected[key := _key(call_id)] > 0:
            self._expected[key] -= 1
            self._received[key].append(text)
            # An error with the id null may be the node's refusal of the whole batch. Keep it for the calls that get no
            # response of their own.
            if key is None:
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
        """Return the next piece of the body; None at its end, or where it is cut off."""
        while not self._pieces and not self._ended:
            if self._scanned >= CHUNK_BYTES:
                await take_turn()
            chunk = bytes(self._http.body[self._scanned : self._scanned + CHUNK_BYTES])
            if not chunk and self._http.rest is not None:
                with suppress(OSError):
                    chunk = await self._http.rest.read(CHUNK_BYTES)
            self._scanned += len(chunk)
            self._ended = not chunk
            self._pieces += self._scanner.feed(chunk)
        return self._pieces.popleft() if self._pieces else None

    def _reserve(self, size: int) -> bool:
        # Reserve nothing if the HTTP body has been read completely, because its memory is already reserved.
        if self._http.rest is None:
            return True
        fits = self._reservation.try_grow(size)
        self._reserved += size * fits
        return fits

    def _release(self, size: int) -> None:
        if size := min(size, self._reserved):
            self._reserved -= size
            self._reservation.release(size)


def _error_in(text: bytearray) -> object:
    if len(text) > SMALL_RESPONSE_BYTES:
        return None
    error = json_field(text, "error")
    if not isinstance(error, dict):
        return None
    return error
