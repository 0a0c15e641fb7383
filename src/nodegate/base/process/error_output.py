"""Non-blocking standard error, so that a slow or absent log reader cannot stall a long-running process."""

from __future__ import annotations

import atexit
import io
import logging
import os
import select
import stat
import sys
import threading
from collections import deque
from contextlib import suppress

log = logging.getLogger("nodegate.daemon")

MAX_QUEUED_BYTES = 2**20
EXIT_TIMEOUT = 2.0
"""Seconds for which an ending process waits for its last lines to be read."""


class QueuedOutput(io.TextIOBase):
    """A stream whose writes never block or fail. A thread passes them on to `descriptor`.

    `dropped` counts the lines that did not fit into the queue, or that the descriptor refused."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._changed = threading.Condition()
        self.dropped = 0
        threading.Thread(target=self._run, name="log", daemon=True).start()

    def fileno(self) -> int:
        return self._descriptor

    def write(self, text: str) -> int:
        data = text.encode(errors="backslashreplace")
        with self._changed:
            if self._queued_bytes + len(data) > MAX_QUEUED_BYTES:
                self.dropped += data.count(b"\n")
            elif data:
                self._queue.append(data)
                self._queued_bytes += len(data)
                self._changed.notify_all()
        return len(text)

    def drain(self, timeout: float) -> bool:
        """Wait until the queue is empty; False after `timeout` seconds."""
        with self._changed:
            return self._changed.wait_for(lambda: not self._queued_bytes, timeout)

    def _run(self) -> None:
        reported = 0
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._queue)
                data = b"".join(self._queue)
                self._queue.clear()
            refused = self._pass_on(data)
            with self._changed:
                self._queued_bytes -= len(data)
                self.dropped += refused.count(b"\n")
                self._changed.notify_all()
            if not refused and not self._queue and (count := self.dropped - reported):
                reported += count
                log.warning("%d lines of this log were dropped, because they could not be written", count)

    def _pass_on(self, data: bytes) -> bytes:
        """Write `data`, however long that takes. Returns the part that the descriptor refused."""
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:  # another process that shares the descriptor has made it non-blocking
                select.select([], [self._descriptor], [])
            except OSError:
                break
        return data


def queue_stderr() -> None:
    """Make `sys.stderr` a QueuedOutput until the process ends, unless it is closed or replaced already."""
    if sys.__stderr__ is not None and sys.stderr is sys.__stderr__:
        output = QueuedOutput(sys.stderr.fileno())
        sys.stderr = output
        atexit.register(output.drain, EXIT_TIMEOUT)


def dropped_lines() -> int:
    output: object = sys.stderr
    return output.dropped if isinstance(output, QueuedOutput) else 0


def unblock_output() -> None:
    """Make standard output and error non-blocking before this process execs another program, so that a stalled log
    reader cannot block that program."""
    for descriptor in (1, 2):
        with suppress(OSError):
            mode = os.fstat(descriptor).st_mode
            # A terminal is shared with the shell, which expects it to block.
            if stat.S_ISSOCK(mode) or stat.S_ISFIFO(mode):
                os.set_blocking(descriptor, False)
