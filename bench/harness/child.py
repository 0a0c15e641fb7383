"""Child processes that isolate part of a benchmark from the measuring code. The protocol is one line each way."""

from __future__ import annotations

import asyncio
import sys

from bench.harness.environment import clean_environment
from nodegate.errors import Unavailable

MAX_LINE_BYTES = 16 * 1024 * 1024
"""Large, because a report names every node that responded."""


class Child:
    """The parent's side of `python -m MODULE ARGUMENTS…`."""

    def __init__(self, module: str, *arguments: str) -> None:
        self._command = (sys.executable, "-m", module, *arguments)
        self._process: asyncio.subprocess.Process | None = None

    async def start(self) -> None:
        """Start the process without waiting for it to be ready."""
        self._process = await asyncio.create_subprocess_exec(
            *self._command,
            limit=MAX_LINE_BYTES,
            env=clean_environment(),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )

    async def request(self, line: str = "") -> str:
        """Send a line and return the response. Raises Unavailable if the child has exited."""
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.write(f"{line}\n".encode())
        return await self.read_line()

    async def read_line(self) -> str:
        """Read the next line. Raises Unavailable if the child has exited."""
        assert self._process is not None
        assert self._process.stdout is not None
        line = await self._process.stdout.readline()
        if not line:
            raise Unavailable(f"{self._command[2]} exited too early")
        return line.decode()

    async def finish(self) -> str:
        """Close its stdin, wait for it to exit, and return its remaining output."""
        assert self._process is not None
        # Without an input, Python 3.11 leaves the child's stdin open.
        out, _ = await self._process.communicate(b"")
        return out.decode()

    async def kill(self) -> None:
        assert self._process is not None
        if self._process.returncode is None:
            self._process.kill()
        await self._process.communicate()
