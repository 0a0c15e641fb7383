"""`subprocess` for `nodegate` and `python`, without the second or two that their imports take.

A test of what a program imports, or of how the interpreter starts and ends, needs a usual subprocess.
"""

from __future__ import annotations

import os
import select
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, Self

from support import TEST_TIMEOUT
from support.daemon.forking import MAX_REPORT_BYTES, request_fork
from support.daemon.starting import fork_server, start_server

_PYTHON_SERVER: list[str] = []


class Forked:
    """As much of `subprocess.Popen` as tests need, for a process from a fork server. The command begins with `nodegate` or
    `python`. A stream is a file, `subprocess.PIPE`, or by default this process's own."""

    def __init__(
        self,
        command: Sequence[str | Path],
        *,
        stdin: IO[Any] | int | None = None,
        stdout: IO[Any] | int | None = None,
        stderr: IO[Any] | int | None = None,
        text: bool = False,
        env: Mapping[str, str] = os.environ,
    ) -> None:
        program, *arguments = map(str, command)
        self.returncode: int | None = None
        self.stdin = self.stdout = self.stderr = None
        with ExitStack() as theirs:
            files = []
            for name, stream, usual in (("stdout", stdout, 1), ("stderr", stderr, 2), ("stdin", stdin, 0)):
                if stream != subprocess.PIPE:
                    files.append(usual if stream is None else stream.fileno())
                    continue
                reading, writing = os.pipe()
                own, mode, other = (writing, "w", reading) if name == "stdin" else (reading, "r", writing)
                setattr(self, name, os.fdopen(own, mode, 1) if text else os.fdopen(own, f"{mode}b"))
                theirs.callback(os.close, other)
                files.append(other)
            server = {"nodegate": fork_server, "python": python_server}[program]()
            self._reports = request_fork(server, arguments, env, files)
        self.pid = int(self._reports.recv(MAX_REPORT_BYTES))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.communicate()

    def poll(self, within: float = 0) -> int | None:
        if self.returncode is None and select.select([self._reports], [], [], within)[0]:
            with self._reports:
                self.returncode = int(self._reports.recv(MAX_REPORT_BYTES))
        return self.returncode

    def wait(self, timeout: float = TEST_TIMEOUT) -> int:
        code = self.poll(timeout)
        assert code is not None, f"process {self.pid} does not end"
        return code

    def communicate(self, timeout: float = TEST_TIMEOUT) -> tuple[Any, Any]:
        """Close the pipes, and return the rest of the output. What goes to standard error must fit into its pipe."""
        if self.stdin:
            self.stdin.close()
        out, err = map(_rest_of, (self.stdout, self.stderr))
        self.wait(timeout)
        return out, err

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _rest_of(pipe: IO[Any] | None) -> Any:
    if pipe is None or pipe.closed:
        return None
    with pipe:
        return pipe.read()


def run_forked(
    *command: str | Path, stdin: str | bytes = "", **options: Any
) -> subprocess.CompletedProcess[Any]:
    """Run a command to its end. Its output is captured, as text unless `stdin` is bytes."""
    mode = "w+" if isinstance(stdin, str) else "w+b"
    with TemporaryFile(mode) as given, TemporaryFile(mode) as out, TemporaryFile(mode) as err:
        given.write(stdin)
        given.seek(0)
        with Forked(command, **{"stdin": given, "stdout": out, "stderr": err} | options) as process:
            try:
                code = process.wait()
            finally:
                process.kill()
        out.seek(0)
        err.seek(0)
        return subprocess.CompletedProcess(command, code, out.read(), err.read())


def python_server() -> str:
    """The path of the fork server for `python`, which is started unless this process has been given one."""
    if not _PYTHON_SERVER:
        use_python_server(start_server("preloaded_python", ""))
    return _PYTHON_SERVER[0]


def use_python_server(path: str) -> None:
    """Share another process's fork server."""
    _PYTHON_SERVER[:] = [path]
