"""The cache's write-behind queue. Entries are written in groups, which share one transaction and one thread switch."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from nodegate.base.pace import wait_at_most
from nodegate.errors import Unavailable
from nodegate.relay.cache.backend import Backend, Counts, Origin
from nodegate.relay.cache.compression import compress

log = logging.getLogger("nodegate.cache")

WRITE_INTERVAL = 0.1
"""Seconds between two writes to the cache, in which new entries are collected. A full batch, or a read of a queued
entry, ends the wait early."""

MAX_GROUP_BYTES = 2**20
"""The size at which a batch of cache writes is full, so that writing it holds the lock only briefly."""

MAX_PENDING_BYTES = 32 * 2**20
"""The limit on the total size of the entries that wait to be written. The entries that cross the limit are still
queued. Further ones are dropped until the queue has shrunk."""

ENTRY_BYTES = 1000
"""The estimated memory for an entry in the write queue, besides its value and request."""

MAX_INLINE_BYTES = 16_384
"""The size up to which a value is compressed on the event loop. In the writer's thread, GIL contention would cost
more."""

WRITE_WAIT = 0.5
"""Seconds that a read waits for entries that are still in the write queue. A timeout does not cancel their write."""

RECORD_INTERVAL = 1.0
"""Seconds between writes of the cache's hit and miss counts, and of its entries' times of last use."""

MAX_USED_KEYS = 200_000
"""The most cache hits whose keys are collected between two writes of the entries' times of last use. Further hits do
not refresh their entries' place in the LRU order."""

_DELETION_MARKER = "last-deletion"


def stamp(marker: Path, now: float) -> None:
    """Create a marker file if necessary, and set its modification time to `now`. The time is set explicitly, because
    the file system's own timestamps are too coarse. Raises OSError."""
    marker.touch()
    os.utime(marker, (now, now))


def mark_deletion(directory: Path) -> None:
    """Record in a marker file that a purge of the cache begins now. The relay then drops the entries in its write
    queue, which would otherwise escape the purge."""
    # Failing to write the marker file is harmless. If the directory is unwritable, the daemon cannot renew the cache's
    # state file either, so the relay bypasses the cache.
    with suppress(OSError):
        stamp(directory / _DELETION_MARKER, time.time())


def _last_deletion(directory: Path) -> float:
    """The Unix time at which a deletion of cache entries last began; 0 if none has, or the clock was set back since."""
    try:
        marked = (directory / _DELETION_MARKER).stat().st_mtime
    except OSError:
        return 0.0
    if marked > time.time():
        return 0.0
    return marked


@dataclass(slots=True)
class _Group:
    """A batch of changes that are written to the cache together."""

    entries: dict[str, tuple[Origin, bytes]] = field(default_factory=dict)
    """The metadata and value of each entry to write, by key."""
    uncompressed: set[str] = field(default_factory=set)
    """The keys of the values that the writer's thread still has to compress."""
    discarded: list[str] = field(default_factory=list)
    """The keys to delete before the batch's entries are written."""
    size: int = 0
    written: asyncio.Event = field(default_factory=asyncio.Event)


