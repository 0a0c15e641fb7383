"""A full disk cache of ten times the relay's memory budget, which the page cache does not hold."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import islice
from pathlib import Path

from nodegate.relay.cache.backend import Origin
from nodegate.relay.cache.sqlite import SqliteBackend
from nodegate.relay.memory.budget import TOTAL_BYTES

SIZE_BYTES = 10 * TOTAL_BYTES

CALL_BYTES, BLOCK_BYTES = 100, 40_000
"""The compressed results."""

CALLS_PER_BLOCK = 5
ENTRIES_PER_WRITE = 1000

_ORIGIN = Origin(pool="main", identity="filler", method="filler", request="0" * 150, node="", stored_at=0.0)


def fill(directory: Path) -> int:
    """Fill the cache in `directory` until it evicts, with entries that nobody requests. Returns their number. Raises
    Unavailable if it cannot be written."""
    entries = _entries()
    written = 0
    with closing(SqliteBackend(directory, SIZE_BYTES)) as backend:
        while True:
            backend.put(list(islice(entries, ENTRIES_PER_WRITE)))
            written += ENTRIES_PER_WRITE
            stored = sum(size.entries for size in backend.usage().sizes.values())
            if stored < written:
                return stored


def drop_page_cache(directory: Path) -> None:
    """Make the next reads of the cache's files go to the disk."""
    for path in directory.iterdir():
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.fsync(file.fileno())  # dirty pages would stay
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _entries() -> Iterator[tuple[str, Origin, bytes]]:
    values = [random.randbytes(BLOCK_BYTES), *[random.randbytes(CALL_BYTES)] * CALLS_PER_BLOCK]
    while True:
        for value in values:
            yield random.randbytes(24).hex(), _ORIGIN, value
