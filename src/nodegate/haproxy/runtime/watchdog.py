"""Detects a HAProxy that hangs, by one request each second.

One that is short of CPU answers late, and must not be killed for it: its threads wait for their turn on a CPU
(runnable), or get it now and then, which the kernel counts. One whose threads have neither run nor wanted to for
seconds hangs (a debugger, SIGSTOP, a deadlock, a disk). So does one with a thread that computes on and on: whoever
works for clients asks the kernel for something all the time.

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

from nodegate.haproxy.config.paths import Paths

EVERY = 1.0
"""Seconds from one request to the next; one that has no answer yet holds it up."""
PATIENCE = 2.0
"""Seconds that an answer may take before the threads are looked at."""
MISSES = 2
"""Requests in a row without an answer before HAProxy may be replaced."""
LONGEST_COMPUTATION = 1.0
"""Seconds of CPU that a thread may compute without the kernel. HAProxy's own watchdog has the same measure, but looks twice,
and then writes down for seconds what all threads did."""

FROZEN_SAMPLES = 5
"""Samples in a row, about a second apart, in which a helper process has not run, before it counts as frozen."""
MAX_BUSY_CPU = 30.0
"""Seconds of CPU that a helper process may use while it makes no progress, before it counts as stuck in a loop."""

REQUEST = b"GET /healthz HTTP/1.0\r\n\r\n"
_SWITCHES = re.compile(r"^(?P<own>non)?voluntary_ctxt_switches:\s+(?P<count>\d+)$", re.MULTILINE)
_TICKS = os.sysconf("SC_CLK_TCK")


class Response(Enum):
    """What became of one request."""

    ANSWERED = "answered"
    LATE = "late"
    """No answer yet, but the process works, or waits for a CPU."""
    MOTIONLESS = "does not move"
    SPINNING = "turns in a loop"
    GONE = "gone"
    """Nobody listens any more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Thread:
    """What a thread did so far: ticks of CPU of its own and in the kernel, how often it rested, and was interrupted."""

    own: int
    kernel: int
    rests: int
    interruptions: int
    runnable: bool
    waits_for_disk: bool = False

    @property
    def ticks(self) -> int:
        """All CPU that it has used."""
        return self.own + self.kernel

    def computes_since(self, before: Thread) -> bool:
        """Whether it has done nothing but compute."""
        return (self.kernel, self.rests) == (before.kernel, before.rests)


Threads = Mapping[str, Thread]
"""The threads of a process by their ids; empty when it is gone."""


def threads_of(pid: int) -> Threads:
    """What the process's threads have done so far. Blocks."""
    found = {}
    try:
        for task in os.listdir(f"/proc/{pid}/task"):
            place = Path(f"/proc/{pid}/task/{task}")
            # The name before the last parenthesis may hold anything.
            state, *numbers = (place / "stat").read_text(errors="replace").rpartition(")")[2].split()
            status = (place / "status").read_text(errors="replace")
            rests, interruptions = (int(match["count"]) for match in _SWITCHES.finditer(status))
            found[task] = Thread(
                own=int(numbers[10]), kernel=int(numbers[11]), rests=rests, interruptions=interruptions,
                runnable=state == "R", waits_for_disk=state == "D",
            )  # fmt: skip
    except OSError:
        return {}
    return found


@dataclass(slots=True)
class Watched:
    """The HAProxy that listens on the Unix socket `place`, whose worker is process `pid`."""

    place: Path
    pid: int
    _since: dict[str, Thread] = field(default_factory=dict)
    """What each thread had done when it last did anything but compute."""

    def check(self, patience: float = PATIENCE) -> Response:
        """Ask it once. Blocks."""
        before = self._look()
        with socket.socket(socket.AF_UNIX) as conversation:
            conversation.settimeout(patience)
            try:
                conversation.connect(str(self.place))
                conversation.sendall(REQUEST)
                return Response.ANSWERED if conversation.recv(1) else Response.LATE
            except TimeoutError:
                pass
            except BlockingIOError:  # its queue is full of requests that it does not take
                time.sleep(patience)
            except OSError:
                return Response.GONE
        after = self._look()
        if after and after == before and not any(thread.runnable for thread in after.values()):
            return Response.MOTIONLESS
        longest = max((thread.own - self._since[task].own for task, thread in after.items()), default=0)
        return Response.SPINNING if longest >= LONGEST_COMPUTATION * _TICKS else Response.LATE

    def _look(self) -> Threads:
        now, since = threads_of(self.pid), self._since
        self._since = {
            task: since[task] if task in since and thread.computes_since(since[task]) else thread
            for task, thread in now.items()
        }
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

    def sample(self) -> Response | None:
        """`observe` the threads as they are now. Blocks."""
        return self.observe({task: thread for pid in self.pids for task, thread in threads_of(pid).items()})

    def observe(self, threads: Threads) -> Response | None:
        """MOTIONLESS or SPINNING once the processes hang, else None."""
        is_idle = bool(threads) and not any(
            thread.runnable or thread.waits_for_disk for thread in threads.values()
        )
        self._frozen = self._frozen + 1 if is_idle and threads == self._last else 0
        self._first, self._last = {**threads, **self._first}, threads
        if self._frozen >= FROZEN_SAMPLES:
            return Response.MOTIONLESS
        used = sum(thread.ticks - self._first[task].ticks for task, thread in threads.items())
        return Response.SPINNING if used >= MAX_BUSY_CPU * _TICKS else None


def count_misses(before: int, found: Response) -> tuple[int, bool]:
    """How many requests in a row have had no answer, and whether HAProxy is to be replaced now, which ends the row."""
    if found in {Response.ANSWERED, Response.GONE}:
        return 0, False
    is_hung = before + 1 >= MISSES and found in {Response.MOTIONLESS, Response.SPINNING}
    return (0, True) if is_hung else (before + 1, False)


async def watch(
    paths: Paths, worker: Callable[[], int | None], gone: Callable[[], None], hangs: Callable[[str], None]
) -> None:
    """Ask for ever. `worker` is HAProxy's process, None before it is known. When HAProxy is `gone`, or `hangs` (with
    the reason in words) and was killed for it, somebody else has to start it again."""
    misses, watched = 0, Watched(paths.exporter_socket, 0)
    loop = asyncio.get_running_loop()
    due = loop.time()
    while True:
        due = max(due + EVERY, loop.time())
        await asyncio.sleep(due - loop.time())
        if (pid := worker()) is None:
            continue
        if pid != watched.pid:
            misses, watched = 0, Watched(paths.exporter_socket, pid)
        found = await asyncio.to_thread(watched.check)
        if found is Response.GONE:
            gone()
        misses, is_hung = count_misses(misses, found)
        if is_hung:
            hangs(f"process {pid} hangs: it answers nothing and {found.value}; it is replaced")
            kill(pid, paths.config)


def kill(pid: int, config: Path) -> None:
    """End a worker that hangs, and its master, which would outlive it if it hangs too. The master is told from a
    stranger by the configuration `config` that it was started with."""
    parent = None
    with suppress(OSError):
        # After the name, which may hold anything: state and parent.
        stat = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2]
        parent = int(stat.split()[1])
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
    with suppress(OSError):
        if parent is not None and os.fsencode(config) in Path(f"/proc/{parent}/cmdline").read_bytes().split(
            b"\0"
        ):
            os.kill(parent, signal.SIGKILL)
