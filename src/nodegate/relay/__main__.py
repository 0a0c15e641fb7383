"""The service as a program: `python -m nodegate.relay DIRECTORY`, with the listener as standard input. It outlives
nodegate, as HAProxy does."""

from __future__ import annotations

import asyncio
import ctypes
import gc
import logging
import os
import resource
import signal
import socket
import sys
from pathlib import Path
from traceback import format_tb

import uvloop

from nodegate.relay.server import serve

AGAIN = 3600.0
"""Seconds after which the same is said again."""

M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES = -3, 262_144
"""A parameter of glibc's `mallopt`, and the size from which a buffer gets a mapping of its own."""

TRIM_INTERVAL = 0.5
"""Seconds."""


class Seldom(logging.Filter):
    """Lets each message through once an hour, whatever its values are; errors by the place that they come from."""

    def __init__(self) -> None:
        super().__init__()
        self._said: dict[tuple[str, int, str], float] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        trace = format_tb(record.exc_info[2]) if record.exc_info else ()
        what = (record.pathname, record.lineno, "".join(trace))
        if what in self._said and record.created - self._said[what] < AGAIN:
            return False
        self._said[what] = record.created
        return True


async def _return_freed_memory() -> None:
    """Keep the process as small as its memory budget says. Left alone, glibc grows large buffers inside the heap and keeps the holes,
    which doubles the size. Other C libraries return memory by themselves."""
    libc = ctypes.CDLL(None)
    if hasattr(libc, "malloc_trim"):
        libc.mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
        while True:
            await asyncio.sleep(TRIM_INTERVAL)
            libc.malloc_trim(0)


async def _main(directory: Path) -> None:
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    trimming = asyncio.create_task(_return_freed_memory())
    await serve(directory, socket.socket(fileno=os.dup(0)), stop)
    trimming.cancel()


if __name__ == "__main__":
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    os.umask(0o077)
    said = logging.StreamHandler()
    said.addFilter(Seldom())
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s", handlers=[said])
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(_main(Path(sys.argv[1])))
