"""Keeps the heap of a long-running process close to the size of its live objects.

The daemon and the relay make Python's full garbage collections rare, to save CPU. But closed connections and dashboard
pages leave reference cycles that only a full collection frees."""

from __future__ import annotations

import asyncio
import ctypes
import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

COLLECTION_INTERVAL = 30.0
"""The minimum number of seconds between two full garbage collections."""

MAX_GROWTH = 1.05
"""The factor by which the number of allocated memory blocks may grow before the next full collection."""

LIBC = ctypes.CDLL(None)
IS_GLIBC = hasattr(LIBC, "malloc_trim")
"""Whether the C library is glibc, which keeps freed memory until `malloc_trim` is called. Other C libraries return it
to the system by themselves."""

M_ARENA_MAX = -8
"""The parameter of glibc's `mallopt` that limits the number of heap arenas."""


def use_one_arena() -> None:
    """Make all threads that start later allocate from glibc's main heap arena.

    Otherwise each thread gets an arena of its own, which stays as large as the thread's peak memory use. Sharing one
    arena costs little, because the GIL runs only one thread at a time."""
    if IS_GLIBC:
        LIBC.mallopt(M_ARENA_MAX, 1)


@contextmanager
def long_lived() -> Iterator[None]:
    """Exempt all objects that exist at the end of the block from garbage collection. This is for imports, whose objects
    would be scanned several times in vain."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def collect() -> None:
    """Free all garbage, and return its memory to the system."""
    gc.collect()
    if IS_GLIBC:
        LIBC.malloc_trim(0)


async def collect_after_growth() -> None:
    """Run a full garbage collection whenever the heap has grown by `MAX_GROWTH`, until cancelled."""
    blocks = sys.getallocatedblocks()
    while True:
        await asyncio.sleep(COLLECTION_INTERVAL)
        if sys.getallocatedblocks() > MAX_GROWTH * blocks:
            collect()
            blocks = sys.getallocatedblocks()
