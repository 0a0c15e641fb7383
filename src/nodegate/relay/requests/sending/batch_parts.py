"""Assembles the response to a batch from its parts. A part is a group of the batch's calls that are served together."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from http import HTTPStatus
from typing import Protocol

from nodegate.haproxy.contract.errors import Style, retry_after
from nodegate.relay.cache.compression import MAX_VALUE_BYTES
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import Buffer, Response, parse_responses
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.requests.messages.bodies import CHUNK_BYTES, BodyWriter, HttpResponse
from nodegate.relay.requests.messages.responses import Responses
from nodegate.relay.requests.sending.sender import RESPONSE_HEADERS

MAX_PARSED_BYTES = 4 * 2**20
"""The longest response that is parsed at once. A longer one is scanned in chunks, so that other clients are served."""


class BatchWriter:
    """Writes the JSON array of a batch's responses to the client.

    The HTTP status is 429 only if every call was rate limited, because client libraries then resend the whole batch. So
    rate limit errors are held back until another response arrives or the batch ends."""

    def __init__(self, request: Request) -> None:
        self.body = BodyWriter(request, RESPONSE_HEADERS)
        self._begun = False
        self._rate_limited: list[Buffer] = []
        self._retry_after = 1

    def add_rate_limited(self, text: Buffer, wait: str) -> None:
        """Add the response to a rate-limited call, with its Retry-After in seconds."""
        self._rate_limited.append(text)
        seconds = int(wait) if wait.isdecimal() else 1
        self._retry_after = max(self._retry_after, seconds)

    async def add(self, text: Buffer) -> None:
        """Append to the batch's JSON array: one call's response, its first chunk, or several comma-separated
        responses."""
        before = self._rate_limited
        self._rate_limited = []
        for each in (*before, text):
            await self.body.write(b"," if self._begun else b"[")
            await self.body.write(each)
            self._begun = True

    async def end(self) -> None:
        if self._rate_limited and not self._begun:
            self.body.status = HTTPStatus.TOO_MANY_REQUESTS
            self.body.headers["retry-after"] = retry_after(Style.JSON_RPC, str(self._retry_after))
        if self._rate_limited:
            await self.add(self._rate_limited.pop())
        if self._begun:
            await self.body.write(b"]")
        await self.body.end()


class Part(Protocol):
    """The responses to some calls of a batch, in the order of the calls."""

    async def forward(self, count: int, writer: BatchWriter) -> None:
        """Write the next `count` responses. Raises OSError and OverBudget."""

    async def finish(self) -> None:
        """Read what is left of a node's response, so that HAProxy logs no client abort."""


class NodePart:
    """A part of a batch whose responses come from one HTTP response of a node.

    - `ids`: the ids of the part's calls, in order.
    - `on_streamed`: a callback for caching, used if the HTTP response is streamed. It gets each call's index and
      response, unless that response is too large for the cache or for the memory budget."""

    def __init__(
        self,
        http: HttpResponse,
        ids: Sequence[str],
        reservation: Reservation,
        on_streamed: Callable[[int, bytearray], Awaitable[None]] | None = None,
    ) -> None:
        self.parsed: list[Response] | None = None
        """The parsed response to each call. None if the node's response is too large, is still arriving or lacks a
        call; it is then scanned chunk by chunk instead."""
        if http.rest is None and len(http.body) <= MAX_PARSED_BYTES:
            self.parsed = parse_responses(http.body, ids)
        self._stream = Responses(http, ids, reservation) if self.parsed is None else None
        self._http = http
        self._ids = ids
        self._reservation = reservation
        self._on_streamed = on_streamed
        self._next = 0

    async def forward(self, count: int, writer: BatchWriter) -> None:
        indices = range(self._next, self._next + count)
        self._next += count
        if self._http.status == HTTPStatus.TOO_MANY_REQUESTS and self._http.rest is None:
            for index in indices:
                writer.add_rate_limited(await self._read(index), self._http.headers.get("retry-after", ""))
        elif self.parsed is None:
            for index in indices:
                await self._forward_streamed(index, writer)
        elif len(self._http.body) <= CHUNK_BYTES and count:
            await writer.add(b",".join([self.parsed[index].text for index in indices]))
        else:
            for index in indices:
                await writer.add(self.parsed[index].text)

    async def finish(self) -> None:
        if self._stream is not None:
            await self._stream.finish()

    async def _read(self, index: int) -> Buffer:
        if self.parsed is not None:
            return self.parsed[index].text
        assert self._stream is not None
        return b"".join([chunk async for chunk in self._stream.for_call(self._ids[index])])

    async def _forward_streamed(self, index: int, writer: BatchWriter) -> None:
        assert self._stream is not None
        copy = bytearray() if self._on_streamed else None
        write = writer.add
        with self._reservation.budget.reserve(self._reservation.client) as copied:
            async for chunk in self._stream.for_call(self._ids[index]):
                await write(chunk)
                write = writer.body.write
                if copy is not None and len(copy) < MAX_VALUE_BYTES and copied.try_grow(len(chunk)):
                    copy += chunk
                else:
                    copy = None
                    copied.release()
            if self._on_streamed and copy is not None:
                await self._on_streamed(index, copy)
