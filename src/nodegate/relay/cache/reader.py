"""Reads from the cache with a timeout. Single keys are read in groups: one query serves all requests that arrive
together."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TypeVar

from nodegate.errors import Unavailable
from nodegate.relay.cache.backend import Backend, Stored
from nodegate.relay.tasks import BackgroundTasks

log = logging.getLogger("nodegate.cache")

MAX_READ_BYTES = 2 * 2**20
"""The limit on the compressed bytes that one read loads from the cache. The last value may overshoot it."""

MAX_GROUP_KEYS = 32
"""The most keys that are combined into one cache read. A slow disk must manage them all within the read's timeout."""

READ_TIMEOUT = 2.0
"""Seconds after which a read counts as a miss."""

RETRY_DELAY = 2.0
"""Seconds for which the cache is bypassed after a failed read (a circuit breaker)."""

THREADS = 4

_T = TypeVar("_T")

_Group = list[tuple[str, asyncio.Future[Stored | None]]]


class Reader:
    """Reads entries from the cache's backend for the event loop. A failed read counts as a miss."""

    def __init__(self, backend: Backend) -> None:
        self.retry_at = 0.0
        """The event loop's time until which callers should bypass the cache, because a read has failed."""
        self._backend = backend
        self._loop = asyncio.get_running_loop()
        self._threads = ThreadPoolExecutor(THREADS)
        self._tasks = BackgroundTasks()
        self._group: _Group | None = None
        """The batch of keys that is being collected for the next read; None if no batch is open."""

    async def close(self) -> None:
        await self._tasks.close()
        await asyncio.to_thread(self._threads.shutdown)

    def get_one(self, key: str) -> asyncio.Future[Stored | None]:
        """Queue a key for a batched read in the event loop's next iteration. Return a future for the complete entry."""
        if self._group is None or len(self._group) >= MAX_GROUP_KEYS:
            self._group = []
            self._tasks.start(self._read_group(self._group))
        row: asyncio.Future[Stored | None] = self._loop.create_future()
        self._group.append((key, row))
        return row

    async def get(self, keys: Sequence[str]) -> Sequence[Stored | None]:
        """Read the cache entry for each key; None for a miss. Once the loaded values reach the size limit for one read,
        the remaining entries come without their value, and must be read again."""
        rows = self._backend.get_nowait(keys, MAX_READ_BYTES)
        if rows is None:
            rows = await self._in_thread(partial(self._backend.get, keys, MAX_READ_BYTES))
        return rows or [None] * len(keys)

    async def keys_between(self, low: str, high: str, limit: int) -> list[str]:
        return await self._in_thread(partial(self._backend.keys_between, low, high, limit)) or []

    async def _read_group(self, group: _Group) -> None:
        if self._group is group:
            self._group = None
        try:
            group = await self._read_some(group)
            while group:
                # Yielding to the event loop lets the waiting requests count the values just read against the memory
                # budget, or drop them, before more values are loaded.
                await asyncio.sleep(0)
                group = await self._read_some(group)
        finally:
            for _, waiter in group:
                if not waiter.done():
                    waiter.set_result(None)

    async def _read_some(self, group: _Group) -> _Group:
        """Read a batch of keys, and resolve their futures. Return the keys that must be read again, because their
        values exceeded the size limit for one read."""
        rows = await self.get([key for key, _ in group])
        remaining = []
        for (key, waiter), row in zip(group, rows, strict=True):
            if waiter.cancelled():
                continue
            if row is not None and row.value is None:
                remaining.append((key, waiter))
            else:
                waiter.set_result(row)
        return remaining

    async def _in_thread(self, operation: Callable[[], _T]) -> _T | None:
        try:
            async with asyncio.timeout(READ_TIMEOUT):
                return await self._loop.run_in_executor(self._threads, operation)
        except (Unavailable, TimeoutError) as error:
            log.warning("the cache cannot be read, and is bypassed: %s", str(error) or "timeout")
            self.retry_at = self._loop.time() + RETRY_DELAY
            return None
