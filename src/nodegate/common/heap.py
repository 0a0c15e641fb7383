"""Keeps the heap of a long-running process at the size of what is in use.

The daemon and the relay make Python's full collections rare, to save CPU. But a closed connection or page is cyclic
garbage that only those free."""

from __future__ import annotations

import asyncio
import ctypes
import gc
import sys

COLLECTION_INTERVAL = 30.0
"""Seconds, at least."""

MAX_GROWTH = 1.05
"""Of the allocated objects between two collections."""

LIBC = ctypes.CDLL(None)
IS_GLIBC = hasattr(LIBC, "malloc_trim")
"""It keeps the holes in its heap. Other C libraries return memory by themselves."""

M_ARENA_MAX = -8
"""A parameter of glibc's `mallopt`."""


def use_one_arena() -> None:
    """Make all threads that start later allocate from the main heap.

    Otherwise each gets a heap of its own, which keeps the size of its largest job. Python's threads take turns anyway."""
    if IS_GLIBC:
        LIBC.mallopt(M_ARENA_MAX, 1)


def collect() -> None:
    """Free all garbage, and return its memory to the system."""
    gc.collect()
    if IS_GLIBC:
        LIBC.malloc_trim(0)


async def collect_after_growth() -> None:
    """Runs until cancelled."""
    blocks = sys.getallocatedblocks()
    while True:
        await asyncio.sleep(COLLECTION_INTERVAL)
        if sys.getallocatedblocks() > MAX_GROWTH * blocks:
            collect()
            blocks = sys.getallocatedblocks()
