"""Python bindings for the daemon's watchdog timer, which `watchdog.c` describes. A process can run only one."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterable, Mapping, Sequence

from nodegate.errors import Unavailable
from nodegate.haproxy.guard.library import load

PERIODS = 4
"""The number of timer ticks per watchdog timeout: after this many ticks without a reset, the daemon is restarted. Each
tick also sends SIGCONT, so a daemon that was merely stopped by a signal resumes before that."""


class WatchdogTimer:
    """A timer that restarts a hung process: it executes `command` unless `reset` is called within `timeout` seconds.
    With an empty command, the process is never restarted."""

    def __init__(self, timeout: float, command: Sequence[str], environ: Mapping[str, str]) -> None:
        self._period = timeout / PERIODS
        self._command = _c_strings(command)
        self._environ = _c_strings(f"{name}={value}" for name, value in environ.items())

    def start(self) -> None:
        """Start the timer. Raises Unavailable if it cannot be created."""
        start = load().watchdog_start
        start.restype = ctypes.c_bool
        if not start(ctypes.c_long(round(1000 * self._period)), PERIODS, self._command, self._environ):
            raise Unavailable("the watchdog's timer cannot be created")

    def reset(self) -> float:
        """Restart the timeout, and return the seconds since the last reset, rounded down to whole periods of the
        timer."""
        return int(load().watchdog_reset()) * self._period

    def restart_process(self) -> None:
        load().watchdog_restart()

    def stop(self) -> None:
        load().watchdog_stop()


def _c_strings(texts: Iterable[str]) -> ctypes.Array[ctypes.c_char_p]:
    items = [*map(os.fsencode, texts), None]
    return (ctypes.c_char_p * len(items))(*items)
