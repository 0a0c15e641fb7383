"""`subprocess` for `nodegate` and `python`, without the second or two that their imports take.

A test of what a program imports, or of how the interpreter starts and ends, needs a usual subprocess.
"""

from __future__ import annotations

import os
import select
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from support import TEST_TIMEOUT
from support.daemon.forking import MAX_REPORT_BYTES, request_fork
from support.daemon.starting import _start_server, fork_server

_PYTHON_SERVER: list[str] = []


class Forked(subprocess.Popen[Any]):
    """A process from a fork server. The command begins with `nodegate` or `python`. Of `Popen`'s options, it has the standard
    streams and `env`."""

    def _execute_child(self, command: Sequence[str | Path], *options: Any) -> None:
        program, *arguments = map(str, command)
        server = {"nodegate": fork_server, "python": python_server}[program]()
        environ: Mapping[str, str] = options[5] or os.environ
        pipes = stdin, _, _, stdout, _, stderr = options[9:15]
        files = [usual if file == -1 else file for file, usual in ((stdout, 1), (stderr, 2), (stdin, 0))]
        self._reports = request_fork(server, arguments, environ, files)
        self._close_pipe_fds(*pipes)
        self.pid = int(self._reports.recv(MAX_REPORT_BYTES))

    def poll(self) -> int | None:
        return self._exit_code(0)

    def wait(self, timeout: float | None = None) -> int:
        if (code := self._exit_code(timeout)) is None:
            raise subprocess.TimeoutExpired(self.args, timeout or 0)
        return code

    def _exit_code(self, within: float | None) -> int | None:
        if self.returncode is None and select.select([self._reports], [], [], within)[0]:
            with self._reports:
                self.returncode = int(self._reports.recv(MAX_REPORT_BYTES))
        return self.returncode


def run_forked(
    *command: str | Path, stdin: str | bytes = "", **options: Any
) -> subprocess.CompletedProcess[Any]:
    """Run a command to its end. Its output is captured, as text unless `stdin` is bytes."""
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with Forked(command, text=isinstance(stdin, str), **streams | options) as process:
        try:
            out, err = process.communicate(stdin, TEST_TIMEOUT)
        finally:
            process.kill()
    return subprocess.CompletedProcess(command, process.returncode, out, err)


def python_server() -> str:
    """The path of the fork server for `python`, which is started unless this process has been given one."""
    if not _PYTHON_SERVER:
        use_python_server(_start_server("preloaded_python", ""))
    return _PYTHON_SERVER[0]


def use_python_server(path: str) -> None:
    """Share another process's fork server."""
    _PYTHON_SERVER[:] = [path]
