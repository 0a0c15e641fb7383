"""Starts `nodegate` without reimporting its modules each time, which is most of what a start costs.

The process is a real one with signals, files and an exit code of its own. It is forked by `preloaded.py`.
"""

from __future__ import annotations

import asyncio
import atexit
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import IO

from support.daemon import preloaded
from support.namespaces import open_network


class Started:
    """As much of `asyncio.subprocess.Process` as tests need."""

    def __init__(self, pid: int, reports: socket.socket) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._ended = asyncio.create_task(self._follow(reports))

    async def _follow(self, reports: socket.socket) -> int:
        with reports:
            self.returncode = int(await asyncio.get_running_loop().sock_recv(reports, 32))
        return self.returncode

    async def wait(self) -> int:
        """The exit code, once the process has ended; negative for a signal."""
        return await asyncio.shield(self._ended)

    def send_signal(self, number: int) -> None:
        """Raises ProcessLookupError when the process has ended."""
        if self.returncode is not None:
            raise ProcessLookupError
        os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


async def start(
    *arguments: str,
    stdout: IO[bytes],
    stderr: IO[bytes],
    stdin: IO[bytes] | None = None,
    environ: Mapping[str, str] | None = None,
) -> Started:
    """`nodegate` with these arguments, in this folder, network namespace and environment, with `environ` on top."""
    request = {
        "arguments": arguments,
        "environ": {**os.environ, **(environ or {})},
        "folder": os.getcwd(),
    }
    reports, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    reports.setblocking(False)
    with theirs, open_network() as network:
        files = (theirs, network, stdout, stderr, *([stdin] if stdin else []))
        socket.send_fds(_server(), [json.dumps(request).encode()], [file.fileno() for file in files])
    return Started(int(await asyncio.get_running_loop().sock_recv(reports, 32)), reports)


@cache
def _server() -> socket.socket:
    requests, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        command = [sys.executable, "-m", preloaded.__name__, str(theirs.fileno())]
        process = subprocess.Popen(
            command, pass_fds=[theirs.fileno()], stdin=subprocess.DEVNULL, cwd=Path(__file__).parents[2]
        )

    def end() -> None:
        requests.close()
        process.wait()

    atexit.register(end)
    return requests
