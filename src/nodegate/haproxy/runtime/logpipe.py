"""The access log's pipe, its writer process, and the rotation of all logs.

HAProxy does not write the log file itself, because it would clear O_APPEND, which breaks rotation by truncation. It
writes to a pipe, from which a separate process (logwriter.py) appends to the file. That process outlives the daemon,
and exits when the last HAProxy process has closed the pipe. It is a named pipe, so that a killed writer can be replaced
while HAProxy runs."""

from __future__ import annotations

import fcntl
import os
import select
import shutil
import signal
import sys
import termios
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from nodegate.base.process.programs import spawn_detached
from nodegate.errors import Unavailable
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime import logwriter
from nodegate.haproxy.runtime.alive import alive, find_processes, send_signal
from nodegate.haproxy.runtime.watchdog import HangDetector

PIPE_BYTES = 1_048_576
"""The capacity of the access log's pipe. HAProxy drops lines that do not fit, instead of waiting."""


def start_child_writer(paths: Paths) -> tuple[int, int]:
    """Start the log writer as a child of this process. Returns HAProxy's end of the pipe and the writer's pid."""
    # This file lock marks a log writer as running. It is taken before the pipe is created, or the daemon's periodic
    # check might find a pipe without a reader, and start a second log writer.
    with _lock(paths.lost_lines):
        reader, lines = _new_pipe(paths.log_pipe)
        try:
            return lines, _spawn_writer(reader, paths)
        except OSError:
            os.close(lines)
            raise
        finally:
            os.close(reader)


def start_detached_writer(paths: Paths) -> int:
    """Start the log writer as an orphan, and return HAProxy's end of the pipe. The writer must not be a child of this
    process, which is about to become HAProxy's master: the master expects no children but its own workers."""
    with _lock(paths.lost_lines):
        reader, lines = _new_pipe(paths.log_pipe)
        if (child := os.fork()) == 0:
            try:
                _spawn_writer(reader, paths)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
    os.close(reader)
    return lines


def has_writer(lost: Path) -> bool | None:
    """Whether the access log's writer process is running. It holds a lock on the file `lost`, in which it counts lost
    lines. Return None if that file is missing. Blocks."""
    try:
        with lost.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except FileNotFoundError:
        return None
    return False


