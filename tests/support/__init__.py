"""What many tests need: free ports, waiting on a condition, builders of values."""

from __future__ import annotations

import asyncio
import atexit
import itertools
import os
import shutil
import signal
import socket
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any

import psutil

TEST_TIMEOUT = 180.0
"""Seconds that a test waits for a condition. It is generous, because the machine may be overloaded."""

_LOWEST = 15_000
"""Above the ports that nodegate uses by itself."""
_BLOCK = 200
_OUTGOING = Path("/proc/sys/net/ipv4/ip_local_port_range")
_MEMORY = Path("/dev/shm")
_MIN_MEMORY_BYTES = 2 * 2**30


class _Ports:
    """A block of ports that belongs to this process: no other test process is given one of them.

    Whoever has bound the block's name has its ports. The kernel gives the name back when the process ends, and keeps
    names and ports apart for each network namespace.
    """

    def __init__(self) -> None:
        self._held: socket.socket | None = None
        self._ports: Iterator[int] = iter(())

    def next(self) -> int:
        """The next one that nobody uses now; those given long ago come round again."""
        if self._held is None:
            self._ports = itertools.cycle(self._claim())
        for port in itertools.islice(self._ports, _BLOCK):
            if _is_free(port):
                return port
        raise AssertionError(f"all {_BLOCK} ports of this process are in use")

    def _claim(self) -> range:
        for first in range(_LOWEST, _first_outgoing() - _BLOCK, _BLOCK):
            held = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            try:
                held.bind(f"\0nodegate-test-ports-{first}")
            except OSError:
                held.close()
                continue
            self._held = held
            atexit.register(held.close)
            return range(first, first + _BLOCK)
        raise AssertionError("other test processes have all ports")


_PORTS = _Ports()


def free_port() -> int:
    """A port on the loopback, TCP and UDP, that nobody uses now and no other test is given meanwhile.

    It lies below those that the kernel gives to outgoing connections: one of them could take it before whoever
    asked for it listens.
    """
    return _PORTS.next()


_addresses = itertools.count(1)


def new_address(first: int = 127) -> str:
    """An address in `first`.0.0.0/8 whose /24 this process has not used. The kernel accepts any with 127 as a source."""
    high, low = divmod(next(_addresses), 256)
    return f"{first}.{64 + high % 128}.{low}.1"


def _is_free(port: int) -> bool:
    with socket.socket() as stream, socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        try:
            stream.bind(("127.0.0.1", port))
            datagrams.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def _first_outgoing() -> int:
    try:
        return max(_LOWEST + 2 * _BLOCK, int(_OUTGOING.read_text().split()[0]))
    except OSError:
        return 32_768


async def until(
    condition: Callable[[], Any | Awaitable[Any]],
    *,
    within: float = TEST_TIMEOUT,
    what: str = "",
    every: float = 0.02,
) -> Any:
    """Wait until `condition()` (plain or async) is true and return its value; fail with `what` after `within` s."""
    deadline = time.monotonic() + within
    while True:
        value = condition()
        if asyncio.iscoroutine(value):
            value = await value
        if value:
            return value
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {within} s: {what or condition}")
        await asyncio.sleep(every)


@asynccontextmanager
async def running(*jobs: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Jobs that run until the test has seen enough."""
    tasks = [asyncio.create_task(job) for job in jobs]
    try:
        yield
    finally:
        pending = set(tasks)
        while pending:  # as the daemon does, because a library may swallow a cancellation
            for task in pending:
                task.cancel()
            _, pending = await asyncio.wait(pending, timeout=5.0)
        for task in tasks:
            with suppress(asyncio.CancelledError):
                await task


def until_sync(
    condition: Callable[[], Any], *, within: float = TEST_TIMEOUT, what: str = "", every: float = 0.02
) -> Any:
    """`until` for tests without an event loop."""
    deadline = time.monotonic() + within
    while True:
        if value := condition():
            return value
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {within} s: {what or condition}")
        time.sleep(every)


def state_folder(prefix: str) -> Path:
    """A new folder for a gateway's files. It is in memory if possible: a start syncs some hundred files, which is slow on a disk."""
    return Path(tempfile.mkdtemp(prefix=prefix, dir=memory_folder()))


@cache
def memory_folder() -> Path | None:
    """A file system in memory that has room, and from which HAProxy may load the guard. A container's usually has neither."""
    with suppress(OSError):
        found = os.statvfs(_MEMORY)
        has_room = found.f_bavail * found.f_frsize >= _MIN_MEMORY_BYTES
        if has_room and not found.f_flag & os.ST_NOEXEC and os.access(_MEMORY, os.W_OK):
            return _MEMORY
    return None


async def remove_folder(folder: Path) -> None:
    """Remove the state of a gateway whose processes were killed. The one that writes HAProxy's log ends a moment later."""

    def is_gone() -> bool:
        shutil.rmtree(folder, ignore_errors=True)
        return not folder.exists()

    await until(is_gone, what=f"nobody writes into {folder} any more")


def freeze(pid: int) -> None:
    """Stop a process (SIGSTOP). Returns when none of its threads moves any more, which a busy machine takes a while for, or when
    somebody who watches over it has ended it."""
    os.kill(pid, signal.SIGSTOP)

    def is_frozen() -> bool:
        states = set()
        for path in Path(f"/proc/{pid}/task").glob("*/stat"):
            with suppress(OSError):
                states.add(path.read_text().rpartition(")")[2].split()[0])
        return states <= {"T", "Z", "X"}

    until_sync(is_frozen, what=f"process {pid} is frozen", every=0.001)


def is_running(pid: int) -> bool:
    """Whether there is such a process, and it has not ended."""
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() not in {psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD}
    return False
