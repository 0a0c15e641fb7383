"""The code that the HTTP client and server share: headers, and bodies that are read with backpressure."""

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
"""The size limit for a message's first line and headers. It is generous, because HAProxy enforces the clients'
limits."""

MAX_UNREAD_BYTES = 32_768
"""The unread bytes of a body above which its connection is paused. These bytes are outside the memory budget."""

_MAX_JOINED_BYTES = 16_384
"""Up to this size, joining a message's parts is cheaper than a vectored write."""


def parse_headers(message: bytes) -> CIMultiDict[str]:
    """Parse the headers of a message that httptools has already validated. This is several times cheaper than
    httptools' callback for each header.

    Raises ValueError unless a space follows each name's colon, as HAProxy and the daemon write it."""
    lines = decode(message[: message.index(b"\r\n\r\n")]).split("\r\n")
    pairs: Iterable[Any] = map(str.split, lines[1:], repeat(": "), repeat(1))
    return CIMultiDict(list(pairs))


def encode_head(first_line: str, fields: Fields) -> bytes:
    """Encode an HTTP message's first line and headers. Raises ValueError if a line break in them would inject a
    header."""
    lines = [first_line, *map(": ".join, fields), "\r\n"]
    head = encode("\r\n".join(lines))
    if head.count(b"\n") != len(lines) or head.count(b"\r") != len(lines):
        raise ValueError("line break in an HTTP header")
    return head


def decode(text: bytes) -> str:
    """Decode a request target or headers losslessly: `encode` restores the same bytes, even if they are not UTF-8."""
    return text.decode("utf-8", "surrogateescape")


def encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def write_message(transport: asyncio.Transport, head: bytes, parts: Sequence[Buffer], length: int) -> None:
    """Write a message's head and body with one system call, so that HAProxy wakes up once. `length` is the body's
    size."""
    if length <= _MAX_JOINED_BYTES:
        transport.write(b"".join((head, *parts)))
    else:
        transport.writelines((head, *parts))


class Content:
    """An HTTP body that one reader consumes as it arrives. If a transport is given, it is paused while too much is
    unread, and aborted if the body is abandoned."""

    __slots__ = ("_chunks", "_error", "_is_complete", "_paused", "_size", "_transport", "_waiter", "trailers")

    def __init__(self, transport: asyncio.Transport | None = None) -> None:
        self._is_complete = False
        self.trailers: CIMultiDict[str] | None = None
        """The message's trailers, if any. They are complete once the body has been read."""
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
        """Wait for data, and return up to `max_bytes`; empty at the body's end. Raises ConnectionError if it is cut
        off."""
        await self._wait()
        data = b"".join(self._take(max_bytes))
        self._limit_unread()
        return data

    async def read_into(self, buffer: bytearray, max_bytes: int) -> int:
        """Append up to `max_bytes` of the body to a buffer, and return their number. This makes one copy less than
        `read`."""
        await self._wait()
        before = len(buffer)
        for chunk in self._take(max_bytes):
            buffer += chunk
        self._limit_unread()
        return len(buffer) - before

    def read_if_complete(self, max_bytes: int) -> bytes | None:
        """Return the rest of the body without waiting, or None if it is incomplete or exceeds `max_bytes`. This is the
        fast path for most bodies."""
        if self._is_complete and self._size <= max_bytes:
            return b"".join(self._take(max_bytes))
        return None

    async def readany(self) -> bytes:
        """Wait for data, and return all that has arrived; empty at the body's end."""
        return await self.read(sys.maxsize)

    def feed(self, chunk: bytes) -> None:
        self._chunks.append(chunk)
        self._size += len(chunk)
        if self._waiter is not None and not self._waiter.done():
            # Wake the waiting reader. The connection need not be paused, because that reader takes the data before the
            # socket is read again.
            self._waiter.set_result(None)
        elif self._size > MAX_UNREAD_BYTES:
            self._limit_unread()

    def add_trailer(self, name: str, value: str) -> None:
        if self.trailers is None:
            self.trailers = CIMultiDict()
        self.trailers.add(name, value)

    def finish(self) -> None:
        """Mark the body as complete, and let the connection go on to its next message."""
        self._is_complete = True
        if self._paused:
            self._limit_unread()
        self._wake()

    def fail(self, reason: str) -> None:
        """Mark the body as cut off, unless it is complete. The reader gets the buffered data, and then an error."""
        self._error = reason
        self._wake()

    def abandon(self) -> None:
        """Close the connection, unless the whole body has arrived."""
        if self._transport and not self._is_complete:
            self._transport.abort()

    async def _wait(self) -> None:
        """Wait until there is something to read, or the body has ended."""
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
        """Pause the connection while too much of the body is unread, and resume it otherwise. Once the whole body has
        arrived, always resume, so that the connection can receive its next message."""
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
