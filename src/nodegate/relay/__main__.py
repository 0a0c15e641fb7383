"""The relay's entry point: `python -m nodegate.relay DIRECTORY`, with the listening socket as standard input."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import signal
import socket
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from traceback import format_tb

from nodegate.base.pace import until_tick
from nodegate.base.process.event_loop import EventLoop
from nodegate.base.process.heap import IS_GLIBC, LIBC, collect_after_growth
from nodegate.base.process.limits import raise_open_file_limit
from nodegate.relay.server import serve

LOG_REPEAT_INTERVAL = 3600.0
"""Seconds before the same message is logged again."""

M_TRIM_THRESHOLD = -1
M_MMAP_THRESHOLD = -3
"""The numbers by which glibc's `mallopt` identifies these two options, from `malloc.h`."""

MMAP_THRESHOLD_BYTES = 262_144
"""The size from which glibc allocates a buffer with `mmap`, so that freeing it returns the memory at once."""

TRIM_THRESHOLD_BYTES = 8 * 2**20
"""The free memory that glibc's heap may keep until the next periodic trim. With glibc's default, each large response
would fault its pages in again."""

TRIM_INTERVAL = 0.5
"""Seconds between calls of `malloc_trim`, which returns free heap memory to the operating system."""

Service = Callable[[Path, socket.socket, asyncio.Event], Awaitable[None]]
"""The main coroutine of a relay process. It takes HAProxy's directory, a listening socket, and the event that stops
it."""


class RepeatFilter(logging.Filter):
    """Logs each message at most once an hour, whatever its arguments. Exceptions are distinguished by traceback."""

    def __init__(self) -> None:
        super().__init__()
        self._logged_at: dict[tuple[str, int, str], float] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        trace = format_tb(record.exc_info[2]) if record.exc_info else ()
        key = (record.pathname, record.lineno, "".join(trace))
        if key in self._logged_at and record.created - self._logged_at[key] < LOG_REPEAT_INTERVAL:
            return False
        self._logged_at[key] = record.created
        return True


async def _return_freed_memory() -> None:
    """Make glibc return freed memory to the operating system, until cancelled. Left alone, glibc grows large buffers
    inside the heap and keeps the holes, which doubles the process's size."""
    if IS_GLIBC:
        LIBC.mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
        LIBC.mallopt(M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)
        while True:
            await asyncio.sleep(until_tick(TRIM_INTERVAL))
            LIBC.malloc_trim(0)


def _take_listener() -> socket.socket:
    """Return the listening socket that was passed as standard input, and point standard input at /dev/null.

    A second descriptor would keep the socket listening after it is closed, and connections would wait there until the
    process ends."""
    listener = socket.socket(fileno=os.dup(0))
    with Path(os.devnull).open("rb") as empty:
        os.dup2(empty.fileno(), 0)
    return listener


async def _main(service: Service, directory: Path) -> None:
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    trimming = asyncio.create_task(_return_freed_memory())
    collecting = asyncio.create_task(collect_after_growth())
    await service(directory, _take_listener(), stop)
    collecting.cancel()
    trimming.cancel()


def run(service: Service) -> None:
    """Set up this process, and run `service` in it until that returns."""
    raise_open_file_limit()
    os.umask(0o077)
    handler = logging.StreamHandler()
    handler.addFilter(RepeatFilter())
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s", handlers=[handler])
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)
    with asyncio.Runner(loop_factory=EventLoop) as runner:
        runner.run(_main(service, Path(sys.argv[1])))


if __name__ == "__main__":
    run(serve)
