"""The relay's access to the cache: which entries a pool may serve and store. Failures are misses."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from hashlib import blake2b
from pathlib import Path

from msgspec import Struct

from nodegate.relay.cache.anchors import Anchors
from nodegate.relay.cache.backend import MAX_REQUEST_CHARS, Backend, Origin, Stored, node_id_of
from nodegate.relay.cache.compression import MAX_VALUE_BYTES, Compressed
from nodegate.relay.cache.coverage import Coverage
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.reader import Reader
from nodegate.relay.cache.sqlite import SqliteBackend
from nodegate.relay.cache.state import CacheState, Location, PoolState, StateFile
from nodegate.relay.cache.writer import Writer
from nodegate.relay.jsonrpc import Buffer

MAX_KNOWN_SOURCES = 10_000
"""The size limit for a pool's memo of which cache entries come from trusted nodes and from the right chain. Entries
with the same origin share one item. The memo is cleared when it exceeds the limit."""


def open_backend(directory: Path, location: Location) -> Backend:
    """Create the SQLite or Valkey backend for a location. This does no I/O: the backend connects on first use."""
    if location.url is None:
        return SqliteBackend(directory, location.max_bytes)
    # The import is deferred, because the Redis client library is slow to load.
    from nodegate.relay.cache.valkey import ValkeyBackend

    return ValkeyBackend(location.url, location.max_bytes, location.gateway)


class Entry(Struct, frozen=True, gc=False):
    """A result to cache, with its key and its call's method and arguments."""

    key: str
    method: str
    request: str
    value: bytes


class Store:
    """The relay's handle on the persistent cache. It takes the cache's location and each pool's settings from a file
    that the daemon keeps up to date in `directory`."""

    def __init__(self, directory: Path, anchors: Anchors) -> None:
        self._directory = directory
        self._anchors = anchors
        self._file = StateFile(directory)
        self._state: CacheState | None = None
        self._state_read_at = -1.0
        self._pools: dict[str, PoolCache | None] = {}
        """The cache handle of each pool, or None if the pool is not cached. Cleared when the daemon's state file
        changes."""
        # Backends stay open when the cache's location changes, because requests in flight may still write to them.
        self._opened: dict[Location, tuple[Backend, Reader, Writer]] = {}
        self._clock = asyncio.get_running_loop().time

    def pool(self, name: str) -> PoolCache | None:
        """Return a handle for reading and writing a pool's cache entries. Return None if requests must bypass the
        cache, for example because the daemon is down or a read has just failed."""
        now = self._clock()
        # The daemon's state file for the cache is checked at most once per iteration of the event loop: uvloop's clock
        # does not advance within an iteration.
        if now != self._state_read_at:
            self._state_read_at = now
            if (state := self._file.read()) is not self._state:
                self._state = state
                self._pools.clear()
        if self._state is None:
            return None
        if name not in self._pools:
            self._pools[name] = self._new_pool(name, self._state)
        pool = self._pools[name]
        if pool is None or now < pool._reader.retry_at:
            return None
        return pool

    async def close(self) -> None:
        for backend, reader, writer in self._opened.values():
            await reader.close()
            await writer.close()
            backend.close()

    def _new_pool(self, name: str, state: CacheState) -> PoolCache | None:
        pool = state.pools.get(name)
        if pool is None or pool.finalized is None:
            return None
        # Every cache key starts with a hash of these values. So entries are not found if they were stored for another
        # chain or under other settings.
        namespace = f"{name} {pool.identity} {state.trust_single_node} {state.combine_log_ranges}"
        prefix = blake2b(namespace.encode(), digest_size=8).hexdigest()
        if state.location not in self._opened:
            backend = open_backend(self._directory, state.location)
            self._opened[state.location] = backend, Reader(backend), Writer(backend, self._directory)
        _, reader, writer = self._opened[state.location]
        return PoolCache(
            self, reader, writer, name, pool, Coverage(pool), state, pool.finalized.height, prefix
        )


