"""Debounced background saving of frequently changing state."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from nodegate.base.pace import wait_at_most
from nodegate.errors import Unavailable
from nodegate.ports import Clock

log = logging.getLogger("nodegate.registry")

SAVE_DELAY = 0.5
"""Seconds between a change and saving it to disk. The delay lets the daemon apply the change first, and lets one save
cover the changes that often follow."""
MAX_TIME_SHARE = 0.05
"""The share of wall time that saving may take. The state can be large: 10,000 nodes are 2 MB."""


class Saver:
    """Calls `save` in the background shortly after `schedule` is called; several calls of `schedule` lead to one save.
    If `save` raises Unavailable, the error is logged, unless it repeats the previous one."""

    def __init__(self, save: Callable[[], Awaitable[None]], clock: Clock) -> None:
        self._save = save
        self._clock = clock
        self._dirty = False
        self._task: asyncio.Task[None] | None = None
        self._flush_now = asyncio.Event()
        self._not_before = 0.0
        self._last_error = ""

    def schedule(self) -> None:
        self._dirty = True
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run(), name="background save")

    async def finish(self) -> None:
        if self._task is not None:
            self._flush_now.set()
            await self._task
            self._flush_now.clear()

    async def _run(self) -> None:
        while self._dirty:
            await wait_at_most(max(SAVE_DELAY, self._not_before - self._clock.now()), self._flush_now.wait())
            self._dirty = False
            began = self._clock.now()
            try:
                await self._save()
            except Unavailable as error:
                if str(error) != self._last_error:
                    log.error("%s", error)
                self._last_error = str(error)
                return
            now = self._clock.now()
            self._last_error = ""
            self._not_before = now + (now - began) / MAX_TIME_SHARE
