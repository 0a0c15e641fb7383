"""Watchdog: detects a hung HAProxy by sending it one request per second.

An HAProxy that is short of CPU responds late, and must not be killed for that: its threads are runnable, or get some CPU
time, which the kernel counts. It is hung if its threads have neither run nor been runnable for seconds (a debugger,
SIGSTOP, a deadlock, a disk). It is also hung if a thread spins in user space, because a thread that serves clients makes
system calls all the time.

`HangDetector` makes the same distinction for the helper processes: the relay and the log writer."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from pathlib import Path

from nodegate.common.pace import until_tick
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.alive import send_signal

CHECK_INTERVAL = 1.0
"""Seconds between requests. A pending request delays the next one."""
RESPONSE_TIMEOUT = 2.0
"""Seconds to wait for a response before inspecting the threads."""
MAX_MISSES = 2
"""Consecutive requests without a response before HAProxy may be replaced."""
MAX_SPIN_SECONDS = 1.0
"""Seconds of CPU that a thread may use without a system call. HAProxy's own watchdog has the same limit, but checks twice
and then spends seconds dumping all threads."""

FROZEN_SAMPLES = 5
"""Samples in a row, about a second apart, in which a helper process has not run, before it counts as frozen."""
MAX_BUSY_CPU = 30.0
"""Seconds of CPU that a helper process may use while it makes no progress, before it counts as stuck in a loop."""

REQUEST = b"GET /healthz HTTP/1.0\r\n\r\n"
_SWITCHES = re.compile(r"^(?P<own>non)?voluntary_ctxt_switches:\s+(?P<count>\d+)$", re.MULTILINE)
_TICKS = os.sysconf("SC_CLK_TCK")


class Liveness(Enum):
    RESPONDED = "answered"
    LATE = "late"
    """No response yet, but the process is working or waiting for a CPU."""
    FROZEN = "is frozen"
    SPINNING = "is stuck in a loop"
    GONE = "gone"
    """Nothing listens any more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Thread:
    """A thread's counters: CPU ticks in user and kernel mode, and voluntary and involuntary context switches."""

    user: int
    kernel: int
    sleeps: int
    interruptions: int
    runnable: bool
    waits_for_disk: bool = False

    @property
    def ticks(self) -> int:
        return self.user + self.kernel

    def computes_since(self, before: Thread) -> bool:
        """Whether it has neither entered the kernel nor slept since `before`."""
        return (self.kernel, self.sleeps) == (before.kernel, before.sleeps)


Threads = Mapping[str, Thread]
"""The threads of a process by their ids; empty when it is gone."""


def threads_of(pid: int) -> Threads:
    """Read the counters of the process's threads. Blocks."""
    found = {}
    try:
        for task in os.listdir(f"/proc/{pid}/task"):
            directory = Path(f"/proc/{pid}/task/{task}")
            # The name before the last parenthesis can contain anything.
            state, *numbers = (directory / "stat").read_text(errors="replace").rpartition(")")[2].split()
            status = (directory / "status").read_text(errors="replace")
            sleeps, interruptions = (int(match["count"]) for match in _SWITCHES.finditer(status))
            found[task] = Thread(
                user=int(numbers[10]),
                kernel=int(numbers[11]),
                sleeps=sleeps,
                interruptions=interruptions,
                runnable=state == "R",
                waits_for_disk=state == "D",
            )
    except OSError:
        return {}
    return found


