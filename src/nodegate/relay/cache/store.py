"""The relay's access to the cache: compression, timeouts and bounded concurrency around a backend. Failures are misses."""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path
from typing import NamedTuple, TypeVar

import zstandard

from nodegate.common.errors import Unavailable
from nodegate.relay.cache.anchors import Anchors
from nodegate.relay.cache.backend import MAX_REQUEST_CHARS, Backend, Counts, Origin, Stored
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.sqlite import SqliteBackend
from nodegate.relay.cache.state import CacheState, Location, PoolState, StateFile

log = logging.getLogger("nodegate.cache")

MAX_VALUE_BYTES = 16 * 2**20
"""Before compression. A larger response is passed on without being stored."""

MAX_READ_BYTES = 2 * 2**20
"""Compressed bytes that one read loads, besides its last value."""

MAX_PENDING_BYTES = 32 * 2**20
"""Values that wait to be written. Beyond that, new ones are dropped."""

READ_TIMEOUT = 2.0
"""Seconds after which a read counts as a miss."""

WRITE_WAIT = 0.5
"""Seconds for which a response waits for its entry to be written. The write continues afterwards."""

RETRY_DELAY = 2.0
"""Seconds for which the cache is bypassed after a failed read (a circuit breaker)."""

RECORD_INTERVAL = 1.0
"""Seconds between writes of the counters, and of which entries were used."""

COMPRESSION_LEVEL = 1

_T = TypeVar("_T")
_codecs = threading.local()


def open_backend(directory: Path, location: Location) -> Backend:
    """Does no I/O."""
    if location.url is None:
        return SqliteBackend(directory, location.max_bytes)
    from nodegate.relay.cache.valkey import ValkeyBackend  # its client library takes a while to import

    return ValkeyBackend(location.url, location.max_bytes, location.gateway)


class Entry(NamedTuple):
    """A value to store under `key`, for a call of `method` with the arguments `request`."""

    key: str
    method: str
    request: str
    value: bytes


class Compressed(NamedTuple):
    """A value as stored: a Zstandard frame with a checksum. The frame starts with the `key`, to detect mix-ups.
    `nodes` are the labels of the nodes that returned it."""

    key: str
    frame: bytes
    nodes: tuple[str, ...] = ()

    @property
    def size(self) -> int:
        """The bytes that `decompress` needs; 0 if the frame is damaged."""
        with suppress(zstandard.ZstdError):
            size = zstandard.frame_content_size(self.frame)
            return size if 0 < size <= MAX_VALUE_BYTES + len(self.key) else 0
        return 0

    def decompress(self) -> memoryview | None:
        """None if the frame is damaged."""
        if not hasattr(_codecs, "decompressor"):
            _codecs.decompressor = zstandard.ZstdDecompressor()
        with suppress(zstandard.ZstdError):
            if self.size and (content := _codecs.decompressor.decompress(self.frame)).startswith(
                self.key.encode()
            ):
                return memoryview(content)[len(self.key) :]
        return None


def compress(key: str, value: bytes) -> bytes:
    if not hasattr(_codecs, "compressor"):
        _codecs.compressor = zstandard.ZstdCompressor(COMPRESSION_LEVEL, write_checksum=True)
    return bytes(_codecs.compressor.compress(key.encode() + value))


class Store:
    """The cache in `directory`, or wherever the daemon's state file there points."""

    def __init__(self, directory: Path, anchors: Anchors) -> None:
        self._directory = directory
        self._anchors = anchors
        self._file = StateFile(directory)
        self._opened: tuple[Location, Backend] | None = None
        # Separate threads, so that reads never queue behind writes.
        self._readers, self._writer = ThreadPoolExecutor(4), ThreadPoolExecutor(1)
        self._pending_bytes = 0
        self._retry_at = 0.0
        self._hits: Counter[str] = Counter()
        self._misses: Counter[str] = Counter()
        self._used: set[str] = set()
        self._recording: asyncio.Task[None] | None = None

    def pool(self, name: str) -> PoolCache | None:
        """The pool's part of the cache as of now; None if it has to be bypassed."""
        state = self._file.read()
        pool = state.pools.get(name) if state else None
        if state is None or pool is None or pool.finalized is None or time.monotonic() < self._retry_at:
            return None
        if self._opened is None or self._opened[0] != state.location:
            self._opened = state.location, open_backend(self._directory, state.location)
        # Entries that were admitted under other rules, or by release 0.4.0, have other keys.
        namespace = f"{name} {pool.identity} {state.trust_single_node} {state.combine_log_ranges}"
        prefix = blake2b(namespace.encode(), digest_size=8).hexdigest()
        return PoolCache(self, self._opened[1], name, pool, state, pool.finalized.height, prefix)

    async def close(self) -> None:
        if self._recording is not None:
            await self._recording
        for executor in (self._readers, self._writer):
            await asyncio.to_thread(executor.shutdown)
        if self._opened is not None:
            self._opened[1].close()

    async def _read(self, operation: Callable[[], _T]) -> _T | None:
        try:
            async with asyncio.timeout(READ_TIMEOUT):
                return await asyncio.get_running_loop().run_in_executor(self._readers, operation)
        except (Unavailable, TimeoutError) as error:
            log.warning("the cache cannot be read, and is bypassed: %s", str(error) or "timeout")
            self._retry_at = time.monotonic() + RETRY_DELAY
            return None

    async def _write(self, operation: Callable[[], None], size: int) -> None:
        def run() -> None:
            try:
                operation()
            except Unavailable as error:
                log.warning("the cache cannot be written: %s", error)

        def done(_: object) -> None:
            self._pending_bytes -= size

        if self._pending_bytes < MAX_PENDING_BYTES:
            self._pending_bytes += size
            written = asyncio.get_running_loop().run_in_executor(self._writer, run)
            written.add_done_callback(done)
            await asyncio.wait([written], timeout=WRITE_WAIT)

    def _record_soon(self, backend: Backend) -> None:
        async def record() -> None:
            await asyncio.sleep(RECORD_INTERVAL)
            counts = {
                pool: Counts(self._hits[pool], self._misses[pool]) for pool in self._hits | self._misses
            }
            used = list(self._used)
            self._hits, self._misses, self._used, self._recording = Counter(), Counter(), set(), None
            await self._write(lambda: backend.record(counts, used, time.time()), 100 * len(used))

        self._recording = self._recording or asyncio.create_task(record())


