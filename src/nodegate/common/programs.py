"""Runs other programs: with limits on time and output, without a shell, in a process group of their own.

What they read and write are files in memory, which a full disk does not prevent. Not pipes: a program need not read what it
does not want, and what it leaves running in the background may hold on to what it was given.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from nodegate.common.errors import Unavailable

MOST_WRITTEN = 64 * 1024 * 1024
"""Bytes that a program can write to one file. For more it gets an error."""
ERRORS_KEPT = 4096
"""Bytes of standard error that are looked at: the last ones, because the reason is usually at the end."""
GRACE = 5.0
"""Seconds that a program has after each signal that ends it."""


class Ended(NamedTuple):
    """How a program ended. `code` is its exit code, less than 0 for a signal, None when it took too long and was ended.
    `output` is the beginning of its standard output, `errors` the end of its standard error."""

    code: int | None
    output: bytes
    errors: bytes


async def run(
    command: Sequence[str], *, environ: Mapping[str, str], stdin: bytes, timeout: float,
    directory: Path | None = None, limit: int = 0, end_by: Sequence[signal.Signals] = (signal.SIGKILL,),
) -> Ended:  # fmt: skip
    """Run `command` for at most `timeout` seconds, and keep at most `limit` bytes of its output. One that takes longer, or
    whose call is cancelled, is ended with all that it started, by these signals. Raises Unavailable when it cannot be started."""
    with _to_read(stdin) as given, _to_write() as output, _to_write() as errors:
        try:
            process = await asyncio.create_subprocess_exec(
                *command, env=environ, cwd=directory, start_new_session=True, stdin=given, stdout=output, stderr=errors
            )  # fmt: skip
        except (OSError, ValueError) as error:
            words = getattr(error, "strerror", None) or str(error)
            raise Unavailable(f"{command[0]} cannot be started: {words}") from error
        code = None
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    code = await process.wait()
        finally:
            if process.returncode is None:
                await _end(process, end_by)
        return Ended(code, _written(output, limit), _written(errors, ERRORS_KEPT, from_end=True))


def spawn_detached(
    command: Sequence[str], *, stdin: int, log: Path | None = None, environ: Mapping[str, str] | None = None,
    pass_fds: Sequence[int] = (),
) -> int:  # fmt: skip
    """Start a program that outlives this process, in a session of its own: neither a signal to nodegate nor a closed
    terminal reaches it. Its output is appended to `log`. Returns its process id, which the caller reaps. Raises OSError."""
    output = os.open(log or os.devnull, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    try:
        # Not os.posix_spawn: Pythons built against an old C library, such as conda-forge's, lack its `setsid`.
        process = subprocess.Popen(
            command, env=environ, stdin=stdin, stdout=output, stderr=output, pass_fds=pass_fds,
            start_new_session=True, restore_signals=False,
        )  # fmt: skip
    finally:
        os.close(output)
    process.returncode = 0  # or Popen would warn that it still runs, and reap it behind the caller's back
    return process.pid


async def _end(process: asyncio.subprocess.Process, signals: Sequence[signal.Signals]) -> None:
    for number in signals:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, number)
        with suppress(TimeoutError):
            async with asyncio.timeout(GRACE):
                await process.wait()
                return


@contextmanager
def _to_read(data: bytes) -> Iterator[int]:
    with _file() as handle:
        os.write(handle, data)
        os.lseek(handle, 0, os.SEEK_SET)
        yield handle


@contextmanager
def _to_write() -> Iterator[int]:
    with _file() as handle:
        os.ftruncate(handle, MOST_WRITTEN)
        fcntl.fcntl(handle, fcntl.F_ADD_SEALS, fcntl.F_SEAL_GROW)
        yield handle


def _written(handle: int, count: int, *, from_end: bool = False) -> bytes:
    """At most `count` bytes of what the program has written: it and this process share the place in the file."""
    end = os.lseek(handle, 0, os.SEEK_CUR)
    return os.pread(handle, min(count, end), max(0, end - count) if from_end else 0)


@contextmanager
def _file() -> Iterator[int]:
    handle = os.memfd_create("nodegate", os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING)
    try:
        yield handle
    finally:
        os.close(handle)