@dataclass(slots=True)
class Watched:
    """The HAProxy that listens on the Unix socket `path`, with the worker `pid`."""

    path: Path
    pid: int
    _since: dict[str, Thread] = field(default_factory=dict)
    """Each thread's counters when it last entered the kernel or slept."""

    def check(self, timeout: float = RESPONSE_TIMEOUT) -> Liveness:
        """Send one request. Blocks."""
        before = self._sample()
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(timeout)
            try:
                connection.connect(str(self.path))
                connection.sendall(REQUEST)
                return Liveness.RESPONDED if connection.recv(1) else Liveness.LATE
            except TimeoutError:
                pass
            except BlockingIOError:  # its accept queue is full
                time.sleep(timeout)
            except OSError:
                return Liveness.GONE
        after = self._sample()
        if after and after == before and not any(thread.runnable for thread in after.values()):
            return Liveness.FROZEN
        max_ticks = max((thread.user - self._since[task].user for task, thread in after.items()), default=0)
        if max_ticks >= MAX_SPIN_SECONDS * _TICKS:
            return Liveness.SPINNING
        return Liveness.LATE

    def _sample(self) -> Threads:
        now = threads_of(self.pid)
        unbroken = {
            task: before
            for task, before in self._since.items()
            if task in now and now[task].computes_since(before)
        }
        self._since = {**now, **unbroken}
        return now


@dataclass(slots=True)
class HangDetector:
    """Distinguishes helper processes that hang from slow ones, for as long as they make no progress.

    It counts samples and CPU time, never elapsed time, so a machine that is suspended, short of CPU or waiting
    for its disk kills nothing."""

    pids: Sequence[int]
    _first: Threads = field(default_factory=dict)
    _last: Threads = field(default_factory=dict)
    _frozen: int = 0

    def sample(self) -> Liveness | None:
        """`observe` the threads as they are now. Blocks."""
        return self.observe({task: thread for pid in self.pids for task, thread in threads_of(pid).items()})

    def observe(self, threads: Threads) -> Liveness | None:
        """FROZEN or SPINNING once the processes hang, else None."""
        is_idle = bool(threads) and not any(
            thread.runnable or thread.waits_for_disk for thread in threads.values()
        )
        self._frozen = self._frozen + 1 if is_idle and threads == self._last else 0
        self._first = {**threads, **self._first}
        self._last = threads
        if self._frozen >= FROZEN_SAMPLES:
            return Liveness.FROZEN
        used = sum(thread.ticks - self._first[task].ticks for task, thread in threads.items())
        if used >= MAX_BUSY_CPU * _TICKS:
            return Liveness.SPINNING
        return None


def count_misses(before: int, found: Liveness) -> tuple[int, bool]:
    """The number of consecutive misses, and whether to replace HAProxy now, which resets the count."""
    if found in {Liveness.RESPONDED, Liveness.GONE}:
        return 0, False
    if before + 1 >= MAX_MISSES and found in {Liveness.FROZEN, Liveness.SPINNING}:
        return 0, True
    return before + 1, False


async def watch(
    paths: Paths, worker: Callable[[], int | None], gone: Callable[[], None], hangs: Callable[[str], None]
) -> None:
    """Check HAProxy forever. `worker` returns its pid, None until known. Calls `gone` if it has exited, and `hangs` with a
    message before killing it. The caller must restart it."""
    misses = 0
    watched = Watched(paths.exporter_socket, 0)
    loop = asyncio.get_running_loop()
    due = loop.time() + until_tick(CHECK_INTERVAL) - CHECK_INTERVAL
    while True:
        due = max(due + CHECK_INTERVAL, loop.time())
        await asyncio.sleep(due - loop.time())
        if (pid := worker()) is None:
            continue
        if pid != watched.pid:
            misses = 0
            watched = Watched(paths.exporter_socket, pid)
        found = await asyncio.to_thread(watched.check)
        if found is Liveness.GONE:
            gone()
        misses, is_hung = count_misses(misses, found)
        if is_hung:
            hangs(f"process {pid} hangs: it does not respond and {found.value}; replacing it")
            kill(pid, paths.config)


def kill(pid: int, config: Path) -> None:
    """Kill a hung worker and its master, which would outlive it if it hangs too. The parent counts as the master only if it
    was started with the configuration `config`."""
    parent = None
    with suppress(OSError):
        # State and parent follow the name, which can contain anything.
        stat = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2]
        parent = int(stat.split()[1])
    send_signal([pid], signal.SIGKILL)
    with suppress(OSError):
        if parent is not None and os.fsencode(config) in Path(f"/proc/{parent}/cmdline").read_bytes().split(
            b"\0"
        ):
            os.kill(parent, signal.SIGKILL)