@dataclass(frozen=True, slots=True)
class PoolCache:
    """One pool's entries for its current chain, as one request sees them. `finalized` is the highest cacheable block."""

    _store: Store
    _backend: Backend
    name: str
    state: PoolState
    settings: CacheState
    finalized: int
    _prefix: str

    async def get(self, keys: Sequence[str]) -> Mapping[str, Compressed | None]:
        """The entries that may be served, by key. Those beyond `MAX_READ_BYTES` are None, and have to be read again."""
        full = [self._prefix + key for key in keys]
        rows = await self._store._read(lambda: self._backend.get(full, MAX_READ_BYTES)) if keys else None
        trusted = {
            key: row for key, row in zip(keys, rows or (), strict=False) if row and self._is_trusted(row)
        }
        anchors = {row.anchor for row in trusted.values()}
        on_chain = await self._store._anchors.on_chain(self.name, self.state, anchors)
        found = {
            key: None
            if row.value is None
            else Compressed(self._prefix + key, row.value, tuple(row.node.split()))
            for key, row in trusted.items()
            if row.anchor in on_chain
        }
        self._store._used.update(self._prefix + key for key in found)
        self._store._record_soon(self._backend)
        return found

    async def keys_between(self, low: str, high: str, limit: int) -> list[str]:
        prefix = self._prefix
        keys = await self._store._read(lambda: self._backend.keys_between(prefix + low, prefix + high, limit))
        return [key.removeprefix(prefix) for key in keys or ()]

    def accepts(self, node: str, method: str, span: Span) -> bool:
        """Whether `node` is trusted with `method` for these blocks. That has to be so both when the request began and
        now, for the same node and chain."""
        now = self._store.pool(self.name)
        if now is None or now._prefix != self._prefix:
            return False
        if not self.state.has_data(node, method, span) or not now.state.has_data(node, method, span):
            return False
        return self.state.sources[node].label == now.state.sources[node].label

    async def put(self, nodes: Sequence[str], height: int, entries: Sequence[Entry]) -> None:
        """Store entries about the blocks up to `height`, which these `nodes` have returned and `accepts` has allowed."""
        now = time.time()
        labels = " ".join(self.state.sources[node].label for node in nodes)
        anchor = self._store._anchors.for_entry(self.name, self.state, height)

        def row(entry: Entry) -> tuple[str, Origin, bytes]:
            origin = Origin(
                pool=self.name,
                identity=self.state.identity,
                anchor=anchor,
                method=entry.method,
                request=entry.request.lower() if len(entry.request) <= MAX_REQUEST_CHARS else "",
                node=labels,
                stored_at=now,
            )
            return self._prefix + entry.key, origin, compress(self._prefix + entry.key, entry.value)

        if fitting := [entry for entry in entries if len(entry.value) <= MAX_VALUE_BYTES]:
            size = sum(len(entry.value) for entry in fitting)
            await self._store._write(lambda: self._backend.put([row(entry) for entry in fitting]), size)

    async def remove(self, entry: Compressed) -> None:
        await self._store._write(lambda: self._backend.remove([entry.key]), len(entry.key))

    def count(self, *, hits: int = 0, misses: int = 0) -> None:
        self._store._hits[self.name] += hits
        self._store._misses[self.name] += misses
        self._store._record_soon(self._backend)

    def _is_trusted(self, row: Stored) -> bool:
        """The nodes of other gateways are not known here. Those gateways delete their entries."""
        labels = set(row.node.split())
        if labels <= self.state.inactive or labels & self.settings.purging:
            return False
        return len(labels) > 1 or self.settings.trust_single_node or not self.state.is_redundant
