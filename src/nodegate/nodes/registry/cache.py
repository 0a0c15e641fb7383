"""The file with a shared registry's nodes as last read, so that a gateway can start while its store is unreachable.

The recovery's copy cannot replace this file. That copy writes its keys back, so backups leave it out and it expires.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from nodegate.base.files.private import write_private
from nodegate.errors import Malformed, Unavailable
from nodegate.model import Instant
from nodegate.ports import Clock
from nodegate.store.saver import Saver

log = logging.getLogger("nodegate.registry")

TOUCH_INTERVAL = 10.0
"""Seconds between updates of the cache file's mtime, which records when the store last confirmed the cached nodes."""

MakeDocument = Callable[[], dict[str, Any]]
"""Builds the file's JSON object, whose field `read_at` has the time of the read. It runs in another thread."""


class CacheFile:
    """The cache at `path` (None: no cache). It is written in the background, and a failure is only logged."""

    def __init__(self, path: Path | None, clock: Clock) -> None:
        self._path = path
        self._clock = clock
        self._saver = Saver(self._save, clock)
        self.finish = self._saver.finish
        self._pending: MakeDocument | None = None
        self._on_disk = False
        self._read_at = self._confirmed = Instant(0.0)

    def load(self, use: Callable[[Any, Instant], None]) -> None:
        """Call `use` with the file's JSON object and the time at which the store last confirmed it. A missing file is
        ignored. So is one that is invalid, or that `use` cannot parse, with a warning."""
        if self._path is None:
            return
        try:
            document = json.loads(self._path.read_bytes())
            use(document, Instant(max(float(document["read_at"]), self._path.stat().st_mtime)))
            self._on_disk = True
        except FileNotFoundError:
            pass
        except (OSError, Malformed, KeyError, TypeError, ValueError) as error:
            log.warning("%s cannot be used and is ignored: %r", self._path, error)

    def update(self, make: MakeDocument, *, unchanged: bool) -> None:
        """Schedule a write of the document that `make` returns. `unchanged` says that the data is the same as last
        time, so that only the file's mtime may need an update."""
        if self._path is None:
            return
        self._read_at = self._clock.now()
        if self._pending is not None or not unchanged or not self._on_disk:
            self._pending = make
        elif self._read_at - self._confirmed < TOUCH_INTERVAL:
            return
        self._saver.schedule()

    async def _save(self) -> None:
        """Write the file if new data is pending. Then set its mtime to the time at which the store was last read, so
        that a later start knows the data's age."""
        assert self._path is not None
        make, self._pending = self._pending, None
        self._confirmed = self._read_at
        if make is not None:
            self._on_disk = True
            try:
                await asyncio.to_thread(_write, self._path, make)
            except Unavailable as error:
                self._on_disk = False
                raise Unavailable(f"cannot cache the inventory: {error}") from error
        with suppress(OSError):
            os.utime(self._path, (self._confirmed, self._confirmed))


def _write(path: Path, make: MakeDocument) -> None:
    # `dumps` is three times as fast as `dump`.
    write_private(path, json.dumps(make(), separators=(",", ":")))
