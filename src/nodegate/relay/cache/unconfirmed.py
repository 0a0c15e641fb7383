"""Unconfirmed cache entries: results from one node that are stored, but not served, until a second node confirms them.

Their keys have a prefix that no call's key has, so none can be taken for a hit. A value
is a line of JSON that describes the call, followed by the result."""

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
"""The exclusive upper bound for a range scan over the keys of unconfirmed cache entries. These keys all begin with "?",
and "@" is the next ASCII character."""

QUIET_SECONDS = 1.0
"""Seconds without a new result to cache, after which a sustained run of cache misses counts as finished. A second node
then confirms the results that were stored unconfirmed during the run."""

FIRST_RESULTS = 16
"""The number of results per method, at the start of a run of cache misses, that a second node confirms immediately.
Most later ones wait until the run ends. Occasional misses stay below this number, and so never wait."""

RESULTS_PER_SAMPLE = 47
"""In a long run of cache misses, a second node confirms one result in this many immediately, and the others after the
run. This sample reveals early if a node returns incomplete data. The number is prime, so that a client which cycles
through a few calls has each of them checked."""

MARK_INTERVAL = 0.25
"""Minimum seconds between one process's updates of the file that marks a pool as having unconfirmed entries."""

_MARKER = "unconfirmed-"


def pack(candidate: Candidate) -> Entry:
    entry = candidate.entry
    call = msgspec.json.encode(replace(candidate, entry=replace(entry, value=b"")))
    return replace(entry, key=KEY_PREFIX + entry.key, value=b"\n".join((call, entry.value)))


def unpack(value: Buffer) -> Candidate | None:
    """Decode the value of an unconfirmed cache entry. Return None if it has another release's format."""
    call, _, result = bytes(value).partition(b"\n")
    try:
        candidate = msgspec.json.decode(call, type=Candidate)
    except (ValueError, RecursionError):
        return None
    return replace(candidate, entry=replace(candidate.entry, value=result))


class Sample:
    """Chooses the results that a second node confirms at once, rather than after a run of cache misses has ended.
    Pure."""

    def __init__(self) -> None:
        self._backfills: dict[tuple[str, str], tuple[int, float]] = {}
        """The number of results in the current run of cache misses, and the time of the last, by pool and method."""

    def takes(self, pool: str, method: str, now: float) -> bool:
        count, last = self._backfills.get((pool, method), (0, -math.inf))
        if now - last >= QUIET_SECONDS:
            count = 0
        self._backfills[pool, method] = count + 1, now
        return count < FIRST_RESULTS or count % RESULTS_PER_SAMPLE == 0


class Markers:
    """Marker files that show which pools have unconfirmed cache entries.

    A file's modification time is that of the pool's newest entry. The relay's main process thus learns of its workers'
    entries, and of entries from before a restart."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._marked_at: dict[str, float] = {}

    def mark(self, pool: str) -> None:
        now = time.time()
        if abs(now - self._marked_at.get(pool, 0.0)) >= MARK_INTERVAL:
            self._marked_at[pool] = now
            # The marker file only triggers the background job that confirms cache entries, so failing to write it is
            # harmless: an entry is also confirmed when a client next asks for it.
            with suppress(OSError):
                stamp(self._path(pool), now)

    def pools(self) -> list[str]:
        try:
            names = os.listdir(self._directory)
        except OSError:
            return []
        return [name.removeprefix(_MARKER) for name in names if name.startswith(_MARKER)]

    def is_quiet(self, pool: str) -> bool:
        """Whether the pool has cache entries that await a second node's confirmation, and clients have stopped adding
        more."""
        try:
            return abs(time.time() - self._path(pool).stat().st_mtime) >= QUIET_SECONDS
        except OSError:
            return False

    def remove(self, pool: str) -> None:
        with suppress(OSError):
            self._path(pool).unlink()

    def _path(self, pool: str) -> Path:
        return self._directory / (_MARKER + pool)
