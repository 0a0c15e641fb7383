"""A small program that appends HAProxy's lines to the access log: `logwriter.py LOG LOST`

It keeps running when the daemon stops, and so imports nothing from nodegate. It exits with the last HAProxy worker.
HAProxy's start and stop notices arrive on the same pipe, and are dropped. Lines that do not fit on the disk are counted
in the file LOST."""

from __future__ import annotations

import fcntl
import os
import sys
import time

READ_INTERVAL = 0.02
"""Seconds between reads from the log pipe under heavy traffic. Waking this process for every line would cost HAProxy
more than writing the line. The pipe is large enough to bridge this pause at up to 50,000 requests per second."""

QUIET_FACTOR = 5
"""The factor by which the log writer lengthens its pause between reads under light traffic, to save the CPU that
wake-ups cost. The pipe can bridge the longer pause even if traffic jumps to 20,000 requests per second."""
QUIET_BYTES = 65_536
"""A read of fewer bytes than this from the log pipe counts as light traffic, and is followed by a longer pause."""

CHUNK_BYTES = 1_048_576
"""The most bytes in one read from the log pipe, which equals the pipe's capacity."""

DIGITS = 20
"""The fixed width of the counter in the file of lost log lines. It is overwritten in place, which works on a full
disk."""


def json_lines(lines: bytes) -> bytes:
    """Keep only the lines that are JSON objects, with their newlines. `lines` must be complete lines."""
    return b"".join(line for line in lines.splitlines(keepends=True) if line.startswith(b"{"))


class Log:
    """Appends to the access log at `path`, and reopens it after a rotation. Lines that cannot be written are counted in
    the file `lost`."""

    def __init__(self, path: str, lost: str) -> None:
        self._path = path
        self._handle = -1
        self._lost = _try_open(lost)
        if self._lost >= 0:
            # The daemon tests this file lock to see whether a log writer is running. If so, it rotates the log by
            # renaming it, and relies on the writer to reopen it.
            fcntl.flock(self._lost, fcntl.LOCK_SH)
        self._count(0)
        self._follow()

    def append(self, lines: bytes) -> None:
        """Write complete `lines`. Those that do not fit on the disk are dropped whole and counted; later ones may
        fit."""
        self._follow()
        written = 0
        try:
            while written < len(lines):
                written += os.write(self._handle, lines[written:])
        except OSError:
            whole = lines.rfind(b"\n", 0, written) + 1
            if whole < written:
                os.ftruncate(self._handle, os.fstat(self._handle).st_size - (written - whole))
            self._count(lines.count(b"\n", whole))

    def _follow(self) -> None:
        """Reopen the log if its path no longer leads to the open file."""
        try:
            if os.path.samestat(os.stat(self._path), os.fstat(self._handle)):
                return
        except OSError:
            # The log has just been rotated, or was never opened. It is opened below.
            pass
        new = _try_open(self._path, os.O_APPEND)
        if new >= 0:
            if self._handle >= 0:
                os.close(self._handle)
            self._handle = new

    def _count(self, more: int) -> None:
        """Add `more` to the number of lost lines in the counter file."""
        try:
            before = os.pread(self._lost, DIGITS, 0)
            if before.isdigit() and not more:
                # An unchanged count is not rewritten, because the daemon reads the file's mtime as the time when a log
                # line was last lost.
                return
            total = more
            if before.isdigit():
                total += int(before)
            os.pwrite(self._lost, b"%0*d\n" % (DIGITS, total), 0)
        except OSError:
            # Lost lines cannot be counted if the disk filled up before the counter file was first written.
            return


def _try_open(path: str, flags: int = 0) -> int:
    """Open the file, or return -1 if the disk is full. A later attempt may succeed."""
    try:
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | flags, 0o600)
    except OSError:
        return -1


def copy(pipe: int, log: Log, pause: float = READ_INTERVAL) -> None:
    """Append the pipe's lines to the log until all its writers have closed it."""
    rest = b""
    while chunk := os.read(pipe, CHUNK_BYTES):
        whole, end, rest = (rest + chunk).rpartition(b"\n")
        log.append(json_lines(whole + end))
        if len(chunk) >= QUIET_BYTES:
            time.sleep(pause)
        else:
            time.sleep(QUIET_FACTOR * pause)


if __name__ == "__main__":
    copy(0, Log(sys.argv[1], sys.argv[2]))
