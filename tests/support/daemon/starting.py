"""Starts `nodegate` without reimporting its modules each time, which is most of what a start costs.

The process is a real one with signals, files and an exit code of its own. It is forked by `preloaded.py`, and a daemon's relay by
`preloaded_relay.py`.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import IO

from support.daemon import forking
from support.daemon.forking import MAX_REPORT_BYTES, request_fork

RELAY_COMMAND_BYTES = 200

_ENVIRON = dict(os.environ)
"""The servers' environment. It lacks the changes of the test that happens to need them first."""
_SERVER: list[str] = []


class Started:
    """As much of `asyncio.subprocess.Process` as tests need."""

    def __init__(self, pid: int, reports: socket.socket) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._ended = asyncio.create_task(self._follow(reports))

    async def _follow(self, reports: socket.socket) -> int:
        with reports:
            self.returncode = int(await asyncio.get_running_loop().sock_recv(reports, MAX_REPORT_BYTES))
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
    files = [file.fileno() for file in (stdout, stderr, *([stdin] if stdin else []))]
    reports = request_fork(fork_server(), arguments, {**os.environ, **(environ or {})}, files)
    reports.setblocking(False)
    return Started(int(await asyncio.get_running_loop().sock_recv(reports, MAX_REPORT_BYTES)), reports)


def fork_server() -> str:
    """The path of the fork server for `nodegate`, which is started unless this process has been given one."""
    if not _SERVER:
        use_fork_server(start_server("preloaded", start_server("preloaded_relay", " " * RELAY_COMMAND_BYTES)))
        client = Path(forking.__file__).with_name("stand_in.py")
        program = forked_nodegate()
        program.write_text(
            f'#!/bin/sh\nexec {shlex.join((sys.executable, "-IS", str(client), _SERVER[0]))} "$@"\n'
        )
        program.chmod(0o755)
    return _SERVER[0]


def forked_nodegate() -> Path:
    """An executable `nodegate` that uses the fork server. Its folder has no other programs."""
    return Path(fork_server()).with_name("nodegate")


def use_fork_server(path: str) -> None:
    """Share another process's fork server."""
    _SERVER[:] = [path]


def start_server(module: str, argument: str) -> str:
    """Start a fork server, and return the path of its socket."""
    folder = tempfile.mkdtemp(prefix="ngf-")
    path = f"{folder}/requests"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as requests:
        requests.bind(path)
        process = subprocess.Popen(
            [sys.executable, "-m", forking.__name__, f"{__package__}.{module}", argument],
            stdin=requests,
            cwd=Path(__file__).parents[2],
            env=_ENVIRON,
        )

    def end() -> None:
        process.kill()
        process.wait()
        shutil.rmtree(folder, ignore_errors=True)

    atexit.register(end)
    return path
