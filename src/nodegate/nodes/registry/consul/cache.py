"""Inventory cache in the state directory, so that nodegate can start while Consul is unreachable."""

from __future__ import annotations

import asyncio
import base64
import json
import logging
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter

from nodegate.common.errors import Unavailable
from nodegate.common.model import Instant
from nodegate.common.ports import Clock, Entry
from nodegate.common.systemfile.private import write_private
from nodegate.nodes.catalog import CatalogKey, Instance
from nodegate.nodes.registry.consul.marker import StoreIdentity
from nodegate.nodes.registry.saver import Saver

_INSTANCES = TypeAdapter(tuple[Instance, ...])

log = logging.getLogger("nodegate.registry")

FORMAT = 1
TOUCH_INTERVAL = 10.0
"""Seconds between updates of the cache file's mtime, which records when Consul last confirmed the cached nodes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CachedInventory:
    """The data from Consul that is cached on disk, from which the inventory of nodes can be rebuilt.

    - `store` identifies the data in Consul, so that a wiped or replaced Consul is noticed.
    - `origin` has the addresses of the Consul that was read.
    - `index` is the inventory's change counter.
    - `lost_instances` names those of the service `instances` that Consul has lost.
    """

    store: StoreIdentity
    index: int
    read_at: Instant
    entries: Mapping[str, Entry]
    instances: tuple[Instance, ...]
    lost_instances: frozenset[CatalogKey] = frozenset()
    origin: tuple[str, ...] = ()


class CacheWriter:
    """Writes the cache file at `path` in the background (None: no cache). A failure to write is only logged."""

    def __init__(self, path: Path | None, clock: Clock) -> None:
        self._path = path
        self._clock = clock
        self._saver = Saver(self._save, clock)
        self.finish = self._saver.finish
        self._make: Callable[[], CachedInventory] | None = None  # builds the data of the pending write
        self._on_disk = False
        self._read_at = self._confirmed = Instant(0.0)

    def load(self) -> CachedInventory | None:
        """Load the cached data; None if it is missing or unusable."""
        cached = read_cache(self._path) if self._path is not None else None
        self._on_disk = cached is not None
        return cached

    def update(self, make: Callable[[], CachedInventory], *, unchanged: bool) -> None:
        """Schedule a write of the cache file, with the data that `make` returns. `unchanged` says that the data is the
        same as last time, so that only the file's mtime may need an update."""
        if self._path is None:
            return
        self._read_at = self._clock.now()
        if self._make is not None or not unchanged or not self._on_disk:
            self._make = make
        elif self._read_at - self._confirmed < TOUCH_INTERVAL:
            return
        self._saver.schedule()

    async def _save(self) -> None:
        """Write the cache file if new data is pending. Then set its mtime to the time at which Consul was last read, so
        that a later start knows the data's age."""
        assert self._path is not None
        make = self._make
        self._make = None
        self._confirmed = self._read_at
        if make is not None:
            self._on_disk = True
            try:
                await asyncio.to_thread(write_cache, self._path, make())
            except Unavailable:
                self._on_disk = False
                raise
        with suppress(OSError):
            os.utime(self._path, (self._confirmed, self._confirmed))


def write_cache(path: Path, cached: CachedInventory) -> None:
    """Replace the file atomically, readable by the owner alone. Raises Unavailable when it cannot be written."""
    document = {
        "format": FORMAT,
        **cached.store.document(),
        "index": cached.index,
        "read_at": cached.read_at,
        "entries": [
            {"key": one.key, "value": base64.b64encode(one.value).decode(), "version": one.version}
            for one in cached.entries.values()
        ],
        "instances": _INSTANCES.dump_python(cached.instances, mode="json"),
        "lost_instances": sorted(cached.lost_instances),
        "origin": cached.origin,
    }
    try:
        # `dumps` is three times as fast as `dump`.
        write_private(path, json.dumps(document, separators=(",", ":")))
    except Unavailable as error:
        raise Unavailable(f"cannot cache the inventory: {error}") from error


def read_cache(path: Path) -> CachedInventory | None:
    """Read the cached data; None if the file is missing or invalid. An invalid file is logged."""
    try:
        document = json.loads(path.read_bytes())
        confirmed = path.stat().st_mtime
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        log.warning("%s cannot be used and is ignored: %s", path, error)
        return None
    try:
        return _parse_cache(document, confirmed)
    except (KeyError, TypeError, ValueError) as error:
        log.warning("%s is malformed and is ignored: %r", path, error)
        return None


def _parse_cache(document: Any, confirmed: float) -> CachedInventory:
    if document["format"] != FORMAT:
        raise ValueError(f"format {document['format']!r}")
    entries = (
        Entry(one["key"], base64.b64decode(one["value"], validate=True), int(one["version"]))
        for one in document["entries"]
    )
    return CachedInventory(
        store=StoreIdentity.of(document),
        index=int(document["index"]),
        read_at=Instant(max(float(document["read_at"]), confirmed)),
        entries={entry.key: entry for entry in entries},
        instances=_INSTANCES.validate_python(document["instances"]),
        lost_instances=frozenset((str(node), str(name)) for node, name in document.get("lost_instances", ())),
        origin=tuple(map(str, document.get("origin", ()))),
    )
