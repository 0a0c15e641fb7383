"""Helpers that keep asyncio tasks alive, and cancel them when their owner closes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any, TypeVar

log = logging.getLogger("nodegate.subscriptions")

T = TypeVar("T")

RESTART_DELAY = 1.0
"""Seconds before a background loop, such as the polling for new blocks, is restarted after an exception."""


async def keep_running(run: Callable[[], Awaitable[None]]) -> None:
    """Run an endless loop, and restart it whenever it fails."""
    while True:
        try:
            await run()
        except Exception:
            log.exception("%s failed; restarting it", run)
        await asyncio.sleep(RESTART_DELAY)


async def cancel_all(tasks: Iterable[asyncio.Future[Any]]) -> None:
    """Cancel the tasks and wait for them. Their exceptions are dropped."""
    waiting = list(tasks)
    for task in waiting:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)


class BackgroundTasks:
    """Holds tasks that nobody awaits, and cancels them on close. The event loop itself keeps only weak references."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def __len__(self) -> int:
        return len(self._tasks)

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def close(self) -> None:
        await cancel_all(self._tasks)
