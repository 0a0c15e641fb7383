"""The daemon's clock: it never jumps, and is slowly corrected towards the system's time."""

from __future__ import annotations

import time

from nodegate.model import Instant

SLEW_RATE = 0.2
"""Slew rate: how much faster or slower the clock runs during a correction. A ten-minute error is gone after fifty
minutes; ages and intervals are off by this fraction meanwhile, which is harmless."""

CONFIRM_AFTER = 3600.0
"""Seconds after the daemon's start during which the system clock is not trusted for expiring stored data, because a
machine may boot with the wrong time."""


class SystemClock:
    """The system's time, which jumps when it is corrected."""

    def now(self) -> Instant:
        return Instant(time.time())


class CheckedSystemClock(SystemClock):
    """The system clock, with an extra method `confirmed` for a time that is safe against forward jumps of that
    clock."""

    def __init__(self, steady: SteadyClock) -> None:
        self._steady = steady
        self._started = time.monotonic()

    def confirmed(self) -> Instant:
        """A time that has certainly passed, even if the system clock has jumped ahead. It is used to decide which
        stored data has expired. For the first `CONFIRM_AFTER` seconds after the start it is 0, so nothing expires."""
        if time.monotonic() - self._started < CONFIRM_AFTER:
            return Instant(0.0)
        return min(self.now(), self._steady.now())


class SteadyClock:
    """A clock in epoch seconds that never jumps, so that a correction of the system clock does not look like an outage.

    Use it for durations. To compare with outside times, such as those of blocks, certificates, dates or other
    processes, use its attribute `system`."""

    def __init__(self) -> None:
        self.system = CheckedSystemClock(self)
        self._last_read = time.monotonic()
        self._offset = time.time() - self._last_read

    def now(self) -> Instant:
        """The current time. It advances by 0.8 to 1.2 seconds per real second."""
        monotonic = time.monotonic()
        error = time.time() - monotonic - self._offset
        max_step = SLEW_RATE * (monotonic - self._last_read)
        self._offset += max(-max_step, min(max_step, error))
        self._last_read = monotonic
        return Instant(self._offset + monotonic)
