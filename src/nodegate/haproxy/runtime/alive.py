"""Process helpers: liveness, lookup, signals, and polling for a condition."""

from __future__ import annotations

import asyncio
import errno
import os
import signal
import socket
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

_POLL_INTERVAL = 0.02


def alive(pid: int) -> bool:
    """Whether the process exists. Reaps it if it is a child that has exited."""
    with suppress(ChildProcessError):
        if os.waitpid(pid, os.WNOHANG)[0] == pid:
            return False
    return Path(f"/proc/{pid}").exists()


def is_listening(path: Path) -> bool:
    """Whether a process listens on the Unix socket `path`, even a hung one."""
    with socket.socket(socket.AF_UNIX) as client, suppress(OSError):  # raised for a path that is too long
        client.setblocking(False)
        return client.connect_ex(str(path)) in {0, errno.EAGAIN}  # EAGAIN: the backlog is full
    return False


def find_processes(program: str | tuple[str, ...], path: Path) -> list[int]:
    """Return the ids of the processes whose command line has one argument ending in `program`, and another that names
    `path`. It scans /proc, so it also finds hung processes, and those that an earlier daemon started. Blocks."""
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        # The process may have exited, or belong to another user.
        with suppress(OSError):
            arguments = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).split("\0")
            # Each path on the command line is resolved from that process's own root directory. Otherwise another
            # gateway that uses the same path inside a container would be mistaken for this one.
            paths = (f"/proc/{pid}/root{word}" for word in arguments if word.startswith("/"))
            if any(word.endswith(program) for word in arguments) and any(
                map(path.samefile, filter(os.path.exists, paths))
            ):
                found.append(int(pid))
    return found


def send_signal(pids: Iterable[int], number: signal.Signals) -> None:
    """Send a signal to each process, ignoring processes that have exited."""
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


async def end_processes(pids: Sequence[int], signals: Iterable[signal.Signals], timeout: float) -> None:
    """Send `signals` one after the other, each with `timeout` seconds to take effect, until all `pids` are gone."""
    for number in signals:
        send_signal(pids, number)
        if await until(partial(gone, pids), timeout):
            return


async def gone(pids: Iterable[int]) -> bool:
    return not any(map(alive, pids))


async def until(condition: Callable[[], Awaitable[bool]], seconds: float) -> bool:
    """Poll until `condition` holds. Returns False if it did not within `seconds`."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    while not await condition():
        if loop.time() > deadline:
            return False
        await asyncio.sleep(_POLL_INTERVAL)
    return True
