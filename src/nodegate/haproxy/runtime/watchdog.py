"""Watchdog: detects a hung HAProxy by sending it one request per second.

A missing response alone does not prove a hang, because HAProxy may only be short of CPU. So the kernel's counters for
its threads decide. HAProxy is hung if no thread has run or been runnable for seconds, as after SIGSTOP or in a
deadlock. It is also hung if a thread spins without system calls, which a thread that serves clients makes all the time.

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

from nodegate.base.pace import until_tick
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.alive import send_signal

CHECK_INTERVAL = 1.0
"""Seconds between the watchdog's requests to HAProxy. A pending request delays the next one."""
RESPONSE_TIMEOUT = 2.0
"""Seconds that the watchdog waits for HAProxy's response before it inspects HAProxy's threads."""
MAX_MISSES = 2
"""The number of consecutive watchdog requests that must go without a response before a hung HAProxy is killed and
restarted."""
MAX_SPIN_SECONDS = 1.0
"""Seconds of CPU without a system call after which an HAProxy thread counts as stuck in a loop. HAProxy's built-in
watchdog has the same limit, but is too slow to rely on: it checks twice, and then spends seconds dumping all
threads."""

FROZEN_SAMPLES = 5
"""The number of consecutive samples, about a second apart, in which the relay or the log writer must not have run to
count as frozen."""
MAX_BUSY_CPU = 30.0
"""Seconds of CPU that the relay or the log writer may use without progress, before it counts as stuck in a loop."""

REQUEST = b"GET /healthz HTTP/1.0\r\n\r\n"
_SWITCHES = re.compile(r"^(?P<own>non)?voluntary_ctxt_switches:\s+(?P<count>\d+)$", re.MULTILINE)
_TICKS = os.sysconf("SC_CLK_TCK")


class Liveness(Enum):
    """The result of checking whether a process hangs."""

    RESPONDED = "answered"
    LATE = "late"
    """No response yet, but the process is working or waiting for a CPU."""
    FROZEN = "is frozen"
    SPINNING = "is stuck in a loop"
    GONE = "gone"
    """HAProxy has exited: the connection to its socket fails."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Thread:
    """The kernel's scheduling counters and state for one thread."""

    user: int
    """The thread's CPU time in user mode, in clock ticks."""
    kernel: int
    """The thread's CPU time in kernel mode, in clock ticks."""
    sleeps: int
    """The number of voluntary context switches."""
    interruptions: int
    """The number of involuntary context switches."""
    runnable: bool
    waits_for_disk: bool = False

    @property
    def ticks(self) -> int:
        return self.user + self.kernel

    def computes_since(self, before: Thread) -> bool:
        """Whether the thread has neither used kernel time nor slept since the earlier sample `before`."""
        return (self.kernel, self.sleeps) == (before.kernel, before.sleeps)


Threads = Mapping[str, Thread]
"""The threads of a process by their ids; empty when it is gone."""


def threads_of(pid: int) -> Threads:
    """Read the counters of the process's threads. Blocks."""
    found = {}
    try:
        for task in os.listdir(f"/proc/{pid}/task"):
            directory = Path(f"/proc/{pid}/task/{task}")
            # The line is split at its last parenthesis, because the thread's name before it may contain anything.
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
    """Checks whether one HAProxy worker hangs, by sending it requests on a Unix socket."""

    path: Path
    pid: int
    _since: dict[str, Thread] = field(default_factory=dict)
    """Each thread's counters at the last sample that showed it to have entered the kernel or slept. User CPU time
    beyond these counters measures how long the thread has been spinning."""

    def check(self, timeout: float = RESPONSE_TIMEOUT) -> Liveness:
        """Send HAProxy one request. If no response comes in time, judge from its threads whether it hangs. Blocks."""
        before = self._sample()
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(timeout)
            try:
                connection.connect(str(self.path))
                connection.sendall(REQUEST)
                return Liveness.RESPONDED if connection.recv(1) else Liveness.LATE
            except TimeoutError:
                pass
            # HAProxy's accept queue is full, which is treated like a timeout.
            except BlockingIOError:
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
    """Decides whether a relay or log writer that makes no progress hangs, or is only slow.

    A process hangs if its threads have stayed asleep over several checks, or have used a lot of CPU time. Elapsed time
    does not count. So no process is killed because the machine is suspended, short of CPU or waiting for its disk."""

    pids: Sequence[int]
    _first: Threads = field(default_factory=dict)
    _last: Threads = field(default_factory=dict)
    _frozen: int = 0

    def sample(self) -> Liveness | None:
        """Sample the processes' threads now. Return FROZEN or SPINNING if they hang, and otherwise None. Blocks."""
        return self.observe({task: thread for pid in self.pids for task, thread in threads_of(pid).items()})

    def observe(self, threads: Threads) -> Liveness | None:
        """Record one sample of the threads. Return FROZEN or SPINNING if the samples so far show a hang, and otherwise
        None."""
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
    """Return the new number of consecutive checks without a response, and whether to replace HAProxy now. A replacement
    resets the number."""
    if found in {Liveness.RESPONDED, Liveness.GONE}:
        return 0, False
    if before + 1 >= MAX_MISSES and found in {Liveness.FROZEN, Liveness.SPINNING}:
        return 0, True
    return before + 1, False


async def watch(
    paths: Paths, worker: Callable[[], int | None], gone: Callable[[], None], hangs: Callable[[str], None]
) -> None:
    """Check HAProxy every second, and kill it if it hangs. The caller must restart it.

    - `worker`: returns the current worker's pid, or None while that is unknown.
    - `gone`: called when HAProxy has exited.
    - `hangs`: called with a message just before HAProxy is killed."""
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
    """Kill a hung HAProxy worker, and also its master, which may hang too and so not exit by itself. To spare an
    unrelated process, the worker's parent is killed only if its command line names the file `config`."""
    parent = None
    with suppress(OSError):
        # The parent's pid is the second field after the process's name, which may itself contain parentheses.
        stat = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2]
        parent = int(stat.split()[1])
    send_signal([pid], signal.SIGKILL)
    with suppress(OSError):
        if parent is not None and os.fsencode(config) in Path(f"/proc/{parent}/cmdline").read_bytes().split(
            b"\0"
        ):
            os.kill(parent, signal.SIGKILL)
