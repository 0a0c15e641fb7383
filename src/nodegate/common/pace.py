"""The pace of the daemon's periodic work, which slows down while the gateway is idle."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

IDLE_INTERVAL = 5.0
"""Seconds between two runs of a periodic job in an idle gateway."""

Sleep = Callable[[float], Awaitable[None]]
"""Waits between two runs of a job, given its usual interval."""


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
        """Sleep for `seconds`. In an idle gateway, sleep until the next `IDLE_INTERVAL` begins or the gateway gets busy."""
        if not self.is_idle or seconds >= IDLE_INTERVAL:
            await asyncio.sleep(seconds)
            return
        # All jobs wake together, which costs less than one after the other.
        now = asyncio.get_running_loop().time()
        with suppress(TimeoutError):
            async with asyncio.timeout(max(seconds, IDLE_INTERVAL - now % IDLE_INTERVAL)):
                await self._busy.wait()
