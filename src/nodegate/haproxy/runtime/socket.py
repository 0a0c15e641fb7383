"""Client for HAProxy's runtime socket: many commands per connection, with limits on time and size."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from nodegate.errors import Malformed, Unavailable
from nodegate.haproxy.protocol.wire import PROMPT, SESSION_SETUP, split_replies, worker_command

READ_TIMEOUT = 10.0
"""Seconds to wait for the next data from the runtime socket. Replies trickle in while HAProxy works through thousands
of commands."""

TOTAL_TIMEOUT = 120.0
"""The timeout in seconds for a whole batch of runtime commands. 30,000 commands take 8 seconds, or 40 on an overloaded
machine."""

MAX_BYTES = 256 * 1024 * 1024
"""The limit on the total size of HAProxy's replies to one batch of commands. A report on 10,000 servers has 4 MB."""

_CHUNK_BYTES = 256 * 1024


class RuntimeSocket:
    """Sends commands to the HAProxy that listens at `path`. Holds no connection between calls."""

    def __init__(self, path: Path, *, timeout: float = READ_TIMEOUT) -> None:
        self.path = path
        self._timeout = timeout

    async def send(self, commands: Sequence[str]) -> tuple[str, ...]:
        """Send the commands over one connection, and return their replies in order. A refused command does not raise,
        so the caller must check each reply. Raises Unavailable if HAProxy is unreachable or too slow."""
        if not commands:
            return ()
        lines = [*SESSION_SETUP, *commands]
        request = "".join(f"{line}\n" for line in lines).encode()
        data = await self._exchange(request, len(lines))
        try:
            return split_replies(data, len(lines))[len(SESSION_SETUP) :]
        except Malformed as error:
            raise Unavailable(f"{error} on {self.path}") from error

    async def ask(self, command: str) -> str:
        """Send one command in non-interactive mode, as the master socket requires, and return the reply. Raises
        Unavailable if HAProxy is unreachable or too slow."""
        return (await self._exchange(f"{command}\n".encode(), None)).decode(errors="replace")

    async def scan(self, command: str, consume: Callable[[bytes], None]) -> None:
        """Send one command, and stream its reply of any size to `consume`, in chunks of whole lines. Raises
        Unavailable."""
        async with self._connected(f"{command}\n".encode(), half_close=True) as reader:
            rest = b""
            while chunk := await self._chunk(reader):
                lines, _, rest = (rest + chunk).rpartition(b"\n")
                consume(lines)
                # Other tasks must get a turn, and reading buffered data does not yield to the event loop.
                await asyncio.sleep(0)

    async def _exchange(self, request: bytes, prompts: int | None) -> bytes:
        """Send `request` to HAProxy, and return the raw replies. `prompts` is the number of replies to wait for, each
        of which ends with a prompt. With None, read until EOF."""
        async with self._connected(request, half_close=prompts is None) as reader:
            return await self._read(reader, prompts)

    @asynccontextmanager
    async def _connected(self, request: bytes, *, half_close: bool) -> AsyncIterator[asyncio.StreamReader]:
        try:
            async with asyncio.timeout(TOTAL_TIMEOUT):
                reader, writer = await asyncio.open_unix_connection(self.path, limit=_CHUNK_BYTES)
                try:
                    # Awaiting the write could deadlock, because HAProxy stops reading commands until its replies are
                    # read.
                    writer.write(request)
                    if half_close:
                        writer.write_eof()
                    yield reader
                finally:
                    # The connection is aborted, because `close` would wait for unsent commands.
                    writer.transport.abort()
        except TimeoutError as error:
            raise Unavailable(f"HAProxy does not respond on {self.path}") from error
        except (FileNotFoundError, ConnectionRefusedError) as error:
            raise Unavailable(f"HAProxy is not running: nothing listens on {self.path}") from error
        except OSError as error:
            raise Unavailable(f"lost HAProxy on {self.path}: {error.strerror or error}") from error

    async def _chunk(self, reader: asyncio.StreamReader) -> bytes:
        async with asyncio.timeout(self._timeout):
            return await reader.read(_CHUNK_BYTES)

    async def _read(self, reader: asyncio.StreamReader, prompts: int | None) -> bytes:
        data = bytearray()
        seen = 0
        while prompts is None or seen < prompts:
            chunk = await self._chunk(reader)
            if not chunk:
                break
            overlap = max(0, len(data) - len(PROMPT) + 1)  # a prompt may be split between two reads
            data += chunk
            seen += data.count(PROMPT, overlap)
            if len(data) > MAX_BYTES:
                raise Unavailable(f"HAProxy sent more than {MAX_BYTES} bytes on {self.path}")
        return bytes(data)


class WorkerSocket:
    """Sends commands to the worker `pid` through the `master`'s socket. An old worker has no socket of its own."""

    def __init__(self, master: RuntimeSocket, pid: int) -> None:
        self._master = master
        self._pid = pid

    async def send(self, commands: Sequence[str]) -> tuple[str, ...]:
        """Send the commands to the worker one by one, and return their replies. The replies have no severity prefix, so
        errors are not marked. Raises Unavailable."""
        return tuple([await self._master.ask(worker_command(self._pid, each)) for each in commands])
