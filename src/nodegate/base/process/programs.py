"""Subprocesses: run with time and output limits, without a shell, in their own process group.

Standard streams are in-memory files, which work on a full disk. Pipes could block: a program need not read its input,
and its background children may keep the descriptors open.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from nodegate.base.files.memory import memory_file
from nodegate.base.files.reserve import NO_SPACE
from nodegate.base.pace import wait_at_most
from nodegate.errors import Unavailable

MAX_OUTPUT_BYTES = 64 * 1024 * 1024
"""Limit per output stream; writes beyond it fail."""
STDERR_TAIL_BYTES = 4096
"""Size of the tail of standard error that is kept; the reason for a failure is usually at the end."""
EXIT_TIMEOUT = 5.0
"""Seconds that a program has to exit after each signal."""


class ProgramResult(NamedTuple):
    """A program's result. `code` is the exit code: negative for a signal, None after a timeout.
    `output` is the beginning of its standard output, `errors` the end of its standard error."""

    code: int | None
    output: bytes
    errors: bytes


async def run(
    command: Sequence[str],
    *,
    environ: Mapping[str, str],
    stdin: bytes,
    timeout: float,
    directory: Path | None = None,
    limit: int = 0,
    end_by: Sequence[signal.Signals] = (signal.SIGKILL,),
) -> ProgramResult:
    """Run `command` and keep at most `limit` bytes of its output. After `timeout` seconds or on cancellation, its
    process group gets the `end_by` signals in turn. Raises Unavailable if it cannot be started."""
    with (
        memory_file(stdin) as source,
        memory_file(max_bytes=MAX_OUTPUT_BYTES) as output,
        memory_file(max_bytes=MAX_OUTPUT_BYTES) as errors,
    ):
        try:
            process = await asyncio.create_subprocess_exec(
                *command,
                env=environ,
                cwd=directory,
                start_new_session=True,
                stdin=source,
                stdout=output,
                stderr=errors,
            )
        except (OSError, ValueError) as error:
            reason = getattr(error, "strerror", None) or str(error)
            raise Unavailable(f"{command[0]} cannot be started: {reason}") from error
        code = None
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    code = await process.wait()
        finally:
            if process.returncode is None:
                await _terminate(process, end_by)
        return ProgramResult(
            code, _read_output(output, limit), _read_output(errors, STDERR_TAIL_BYTES, from_end=True)
        )


def spawn_detached(
    command: Sequence[str],
    *,
    stdin: int,
    log: Path | None = None,
    environ: Mapping[str, str] | None = None,
    pass_fds: Sequence[int] = (),
) -> int:
    """Start a program that outlives this process, in a session of its own: neither a signal to nodegate nor a closed
    terminal reaches it. Its output is appended to `log`. Returns its process id, which the caller reaps. Raises
    OSError."""
    output = _open_log(log)
    try:
        # Not os.posix_spawn: Pythons built against an old C library, such as conda-forge's, lack its `setsid`.
        process = subprocess.Popen(
            command,
            env=environ,
            stdin=stdin,
            stdout=output,
            stderr=output,
            pass_fds=pass_fds,
            start_new_session=True,
            restore_signals=False,
        )
    finally:
        os.close(output)
    # Otherwise Popen would warn that the process still runs, and reap it before the caller can.
    process.returncode = 0
    return process.pid


def _open_log(log: Path | None) -> int:
    """Open a program's log for appending. Falls back to /dev/null if the disk is full, so that the program still
    starts."""
    try:
        return os.open(log or os.devnull, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    except OSError as error:
        if error.errno not in NO_SPACE:
            raise
        return os.open(os.devnull, os.O_WRONLY)


async def _terminate(process: asyncio.subprocess.Process, signals: Sequence[signal.Signals]) -> None:
    for number in signals:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, number)
        if await wait_at_most(EXIT_TIMEOUT, process.wait()) is not None:
            return


def _read_output(handle: int, count: int, *, from_end: bool = False) -> bytes:
    """Read at most `count` bytes from the start or the end of the file that a subprocess wrote its output to. The
    subprocess shares the offset of `handle`, so that offset is the length of the output."""
    end = os.lseek(handle, 0, os.SEEK_CUR)
    offset = 0
    if from_end:
        offset = max(0, end - count)
    return os.pread(handle, min(count, end), offset)