def _new_pipe(path: Path) -> tuple[int, int]:
    """Create a named pipe and return both ends. On a full disk, use an anonymous one so that HAProxy can still
    start."""
    try:
        path.unlink(missing_ok=True)
        os.mkfifo(path, 0o600)
        reader = _reading_end(path)
        lines = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    except OSError:
        reader, lines = os.pipe()
    fcntl.fcntl(lines, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    return reader, lines


def _reading_end(path: Path) -> int:
    # Without O_NONBLOCK, opening a named pipe blocks until some process opens it for writing.
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    os.set_blocking(reader, True)
    return reader


def _spawn_writer(reader: int, paths: Paths) -> int:
    with _lock(paths.lost_lines) as lock:
        return spawn_detached(
            [sys.executable, "-I", "-S", logwriter.__file__, str(paths.access_log), str(paths.lost_lines)],
            stdin=reader,
            pass_fds=() if lock is None else (lock,),
        )


@contextmanager
def _lock(lost: Path) -> Iterator[int | None]:
    """Take the file lock that marks a log writer as running, and yield its descriptor, or None if the disk is full. The
    writer inherits the descriptor, so it counts as running from the moment it is spawned."""
    try:
        handle = os.open(lost, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError:
        yield None
        return
    try:
        fcntl.flock(handle, fcntl.LOCK_SH)
        yield handle
    finally:
        os.close(handle)


MAX_ROTATED_LOGS = 3
"""The number of rotated access logs that are kept, as NAME.1 (the newest) to NAME.3."""

MAX_OUTPUT_BYTES = 5_000_000
"""The size at which HAProxy's and the relay's own logs are rotated. One older file of each is kept."""

MAX_STRAY_LINES = 1000
"""The most access log lines that HAProxy may drop between two checks before the gateway reports a fault. If the pipe is
backed up, any dropped line is a fault. A few drops are normal on a busy machine, because a thread drops its line if
another thread is preempted while writing."""

LOSS_NOTE_SECONDS = 3600.0
"""Seconds for which `status` mentions that HAProxy has dropped a line."""

LOSS_REPORT_SECONDS = 60.0
"""Seconds for which the gateway reports a fault after the disk or the writer has lost lines."""


class AccessLog:
    """Supervises the log writer, and rotates the access log at `limit` bytes. It also rotates HAProxy's and the relay's
    own logs."""

    def __init__(self, paths: Paths, limit: int) -> None:
        self._paths = paths
        self._log = paths.access_log
        self._lost = paths.lost_lines
        self._limit = limit
        self._reader = -1
        self._writer: int | None = None
        self._hang: HangDetector | None = None
        self._dropped: dict[int, int] = {}
        self._dropped_at = 0.0
        self._overrun_at = 0.0
        self._written: list[int] = []
        """The mtimes of the access log and of the counter of lost lines at the last check. A change shows that the log
        writer is not hung."""
        self.faults: tuple[str, ...] = ()
        """The problems with logging that the last check has found."""

    def look(self) -> bool:
        """Run the periodic check of logging: restart the log writer if it has died or hangs, rotate logs that are too
        large, and record lost lines in `faults`. Return True if the writer was restarted. Blocks."""
        faults = []
        restarted = False
        try:
            restarted = self._ensure_writer()
            rotate(self._log, self._limit, self._lost)
        except Unavailable as error:
            faults.append(str(error))
        except OSError as error:
            faults.append(f"lines of {self._log} are lost: its writer cannot be started: {error.strerror}")
        for output in (self._paths.log, self._paths.relay_log):
            try:
                rotate(output, MAX_OUTPUT_BYTES, keep=1)
            except Unavailable as error:
                faults.append(str(error))
        now = time.time()
        if self._lost_lines() and now - self._lost.stat().st_mtime < LOSS_REPORT_SECONDS:
            faults.append(f"lines of {self._log} are lost: writing to the disk fails")
        if now - self._overrun_at < LOSS_REPORT_SECONDS:
            faults.append(
                f"lines of {self._log} are lost: its writer does not keep up with HAProxy, or hangs"
            )
        self.faults = tuple(faults)
        return restarted

    def inherit(self, previous: AccessLog) -> None:
        """Take over the log pipe and the writer process from the instance that this one replaces. They would otherwise
        never be closed and reaped."""
        self._reader = previous._reader
        self._writer = previous._writer

    def dropped(self, worker: int, lines: int) -> None:
        """Record how many lines this HAProxy worker has dropped so far."""
        # Drops by the first worker that this daemon sees do not count as new, because they may be long past.
        new = lines - self._dropped.get(worker, 0 if self._dropped else lines)
        self._dropped[worker] = lines
        if new > 0:
            self._dropped_at = time.time()
            if new > MAX_STRAY_LINES or self._waiting_bytes() > PIPE_BYTES // 2:
                self._overrun_at = self._dropped_at

    def note(self) -> str | None:
        """Return the note for `nodegate status` if HAProxy has recently dropped access log lines; otherwise None."""
        if time.time() - self._dropped_at > LOSS_NOTE_SECONDS:
            return None
        return f"HAProxy has dropped {sum(self._dropped.values()):,} lines of the access log under load; bills and bans do not depend on them"

    def lost_lines(self) -> int:
        """Return the number of access log lines that were lost because a disk write failed, or because HAProxy has
        dropped them. Blocks."""
        return self._lost_lines() + sum(self._dropped.values())

    def _ensure_writer(self) -> bool:
        """Start a new log writer process if the previous one has died while HAProxy runs. Return True if one was
        started. Raises OSError."""
        self._hold_pipe()
        if self._reader < 0:
            return False
        self._kill_frozen_writer()
        # A hang-up on the pipe means that HAProxy has exited, so no writer is needed.
        is_abandoned = self._pipe_has(select.POLLHUP)
        if has_writer(self._lost) is not False or is_abandoned:
            return False
        if self._writer is not None:
            # This call reaps the dead writer process.
            alive(self._writer)
        reader = _reading_end(self._paths.log_pipe)
        try:
            self._writer = _spawn_writer(reader, self._paths)
        finally:
            os.close(reader)
        return True

    def _kill_frozen_writer(self) -> None:
        """Kill the log writer if it hangs while lines wait in the pipe. The lines stay there for the next writer."""
        written = [file.stat().st_mtime_ns for file in (self._log, self._lost) if file.exists()]
        progressed = written != self._written
        self._written = written
        if progressed or not self._pipe_has(select.POLLIN):
            self._hang = None
            return
        self._hang = self._hang or HangDetector(find_processes(Path(logwriter.__file__).name, self._lost))
        if self._hang.sample() is not None:
            send_signal(self._hang.pids, signal.SIGKILL)
            self._hang = None

    def _hold_pipe(self) -> None:
        """Keep the access log's pipe open for reading, so that HAProxy's lines wait in it if the log writer dies. Each
        start of HAProxy creates a new pipe, which is then opened in place of the old one."""
        with suppress(OSError):
            if os.path.samestat(os.stat(self._paths.log_pipe), os.fstat(self._reader)):
                return
        if self._reader >= 0:
            os.close(self._reader)
        try:
            self._reader = _reading_end(self._paths.log_pipe)
        # HAProxy has not started yet, or its master has outlived the upgrades from a release without the named pipe.
        except FileNotFoundError:
            self._reader = -1

    def _waiting_bytes(self) -> int:
        if self._reader < 0:
            return 0
        return int.from_bytes(fcntl.ioctl(self._reader, termios.FIONREAD, bytes(4)), sys.byteorder)

    def _pipe_has(self, event: int) -> bool:
        poll = select.poll()
        poll.register(self._reader, select.POLLIN)
        return any(happened & event for _, happened in poll.poll(0))

    def _lost_lines(self) -> int:
        try:
            return int(self._lost.read_text("ascii"))
        except (OSError, ValueError):
            # The counter file does not exist until HAProxy has been started once.
            return 0


def rotate(log: Path, limit: int, lost: Path | None = None, *, keep: int = MAX_ROTATED_LOGS) -> bool:
    """Rotate `log` if it exceeds `limit` bytes, and return True if so. Raises Unavailable on a disk failure, and leaves
    all logs unchanged.

    - `lost`: the file that a running log writer locks. If it is locked, the log is renamed and the writer reopens it,
      which loses no line. Otherwise the log is copied and truncated.
    - `keep`: the number of rotated files to keep."""
    draft = log.with_name(f"{log.name}.new")
    try:
        if not log.exists() or log.stat().st_size <= limit:
            return False
        follows = lost is not None and bool(has_writer(lost))
        if not follows:
            shutil.copyfile(log, draft)
            draft.chmod(0o600)
        for number in range(keep, 1, -1):
            older = _numbered(log, number - 1)
            if older.exists():
                older.replace(_numbered(log, number))
        if follows:
            log.replace(_numbered(log, 1))
            os.close(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600))
        else:
            draft.replace(_numbered(log, 1))
            # Truncating leaves no hole, because the log is written in append mode.
            os.truncate(log, 0)
    except OSError as error:
        with suppress(OSError):
            draft.unlink(missing_ok=True)
        raise Unavailable(f"{log} cannot be rotated: {error.strerror}") from error
    return True


def _numbered(log: Path, number: int) -> Path:
    return log.with_name(f"{log.name}.{number}")
