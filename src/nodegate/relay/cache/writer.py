"""Writes to the cache behind the responses, in groups: one transaction and one change of thread serve many entries."""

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

from nodegate.common.errors import Unavailable
from nodegate.relay.cache.backend import Backend, Counts, Origin
from nodegate.relay.cache.compression import compress

log = logging.getLogger("nodegate.cache")

WRITE_INTERVAL = 0.1
"""Seconds after a write for which new entries are collected, unless their group is full or a read needs one of them."""

MAX_GROUP_BYTES = 2**20
"""A group is full from this size, so that it holds the write lock only briefly."""

MAX_PENDING_BYTES = 32 * 2**20
"""Of all entries that wait to be written. One `put` may pass this bound; further ones are dropped."""

ENTRY_BYTES = 1000
"""What a waiting entry takes, besides its value and request."""

MAX_INLINE_BYTES = 16_384
"""A value up to this size is compressed at once. In the thread, the contention for Python's global lock would cost more."""

WRITE_WAIT = 0.5
"""Seconds for which a read waits for its entries to be written. The write continues afterwards."""

RECORD_INTERVAL = 1.0
"""Seconds between writes of the counters, and of which entries were used."""

MAX_USED_KEYS = 200_000
"""Per write of those. Further entries keep their place in the order of eviction."""

_DELETION_MARKER = "last-deletion"


def stamp(marker: Path, now: float) -> None:
    """Create a marker file or update its time, but not by the file system's clock, which is coarser. Raises OSError."""
    marker.touch()
    os.utime(marker, (now, now))


def mark_deletion(directory: Path) -> None:
    """Announce that entries are about to be deleted, so that the relay drops those that it has yet to write."""
    # Without a writable directory there is no state either, and the relay bypasses the cache.
    with suppress(OSError):
        stamp(directory / _DELETION_MARKER, time.time())


def _last_deletion(directory: Path) -> float:
    """The Unix time of the last `mark_deletion`. 0 if there is none, or if the clock has been set back since."""
    try:
        marked = (directory / _DELETION_MARKER).stat().st_mtime
    except OSError:
        return 0.0
    if marked > time.time():
        return 0.0
    return marked


@dataclass(slots=True)
class _Group:
    """`entries` has the origin and the value by key. Those in `uncompressed` are not frames yet. `discarded` are keys to
    delete first."""

    entries: dict[str, tuple[Origin, bytes]] = field(default_factory=dict)
    uncompressed: set[str] = field(default_factory=set)
    discarded: list[str] = field(default_factory=list)
    size: int = 0
    written: asyncio.Event = field(default_factory=asyncio.Event)


class Writer:
    """The only writer of a process to `backend`. `directory` is the cache's. Failed writes are logged and dropped."""

    def __init__(self, backend: Backend, directory: Path) -> None:
        self._backend = backend
        self._directory = directory
        self._thread = ThreadPoolExecutor(1)
        self._queue: deque[_Group] = deque()
        self._pending: dict[str, _Group] = {}  # by key, also of the group that is being written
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
        """Write what is pending."""
        self._is_closing = True
        self._urgent.set()
        while task := self._writing or self._recording:
            await task
        await asyncio.to_thread(self._thread.shutdown)

    async def wait_for_room(self) -> None:
        """Until `put` accepts entries."""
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
        """Queue the deletion of entries that have been written."""
        self._open_group().discarded += keys

    def _open_group(self) -> _Group:
        if not self._queue or self._queue[-1].size >= MAX_GROUP_BYTES:
            self._queue.append(_Group())
        if self._writing is None:
            self._writing = asyncio.create_task(self._write_groups())
        return self._queue[-1]

    def _queue_entry(self, key: str, origin: Origin, value: bytes) -> None:
        group = self._open_group()
        # While the thread is behind, doing its work here slows the backfill down, which loses no entries.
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
        """Write these pending entries now, and wait briefly for that. So a hit always comes from the backend, where
        every process sees it and a purge finds it."""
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
            del group  # or its values would stay in memory during the wait
            with suppress(TimeoutError):
                async with asyncio.timeout(WRITE_INTERVAL):
                    await self._urgent.wait()
        self._writing = None

    def _write(self, group: _Group) -> None:
        """Runs in the thread. A deletion that began while an entry waited may be meant for it, and has missed it."""
        if group.discarded:
            self._backend.remove(group.discarded)
        deleted = set(self._older_than_deletion(group))
        rows = []
        for key, (origin, value) in group.entries.items():
            if key in deleted:
                continue
            if key in group.uncompressed:
                rows.append((key, origin, compress(key, value)))
            else:
                rows.append((key, origin, value))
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
            used = sorted(self._used)  # in the order of the index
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
        except Exception:  # the queue must keep moving
            log.exception("the cache cannot be written")