@dataclass(frozen=True, slots=True)
class PoolCache:
    """Reads and writes one pool's entries in the persistent cache.

    It holds a snapshot of the pool's finalized height and nodes, as the daemon had published them when the request
    began."""

    _store: Store
    _reader: Reader
    _writer: Writer
    name: str
    state: PoolState
    coverage: Coverage
    settings: CacheState
    finalized: int
    """The height of the highest block whose data may be cached."""
    _prefix: str
    _servable: dict[tuple[str, str], tuple[str, ...]] = field(default_factory=dict)
    """A memo of the origins whose cache entries may be served, so that each origin is checked only once.

    An origin is two strings from an entry's metadata: the space-separated nodes that supplied the entry, and
    `HEIGHT:HASH` of a finalized block on their chain. It maps to these nodes as a tuple."""

    async def get_one(self, key: str) -> Compressed | None:
        """Read one cache entry. Return None if it is missing, is from another fork, or came from nodes whose results
        may no longer be served."""
        key = self._prefix + key
        if key in self._writer.pending_keys:
            await self._writer.flush([key])
        row = await self._reader.get_one(key)
        if row is None or row.value is None:
            return None
        origin = row.node, row.anchor
        if origin not in self._servable:
            await self._check_origins([origin])
        nodes = self._servable.get(origin)
        if nodes is None:
            return None
        self._writer.mark_used([key])
        return Compressed(key, row.value, nodes)

    async def get(self, keys: Sequence[str]) -> Mapping[str, Compressed | None]:
        """Read the entries that may be served, by key. Misses are absent. A key maps to None if its value did not fit
        into this read's size limit, and must be read again."""
        if not keys:
            return {}
        full = [self._prefix + key for key in keys]
        rows = await self._read(full)
        origins = {(row.node, row.anchor) for row in rows if row}
        if not origins:
            return {}
        if not origins <= self._servable.keys():
            await self._check_origins(origins)
        found: dict[str, Compressed | None] = {}
        used = []
        for key, full_key, row in zip(keys, full, rows, strict=True):
            if row is not None and (nodes := self._servable.get((row.node, row.anchor))) is not None:
                found[key] = None if row.value is None else Compressed(full_key, row.value, nodes)
                used.append(full_key)
        self._writer.mark_used(used)
        return found

    async def read_unconfirmed(self, keys: Sequence[str]) -> AsyncIterator[tuple[str, list[Buffer]]]:
        """Read stored results that await a second node's confirmation, and so must not be served. Yield pairs of a
        node's id and a list of results from that node.

        Results from another chain, or from a node that is no longer trusted, are skipped. To bound memory, only some
        results are loaded at a time."""
        remaining = [self._prefix + key for key in keys]
        while remaining:
            rows = [
                (key, row)
                for key, row in zip(remaining, await self._read(remaining), strict=True)
                if row is not None and self._is_source(row.node)
            ]
            if not rows:
                return
            anchors = await self._store._anchors.on_chain(
                self.name, self.state, {row.anchor for _, row in rows}
            )
            remaining = [key for key, row in rows if row.value is None]
            by_node: defaultdict[str, list[Buffer]] = defaultdict(list)
            for key, row in rows:
                if row.value and row.anchor in anchors and (value := Compressed(key, row.value).decompress()):
                    by_node[node_id_of(row.node)].append(value)
            for node, values in by_node.items():
                yield node, values

    async def keys_between(self, low: str, high: str, limit: int) -> list[str]:
        first = self._prefix + low
        end = self._prefix + high
        if pending := [key for key in self._writer.pending_keys if first <= key < end]:
            await self._writer.flush(pending)
        keys = await self._reader.keys_between(first, end, limit)
        return [key.removeprefix(self._prefix) for key in keys]

    def accepts(self, node: str, method: str, span: Span) -> bool:
        """Whether a node's result for this method and these blocks may be cached. The daemon must list the node as a
        source of that data both when the request began and now, and the pool's chain must not have changed in
        between."""
        now = self._store.pool(self.name)
        if now is None or now._prefix != self._prefix:
            return False
        if not self.state.has_data(node, method, span):
            return False
        if now is self:
            return True
        return (
            now.state.has_data(node, method, span)
            and self.state.sources[node].label == now.state.sources[node].label
        )

    async def wait_for_room(self) -> None:
        await self._writer.wait_for_room()

    def put(self, nodes: Sequence[str], height: int, entries: Sequence[Entry]) -> None:
        """Queue entries for writing. From now on, this process's reads find them.

        - `nodes`: the nodes that returned the values. The caller must have checked each with `accepts`.
        - `height`: the highest block that the entries are about."""
        now = time.time()
        labels = " ".join(self.state.sources[node].label for node in nodes)
        anchor = self._store._anchors.for_entry(self.name, self.state, height)
        rows = []
        for entry in entries:
            if len(entry.value) > MAX_VALUE_BYTES:
                continue
            origin = Origin(
                pool=self.name,
                identity=self.state.identity,
                anchor=anchor,
                method=entry.method,
                request=entry.request.lower() if len(entry.request) <= MAX_REQUEST_CHARS else "",
                node=labels,
                stored_at=now,
            )
            rows.append((self._prefix + entry.key, origin, entry.value))
        self._writer.put(rows)

    async def remove(self, entry: Compressed) -> None:
        await self._writer.remove(entry.key)

    def discard(self, keys: Iterable[str]) -> None:
        """Queue the deletion of the cache entries with these keys."""
        self._writer.discard(self._prefix + key for key in keys)

    def count(self, *, hits: int = 0, misses: int = 0) -> None:
        self._writer.count(self.name, hits, misses)

    async def _read(self, full_keys: Sequence[str]) -> Sequence[Stored | None]:
        if pending := self._writer.pending_keys & set(full_keys):
            await self._writer.flush(pending)
        return await self._reader.get(full_keys)

    def _is_source(self, label: str) -> bool:
        source = self.state.sources.get(node_id_of(label))
        return source is not None and source.label == label and label not in self.settings.purging

    async def _check_origins(self, origins: Collection[tuple[str, str]]) -> None:
        """Check whether cache entries with these origins may be served, and add the origins that pass to the memo
        `_servable`.

        Each origin is a pair from an entry's metadata: the nodes that supplied it, which must still be trusted, and a
        finalized block (`HEIGHT:HASH`), which must be on the pool's chain."""
        trusted = [(nodes, anchor) for nodes, anchor in origins if self._is_trusted(set(nodes.split()))]
        anchors = {anchor for _, anchor in trusted}
        on_chain = await self._store._anchors.on_chain(self.name, self.state, anchors)
        if len(self._servable) > MAX_KNOWN_SOURCES:
            self._servable.clear()
        for nodes, anchor in trusted:
            if anchor in on_chain:
                self._servable[nodes, anchor] = tuple(nodes.split())

    def _is_trusted(self, labels: Set[str]) -> bool:
        """Whether a cache entry that these nodes have supplied may be served. It may not if all of them are drained,
        down or in doubt, if one's entries are being purged, or if it lacks a required second node's confirmation.

        Nodes that this gateway does not know are accepted. They belong to other gateways that share the cache, and that
        delete their own bad entries."""
        if labels <= self.state.inactive or labels & self.settings.purging:
            return False
        return len(labels) > 1 or self.settings.trust_single_node or not self.state.is_redundant
