"""What requests and responses share: heads, and bodies that are read with backpressure."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Collection, Iterable, Sequence
from itertools import repeat
from typing import Any

from multidict import CIMultiDict

from nodegate.relay.jsonrpc import Buffer

Fields = Collection[tuple[str, str]]
"""Headers or trailers, as pairs of name and value."""

MAX_HEAD_BYTES = 1_048_576
"""Generous, because HAProxy enforces the limits for clients."""

MAX_UNREAD_BYTES = 32_768
"""A connection is not read while a body has more than this in its buffer, which is outside the memory budget."""

_MAX_JOINED_BYTES = 16_384
"""Up to this size, joining a message's parts is cheaper than a vectored write."""


def parse_headers(message: bytes) -> CIMultiDict[str]:
    """The headers of a message whose head httptools has accepted. Its callback for each header would cost several times
    as much. Raises ValueError unless a space follows each name's colon, as HAProxy and the daemon write it."""
    lines = decode(message[: message.index(b"\r\n\r\n")]).split("\r\n")
    pairs: Iterable[Any] = map(str.split, lines[1:], repeat(": "), repeat(1))
    return CIMultiDict(list(pairs))


def encode_head(first_line: str, fields: Fields) -> bytes:
    """Raises ValueError if a line break in one of the texts would inject a header."""
    lines = [first_line, *map(": ".join, fields), "\r\n"]
    head = encode("\r\n".join(lines))
    if head.count(b"\n") != len(lines) or head.count(b"\r") != len(lines):
        raise ValueError("line break in an HTTP header")
    return head


def decode(text: bytes) -> str:
    """A part of a head. `encode` restores the same bytes, even if they are not UTF-8."""
    return text.decode("utf-8", "surrogateescape")


def encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def write_message(transport: asyncio.Transport, head: bytes, parts: Sequence[Buffer], length: int) -> None:
    """Write `head` and `parts` of `length` bytes with one system call, so that HAProxy wakes up once."""
    if length <= _MAX_JOINED_BYTES:
        transport.write(b"".join((head, *parts)))
    else:
        transport.writelines((head, *parts))


class Content:
    """A body as it arrives on `transport`, for one reader. `trailers` are complete once it has been read. Without a
    transport, nothing pauses or aborts its source."""

    __slots__ = ("_chunks", "_error", "_is_complete", "_paused", "_size", "_transport", "_waiter", "trailers")

    def __init__(self, transport: asyncio.Transport | None = None) -> None:
        self._is_complete = False
        self.trailers: CIMultiDict[str] | None = None
        self._transport = transport
        self._chunks: list[bytes | memoryview] = []
        self._size = 0
        self._paused = False
        self._error = ""
        self._waiter: asyncio.Future[None] | None = None

    def is_eof(self) -> bool:
        """Whether the whole body has arrived."""
        return self._is_complete

    def is_cut_off(self) -> bool:
        """Whether the rest of the body will never arrive."""
        return bool(self._error) and not self._is_complete

    def at_eof(self) -> bool:
        """Whether the whole body has been read."""
        return self._is_complete and not self._chunks

    async def read(self, max_bytes: int) -> bytes:
        """Up to `max_bytes` of what has arrived, or nothing at the end. Raises ConnectionError where the body is cut off."""
        await self._wait()
        data = b"".join(self._take(max_bytes))
        self._limit_unread()
        return data

    async def read_into(self, buffer: bytearray, max_bytes: int) -> int:
        """Like `read`, with one copy less: appends to `buffer`, and returns the number of bytes."""
        await self._wait()
        before = len(buffer)
        for chunk in self._take(max_bytes):
            buffer += chunk
        self._limit_unread()
        return len(buffer) - before

    def read_if_complete(self, max_bytes: int) -> bytes | None:
        """The rest of the body, if all of it has arrived and it has at most `max_bytes`. Most bodies are read this way."""
        if self._is_complete and self._size <= max_bytes:
            return b"".join(self._take(max_bytes))
        return None

    async def readany(self) -> bytes:
        """Like `read`, without a limit."""
        return await self.read(sys.maxsize)

    def feed(self, chunk: bytes) -> None:
        self._chunks.append(chunk)
        self._size += len(chunk)
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)  # the reader makes room before the connection is read again
        elif self._size > MAX_UNREAD_BYTES:
            self._limit_unread()

    def add_trailer(self, name: str, value: str) -> None:
        if self.trailers is None:
            self.trailers = CIMultiDict()
        self.trailers.add(name, value)

    def finish(self) -> None:
        """The whole body has arrived. The connection may go on to its next message."""
        self._is_complete = True
        if self._paused:
            self._limit_unread()
        self._wake()

    def fail(self, reason: str) -> None:
        """No more will arrive. The reader gets an error after what is buffered, unless the body is complete."""
        self._error = reason
        self._wake()

    def abandon(self) -> None:
        """Close the connection, unless the whole body has arrived."""
        if self._transport and not self._is_complete:
            self._transport.abort()

    async def _wait(self) -> None:
        """Until there is something to read, or the body has ended."""
        while not self._chunks and not self._is_complete:
            if self._error:
                raise ConnectionResetError(self._error)
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter

    def _take(self, max_bytes: int) -> list[bytes | memoryview]:
        taken = self._chunks
        self._chunks = []
        if self._size <= max_bytes:
            self._size = 0
            return taken
        data = memoryview(taken[0] if len(taken) == 1 else b"".join(taken))
        self._chunks.append(data[max_bytes:])
        self._size -= max_bytes
        return [data[:max_bytes]]

    def _limit_unread(self) -> None:
        """Pause or resume the connection. After the end of this body, it belongs to the next message."""
        is_full = self._size > MAX_UNREAD_BYTES and not self._is_complete
        if is_full == self._paused or not self._transport or self._transport.is_closing():
            return
        self._paused = is_full
        if is_full:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
