"""The daemon's own watchdog. It resumes a daemon that a signal has paused, and restarts one that hangs. HAProxy serves
throughout.

A restart executes the program again in the same process, so it works alike under a service manager, in a container and
in a terminal. A kernel timer detects a blocked event loop, and the event loop detects stalled reconciliation."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from nodegate.haproxy.guard.watchdog_timer import WatchdogTimer

CHECKS_PER_TIMEOUT = 20

STALLED_TIMEOUTS = 3
"""The number of watchdog timeouts without a reconciliation after which the daemon restarts. A single reconciliation may
wait two minutes for HAProxy to check a configuration."""

_RESTARTED = "NODEGATE_RESTARTED_BY_WATCHDOG"
"""The environment variable by which the new daemon learns of the hang."""


@dataclass(kw_only=True)
class Watchdog:
    """Restarts the daemon if its event loop or its reconciliation hangs.

    Fields:

    - `timeout`: the setting `gateway.watchdog_timeout`, in seconds.
    - `command`: the command line that restarts the daemon; empty if there is none.
    - `progress` returns a value that each reconciliation changes.
    - `report` gets a message about each hang."""

    timeout: float
    command: Sequence[str]
    progress: Callable[[], object]
    report: Callable[[str], None]

    async def run(self) -> None:
        """Watch until cancelled. Raises Unavailable."""
        if os.environ.pop(_RESTARTED, None):
            self.report("the daemon hung, and was restarted")
        timer = WatchdogTimer(self.timeout, self.command, {**os.environ, _RESTARTED: "1"})
        timer.start()
        try:
            await self._watch(timer)
        finally:
            timer.stop()

    async def _watch(self, timer: WatchdogTimer) -> None:
        """Reset the watchdog's `timer` regularly, and restart the process if reconciliation stalls. A stall is measured
        in loop iterations, not in seconds, so that a pause of the whole process does not count as one."""
        stalled_checks = 0
        while True:
            before = self.progress()
            await asyncio.sleep(self.timeout / CHECKS_PER_TIMEOUT)
            if seconds := timer.reset():
                self.report(
                    f"the daemon was stopped or blocked for about {seconds:g} s or more, and runs again"
                )
            stalled_checks = stalled_checks + 1 if self.progress() == before else 0
            if stalled_checks >= STALLED_TIMEOUTS * CHECKS_PER_TIMEOUT:
                timer.restart_process()
            if stalled_checks and stalled_checks % CHECKS_PER_TIMEOUT == 0:
                self.report("reconciliation has stalled, so unhealthy nodes may stay in service")