class Writer:
    """Queues all of a process's writes to a cache backend, and performs them in one thread.

    Failed writes are logged and dropped. So are entries that were queued before a purge, of which the writer learns
    from a marker file in `directory`."""

    def __init__(self, backend: Backend, directory: Path) -> None:
        self._backend = backend
        self._directory = directory
        self._thread = ThreadPoolExecutor(1)
        self._queue: deque[_Group] = deque()
        self._pending: dict[str, _Group] = {}
        """The batch of each entry that is queued or is being written, by key."""
        self.pending_keys = self._pending.keys()
        self._pending_bytes = 0
        self._urgent = asyncio.Event()
        self._is_closing = False
        self._writing: asyncio.Task[None] | None = None
        self._hits: Counter[str] = Counter()
        self._misses: Counter[str] = Counter()
        self._used: set[str] = set()
        self._recording: asyncio.Task[None] | None = None

    async def close(self) -> None:
        """Finish the queued writes, and stop the writer's thread."""
        self._is_closing = True
        self._urgent.set()
        while task := self._writing or self._recording:
            await task
        await asyncio.to_thread(self._thread.shutdown)

    async def wait_for_room(self) -> None:
        """Wait until the write queue is below its size limit, so that `put` accepts entries."""
        while self._pending_bytes >= MAX_PENDING_BYTES:
            oldest = next(iter(self._pending.values()))
            await oldest.written.wait()

    def put(self, rows: Iterable[tuple[str, Origin, bytes]]) -> None:
        """Queue all of these entries (key, origin and value), or none if the queue is full."""
        if self._pending_bytes >= MAX_PENDING_BYTES:
            return
        for key, origin, value in rows:
            self._queue_entry(key, origin, value)

    def discard(self, keys: Iterable[str]) -> None:
        """Queue the deletion of the stored cache entries with these keys."""
        self._open_group().discarded += keys

    def _open_group(self) -> _Group:
        if not self._queue or self._queue[-1].size >= MAX_GROUP_BYTES:
            self._queue.append(_Group())
        if self._writing is None:
            self._writing = asyncio.create_task(self._write_groups())
        return self._queue[-1]

    def _queue_entry(self, key: str, origin: Origin, value: bytes) -> None:
        group = self._open_group()
        # When the queue is half full, large values are compressed on the event loop too. That slows the clients down
        # instead of losing entries.
        if len(value) <= MAX_INLINE_BYTES or self._pending_bytes >= MAX_PENDING_BYTES // 2:
            value = compress(key, value)
            group.uncompressed.discard(key)
        else:
            group.uncompressed.add(key)
        size = len(value) + len(origin.request) + ENTRY_BYTES
        group.entries[key] = origin, value
        group.size += size
        self._pending[key] = group
        self._pending_bytes += size
        if group.size >= MAX_GROUP_BYTES:
            self._urgent.set()

    async def flush(self, keys: Iterable[str]) -> None:
        """Write these queued entries now, and wait briefly until they are stored.

        A reader calls this instead of taking an entry from the write queue. So every entry that has been served is in
        the backend, where other processes see it and a purge finds it."""
        groups = [self._pending[key] for key in keys]
        self._urgent.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(WRITE_WAIT):
                for group in groups:
                    await group.written.wait()

    async def remove(self, key: str) -> None:
        await self._run(lambda: self._backend.remove([key]))

    def count(self, pool: str, hits: int, misses: int) -> None:
        self._hits[pool] += hits
        self._misses[pool] += misses
        self._record_soon()

    def mark_used(self, keys: Iterable[str]) -> None:
        if len(self._used) < MAX_USED_KEYS:
            self._used.update(keys)
        self._record_soon()

    async def _write_groups(self) -> None:
        while self._queue:
            group = self._queue.popleft()
            if not self._queue and not self._is_closing:
                self._urgent.clear()
            await self._run(partial(self._write, group))
            self._pending_bytes -= group.size
            for key in group.entries:
                if self._pending.get(key) is group:
                    del self._pending[key]
            group.written.set()
            # Free the values that were just written, which would otherwise stay in memory until the next batch of
            # writes.
            del group
            await wait_at_most(WRITE_INTERVAL, self._urgent.wait())
        self._writing = None

    def _write(self, group: _Group) -> None:
        """Write a batch to the backend, in the writer's thread.

        Entries that were already queued when the latest purge began are dropped. The purge could not see them, and
        writing them now might restore data that it was meant to delete."""
        if group.discarded:
            self._backend.remove(group.discarded)
        deleted = set(self._older_than_deletion(group))
        rows = [
            (key, origin, compress(key, value) if key in group.uncompressed else value)
            for key, (origin, value) in group.entries.items()
            if key not in deleted
        ]
        self._backend.put(rows)
        if overtaken := [key for key in self._older_than_deletion(group) if key not in deleted]:
            self._backend.remove(overtaken)

    def _older_than_deletion(self, group: _Group) -> Sequence[str]:
        deletion = _last_deletion(self._directory)
        return [key for key, (origin, _) in group.entries.items() if origin.stored_at <= deletion]

    def _record_soon(self) -> None:
        if self._recording is None:
            self._recording = asyncio.create_task(self._record())

    async def _record(self) -> None:
        while self._hits or self._used:
            await asyncio.sleep(RECORD_INTERVAL)
            counts = {pool: Counts(self._hits[pool], self._misses[pool]) for pool in self._hits}
            # Sorted keys let the backend walk its index in order.
            used = sorted(self._used)
            self._hits.clear()
            self._misses.clear()
            self._used.clear()
            await self._run(partial(self._backend.record, counts, used, time.time()))
        self._recording = None

    async def _run(self, operation: Callable[[], None]) -> None:
        try:
            await asyncio.get_running_loop().run_in_executor(self._thread, operation)
        except Unavailable as error:
            log.warning("the cache cannot be written: %s", error)
        except Exception:
            # An unexpected error must not stop the write queue.
            log.exception("the cache cannot be written")
