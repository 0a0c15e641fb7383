"""Results that one node has returned, and that wait in the store for a second one. They are never served.

Their keys have a prefix that no call's key has, so no release can take one for a hit. A value is a line of JSON that
describes the call, followed by the result."""

from __future__ import annotations

import math
import os
import time
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from nodegate.relay.cache.store import Entry
from nodegate.relay.cache.witnesses import Candidate
from nodegate.relay.cache.writer import stamp
from nodegate.relay.jsonrpc import Buffer

KEY_PREFIX = "?"
KEYS_END = "@"
"""All keys with that prefix sort below this."""

QUIET_SECONDS = 1.0
"""A pause of this length ends a backfill."""

FIRST_RESULTS = 16
"""Of a backfill, by method. They are confirmed at once, and so are occasional reads."""

RESULTS_PER_SAMPLE = 47
"""One later result in this many is confirmed at once, which finds a node with gaps early. It is a prime, so that a client
which repeats a few calls in turn has each of them checked."""

MARK_INTERVAL = 0.25
"""Seconds between two updates of a pool's marker by one process."""

_MARKER = "unconfirmed-"


def pack(candidate: Candidate) -> Entry:
    entry = candidate.entry
    call = msgspec.json.encode(replace(candidate, entry=replace(entry, value=b"")))
    return replace(entry, key=KEY_PREFIX + entry.key, value=b"\n".join((call, entry.value)))


def unpack(value: Buffer) -> Candidate | None:
    """None for a value in another release's format."""
    call, _, result = bytes(value).partition(b"\n")
    try:
        candidate = msgspec.json.decode(call, type=Candidate)
    except (ValueError, RecursionError):
        return None
    return replace(candidate, entry=replace(candidate.entry, value=result))


class Sample:
    """Chooses the results that are confirmed at once. Pure."""

    def __init__(self) -> None:
        # By pool and method: the results so far, and the last one's time.
        self._backfills: dict[tuple[str, str], tuple[int, float]] = {}

    def takes(self, pool: str, method: str, now: float) -> bool:
        count, last = self._backfills.get((pool, method), (0, -math.inf))
        if now - last >= QUIET_SECONDS:
            count = 0
        self._backfills[pool, method] = count + 1, now
        return count < FIRST_RESULTS or count % RESULTS_PER_SAMPLE == 0


class Markers:
    """A file in the cache's `directory` for each pool that has unconfirmed entries. Its time is that of the newest.
    So the main process learns of its workers' entries, and of those from before a restart."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._marked_at: dict[str, float] = {}

    def mark(self, pool: str) -> None:
        now = time.time()
        if abs(now - self._marked_at.get(pool, 0.0)) >= MARK_INTERVAL:
            self._marked_at[pool] = now
            with suppress(OSError):  # the entries are then confirmed by their next read
                stamp(self._path(pool), now)

    def pools(self) -> list[str]:
        try:
            names = os.listdir(self._directory)
        except OSError:
            return []
        return [name.removeprefix(_MARKER) for name in names if name.startswith(_MARKER)]

    def is_quiet(self, pool: str) -> bool:
        """True if the pool has a marker, and no backfill is running."""
        try:
            return abs(time.time() - self._path(pool).stat().st_mtime) >= QUIET_SECONDS
        except OSError:
            return False

    def remove(self, pool: str) -> None:
        with suppress(OSError):
            self._path(pool).unlink()

    def _path(self, pool: str) -> Path:
        return self._directory / (_MARKER + pool)
