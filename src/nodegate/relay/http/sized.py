"""Responses for clients that parse HTTP by hand: each has a Content-Length, and ends with a newline."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import IO

from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import Buffer
from nodegate.relay.memory.budget import Reservation

SPOOL_BYTES = 2 * 2**30
"""The disk space in which one relay process may buffer responses to learn their Content-Length. It is sized so that one
client's share holds a hundred raw Bitcoin blocks."""

_READ_BYTES = 65_536


class SizedRequest(Request):
    """Wraps a request so that its response gets a Content-Length, by buffering one of unknown length on disk.

    - `directory`: where the temporary file is created.
    - `space`: the client's share of the disk space for such files. If that share or the disk is full, the response is
      sent chunked instead.
    - `resources`: the exit stack that closes the file, and releases its disk space."""

    __slots__ = ("_directory", "_file", "_held", "_request", "_resources", "_size", "_space")

    def __init__(self, request: Request, directory: Path, space: Reservation, resources: ExitStack) -> None:
        super().__init__(
            request._connection, request.method, request.raw_path, request.headers, request.content
        )
        self._request = request
        self._directory = directory
        self._space = resources.enter_context(space)
        self._resources = resources
        self._held: tuple[int, Mapping[str, str]] | None = None
        """The response's status and headers, while they are held back until the body's length is known."""
        self._file: IO[bytes] | None = None
        self._size = 0

    async def respond(self, status: int, headers: Mapping[str, str], *parts: Buffer) -> None:
        self.has_started = True
        last = parts[-1][-1:] if parts else b""
        await self._request.respond(status, headers, *parts, _missing_newline(headers, bytes(last)))

    def start(self, status: int, headers: Mapping[str, str], length: int | None = None) -> None:
        self.has_started = True
        if length is None:
            self._held = (status, headers)
        else:
            self._request.start(status, headers, length)

    async def write(self, data: Buffer) -> None:
        if self._held is not None and self._spool(data):
            return
        await self._send_held(None)
        await self._request.write(data)

    async def end(self, trailers: Mapping[str, str] | None = None) -> None:
        newline = b""
        if self._held is not None and self._size:
            newline = _missing_newline(self._held[1], self._read(self._size - 1))
        await self._send_held(self._size + len(newline))
        await self._request.write(newline)
        await self._request.end(trailers)

    def _spool(self, data: Buffer) -> bool:
        """Append data to the response's temporary file. Return False if there is no space."""
        if not self._space.try_grow(len(data)):
            return False
        try:
            if self._file is None:
                opened = tempfile.TemporaryFile(dir=self._directory, buffering=0)  # noqa: SIM115
                self._file = self._resources.enter_context(opened)
            is_whole = self._file.write(data) == len(data)
        except OSError:
            return False
        if not is_whole:
            return False
        self._size += len(data)
        # This hook charges the client's API key. It also runs for data that is only buffered on disk, so that calls are
        # charged as their responses arrive.
        if self._request.before_write is not None:
            self._request.before_write()
        return True

    def _read(self, offset: int) -> bytes:
        assert self._file is not None
        return os.pread(self._file.fileno(), min(_READ_BYTES, self._size - offset), offset)

    async def _send_held(self, length: int | None) -> None:
        if self._held is None:
            return
        self._request.start(*self._held, length)
        self._held = None
        for offset in range(0, self._size, _READ_BYTES):
            await self._request.write(self._read(offset))


def _missing_newline(headers: Mapping[str, str], last_byte: bytes) -> bytes:
    if last_byte in {b"", b"\n"} or "content-encoding" in headers:
        return b""
    return b"\n"
