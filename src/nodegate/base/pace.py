"""The timing of periodic jobs: they wake together, and the daemon's jobs run less often while the gateway is idle."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

T = TypeVar("T")

IDLE_INTERVAL = 5.0
"""Seconds between two runs of a periodic job in an idle gateway."""

TIMER_ERROR = 0.002
"""Seconds by which a timer may fire early: the event loop rounds to milliseconds."""

Sleep = Callable[[float], Awaitable[None]]
"""A function that waits between two runs of a job, given the job's usual interval."""


def tick_delay(now: float, interval: float) -> float:
    """Seconds from `now` to the next multiple of `interval`. A multiple less than `TIMER_ERROR` away is skipped, so
    that a job whose timer fired slightly early does not run twice."""
    if interval <= TIMER_ERROR:
        return interval
    return interval + TIMER_ERROR - (now + TIMER_ERROR) % interval


def until_tick(interval: float) -> float:
    """Seconds that a job with this `interval` should sleep to wake together with other jobs. Waking an idle process
    costs more CPU than most jobs do."""
    return tick_delay(asyncio.get_running_loop().time(), interval)


async def wait_at_most(seconds: float | None, work: Awaitable[T]) -> T | None:
    """Await `work`, and return its result. After `seconds` (None: never), cancel it and return None."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            return await work
    return None


class Pace:
    def __init__(self) -> None:
        self._busy = asyncio.Event()
        self._busy.set()

    @property
    def is_idle(self) -> bool:
        return not self._busy.is_set()

    def set_idle(self, *, is_idle: bool) -> None:
        if is_idle:
            self._busy.clear()
        else:
            self._busy.set()

    async def sleep(self, seconds: float) -> None:
        """Sleep for `seconds`. In an idle gateway, sleep until the next `IDLE_INTERVAL` begins or the gateway gets
        busy."""
        if not self.is_idle or seconds >= IDLE_INTERVAL:
            await asyncio.sleep(seconds)
            return
        await wait_at_most(max(seconds, until_tick(IDLE_INTERVAL)), self._busy.wait())
