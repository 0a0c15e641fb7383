"""Worker processes, with which the relay uses more than one core.

Large bodies, batches and block ranges need no state, so any process can serve them: all accept from one socket.
The main process also holds the WebSockets. It starts a worker while all processes are busy and a core is free, and
stops one when the load has passed.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from nodegate.base.process.resources import Resources

log = logging.getLogger("nodegate.relay")

MODULE = "nodegate.relay.worker"

MAX_WORKERS = 7

MEMORY_PER_PROCESS = 2**30
"""The bytes of the machine's or container's memory that each relay process requires. This limits the number of workers,
because each has a memory budget of its own."""

CHECK_INTERVAL = 1.0
"""Seconds between load measurements."""

BUSY_SHARE = 0.7
"""The mean load of the relay's processes, as a fraction of a core, above which they count as overloaded."""

BUSY_CHECKS = 3
"""The number of consecutive checks with overload after which a worker is added. Starting one takes about a second."""

MIN_IDLE_CORES = 0.7
"""The idle CPU, in cores, that a new worker requires. With less, it would only take CPU from HAProxy and the relay."""

IDLE_SHARE = 0.4
"""The load, as a fraction of a core, below which a worker is unneeded. It is compared with the mean load that the
relay's other processes would have if one worker stopped."""

IDLE_CHECKS = 60
"""The number of consecutive checks at which a worker must be unneeded before it is stopped."""

HANG_TIMEOUT = 20.0
"""Seconds without a load report from a worker, after which the main process kills it."""

WORKER_DRAIN_TIMEOUT = 120.0
"""Seconds for a stopped worker to finish its requests."""


def max_workers(resources: Resources) -> int:
    """How many workers there are cores and memory for."""
    return min(MAX_WORKERS, resources.usable_cores - 1, resources.memory // MEMORY_PER_PROCESS - 1)


def is_overloaded(loads: Sequence[float]) -> bool:
    """Whether the relay's processes are busy enough for another worker, given the fraction of a core that each uses."""
    return sum(loads) > BUSY_SHARE * len(loads)


def has_spare_worker(loads: Sequence[float]) -> bool:
    return sum(loads) < IDLE_SHARE * (len(loads) - 1)


async def measure_load() -> float:
    """Wait for one measuring interval, and return the fraction of a core that this process has used in it."""
    cpu = time.process_time()
    start = time.monotonic()
    await asyncio.sleep(CHECK_INTERVAL)
    return (time.process_time() - cpu) / (time.monotonic() - start)


async def measure_idle_cores() -> float:
    """Wait for one measuring interval, and return how many of the machine's cores were idle in it; infinity if
    unknown."""
    try:
        before = _idle_seconds()
        await asyncio.sleep(CHECK_INTERVAL)
        return (_idle_seconds() - before) / CHECK_INTERVAL
    except (OSError, ValueError):
        return math.inf


def _idle_seconds() -> float:
    """Return the seconds that the machine's cores have been idle since boot, summed over all cores."""
    _, idle = Path("/proc/uptime").read_text(encoding="ascii").split()
    return float(idle)


async def report_load() -> None:
    """In a worker: report its load on standard output. Returns when the main process is gone."""
    with suppress(BrokenPipeError):
        while True:
            os.write(sys.stdout.fileno(), b"%f\n" % await measure_load())


class Workers:
    """Starts and stops the relay's worker processes as the load changes.

    - `directory`: HAProxy's directory.
    - `listener`: the shared socket from which all processes accept connections.
    - `limit`: the most workers to run."""

    def __init__(self, directory: Path, listener: socket.socket, limit: int) -> None:
        self._command = (sys.executable, "-m", MODULE, str(directory))
        self._listener = listener
        self._limit = limit
        self._loads: dict[asyncio.Task[None], float] = {}

    async def run(self) -> None:
        """Adjust the number of workers to the load until cancelled, which stops all workers."""
        idle_checks = 0
        busy_checks = 0
        async with asyncio.TaskGroup() as tasks:
            while True:
                own_load, idle_cores = await asyncio.gather(measure_load(), measure_idle_cores())
                loads = [own_load, *self._loads.values()]
                idle_checks = idle_checks + 1 if has_spare_worker(loads) else 0
                needs_worker = is_overloaded(loads) and idle_cores >= MIN_IDLE_CORES
                busy_checks = busy_checks + 1 if needs_worker else 0
                if busy_checks >= BUSY_CHECKS and len(self._loads) < self._limit:
                    busy_checks = 0
                    task = tasks.create_task(self._supervise())
                    self._loads[task] = 0.0
                    task.add_done_callback(lambda done: self._loads.pop(done, None))
                elif idle_checks >= IDLE_CHECKS:
                    self._loads.popitem()[0].cancel()
                    idle_checks = 0

    async def _supervise(self) -> None:
        """Run one worker until it ends, hangs, or this task is cancelled."""
        task = asyncio.current_task()
        try:
            process = await asyncio.create_subprocess_exec(
                *self._command, stdin=self._listener.fileno(), stdout=asyncio.subprocess.PIPE
            )
        except OSError as error:
            log.warning("cannot start a worker: %s", error)
            return
        assert process.stdout is not None
        stop = process.terminate
        try:
            # The first load report is discarded: it includes the worker's startup, and would trigger another worker.
            await asyncio.wait_for(process.stdout.readline(), HANG_TIMEOUT)
            while line := await asyncio.wait_for(process.stdout.readline(), HANG_TIMEOUT):
                if task in self._loads:
                    self._loads[task] = float(line)
            log.warning("a worker has ended unexpectedly")
        except TimeoutError:
            log.warning("a worker hangs; killing it")
            stop = process.kill
        finally:
            with suppress(ProcessLookupError):
                stop()
