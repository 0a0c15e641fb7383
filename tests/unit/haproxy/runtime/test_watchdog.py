"""How the watchdog distinguishes a hung process from one that is starved of CPU."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime import watchdog
from nodegate.haproxy.runtime.watchdog import (
    FROZEN_SAMPLES,
    MAX_BUSY_CPU,
    MAX_SPIN_SECONDS,
    HangDetector,
    Liveness,
    Thread,
    Watched,
    count_misses,
    kill,
    threads_of,
)
from support import TEST_TIMEOUT, freeze, until_sync

SERVER = """
import os, socket, sys, time
server = socket.socket(socket.AF_UNIX)
server.bind(sys.argv[1] + ".new")
server.listen()
os.rename(sys.argv[1] + ".new", sys.argv[1])
while True:
    while sys.argv[2] == "busy": os.stat("/")
    while sys.argv[2] == "spinning": pass
    client, _ = server.accept()
    if sys.argv[2] == "idle":
        client.recv(1000)
        client.sendall(b"HTTP/1.0 200 OK\\r\\n\\r\\n")
    time.sleep(1000) if sys.argv[2] == "stuck" else client.close()
"""

Serve = Callable[[str], subprocess.Popen[bytes]]


@pytest.fixture
def place(tmp_path: Path) -> Path:
    return tmp_path / "s"


@pytest.fixture
def serve(place: Path) -> Iterator[Serve]:
    """A process that responds (`idle`), works continuously (`busy`), is caught in a loop (`spinning`), or sleeps over the
    request (`stuck`)."""
    started: list[subprocess.Popen[bytes]] = []

    def start(how: str) -> subprocess.Popen[bytes]:
        process = subprocess.Popen([sys.executable, "-c", SERVER, str(place), how])
        started.append(process)
        until_sync(place.exists, what="it listens")
        return process

    yield start
    for process in started:
        process.kill()
        process.wait()


def test_a_process_that_responds_is_alive(place: Path, serve: Serve) -> None:
    assert Watched(place, serve("idle").pid).check(20) is Liveness.RESPONDED


def test_a_busy_process_that_does_not_respond_is_late_however_much_cpu_it_uses(
    place: Path, serve: Serve
) -> None:
    watched = Watched(place, serve("busy").pid)
    until_sync(lambda: cpu_of(watched.pid) > 2 * MAX_SPIN_SECONDS)
    assert {watched.check(0.3) for _ in range(5)} == {Liveness.LATE}


def test_one_that_is_caught_in_a_loop_spins_when_it_has_computed_for_long_enough(
    place: Path, serve: Serve
) -> None:
    watched = Watched(place, serve("spinning").pid)
    assert watched.check(0.1) is Liveness.LATE
    until_sync(lambda: watched.check(0.3) is Liveness.SPINNING)
    assert cpu_of(watched.pid) >= MAX_SPIN_SECONDS


def cpu_of(pid: int) -> float:
    """Seconds of CPU that the process has had."""
    return sum(thread.user + thread.kernel for thread in threads_of(pid).values()) / os.sysconf("SC_CLK_TCK")


def test_one_that_was_stopped_is_motionless(place: Path, serve: Serve) -> None:
    process = serve("idle")
    freeze(process.pid)
    assert Watched(place, process.pid).check(0.3) is Liveness.FROZEN


def test_one_that_sleeps_over_its_requests_is_motionless_from_the_second_on(
    place: Path, serve: Serve
) -> None:
    process = serve("stuck")
    until_sync(lambda: Watched(place, process.pid).check(0.3) is Liveness.FROZEN)


def test_one_that_died_is_gone(place: Path, serve: Serve) -> None:
    process = serve("idle")
    process.kill()
    process.wait()
    assert Watched(place, process.pid).check(0.3) is Liveness.GONE


def test_a_parent_that_is_not_this_haproxys_master_is_not_killed(tmp_path: Path, serve: Serve) -> None:
    process = serve("idle")
    kill(process.pid, tmp_path / "haproxy.cfg")
    assert process.wait(20) == -signal.SIGKILL
    os.kill(os.getpid(), 0)  # the parent of that one: it runs this


def test_the_master_of_this_haproxy_ends_with_its_worker(tmp_path: Path) -> None:
    config = tmp_path / "haproxy.cfg"
    program = "import subprocess; p = subprocess.Popen(['sleep', '1000']); print(p.pid, flush=True); p.wait()"
    with subprocess.Popen([sys.executable, "-c", program, config], stdout=subprocess.PIPE) as master:
        assert master.stdout is not None
        kill(int(master.stdout.readline()), config)
        assert master.wait(TEST_TIMEOUT) == -signal.SIGKILL


def test_a_hung_haproxy_is_replaced_after_two_unanswered_checks() -> None:
    def fate(*found: Liveness) -> list[bool]:
        misses = 0
        hung = []
        for each in found:
            misses, now = count_misses(misses, each)
            hung.append(now)
        return hung

    late = Liveness.LATE
    stuck = Liveness.FROZEN
    loops = Liveness.SPINNING
    assert fate(stuck, stuck, stuck, loops) == [False, True, False, True]
    assert fate(late, late, late, stuck) == [False, False, False, True]
    assert fate(stuck, Liveness.RESPONDED, stuck, Liveness.GONE, stuck) == [False] * 5


async def test_haproxy_is_checked_once_its_process_is_known(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watchdog, "CHECK_INTERVAL", 0.0)
    asked: list[int | None] = []
    gone: asyncio.Queue[int] = asyncio.Queue()

    def worker() -> int | None:
        asked.append(None if len(asked) < 2 else os.getpid())
        return asked[-1]

    watching = asyncio.create_task(
        watchdog.watch(Paths(directory=tmp_path), worker, lambda: gone.put_nowait(len(asked)), pytest.fail)
    )
    assert await gone.get() == 3
    watching.cancel()


async def test_a_haproxy_that_hangs_is_ended_with_the_reason_and_a_new_one_starts_without_misses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watchdog, "CHECK_INTERVAL", 0.0)
    found = {1: [Liveness.FROZEN], 2: [Liveness.SPINNING, Liveness.SPINNING], 3: [Liveness.GONE]}
    killed: list[tuple[int, Path]] = []
    reported: list[str] = []
    monkeypatch.setattr(Watched, "check", lambda watched: found[watched.pid].pop(0))
    monkeypatch.setattr(watchdog, "kill", lambda *which: killed.append(which))
    gone = asyncio.Event()
    paths = Paths(directory=tmp_path)

    def worker() -> int | None:
        return next((pid for pid, left in found.items() if left), None)

    watching = asyncio.create_task(watchdog.watch(paths, worker, gone.set, reported.append))
    async with asyncio.timeout(TEST_TIMEOUT):
        await gone.wait()
    watching.cancel()
    assert killed == [(2, paths.config)]
    assert reported == ["process 2 hangs: it does not respond and is stuck in a loop; replacing it"]


ASLEEP = Thread(user=10**6, kernel=5, sleeps=7, interruptions=3, runnable=False)
BUSY = replace(ASLEEP, runnable=True)
TICKS = os.sysconf("SC_CLK_TCK")


@pytest.mark.parametrize(
    ("samples", "found"),
    [
        pytest.param([ASLEEP] * (FROZEN_SAMPLES + 1), Liveness.FROZEN, id="frozen"),
        pytest.param([*[ASLEEP] * FROZEN_SAMPLES, BUSY] * 9, None, id="pauses"),
        pytest.param([BUSY] * 999, None, id="gets no CPU"),
        pytest.param([replace(ASLEEP, waits_for_disk=True)] * 999, None, id="waits for the disk"),
        pytest.param([replace(ASLEEP, sleeps=n) for n in range(999)], None, id="runs between samples"),
        pytest.param(
            [replace(BUSY, user=BUSY.user + n * TICKS) for n in range(int(MAX_BUSY_CPU) + 1)],
            Liveness.SPINNING,
            id="loops",
        ),
    ],
)
def test_a_helper_process_hangs_only_if_it_is_frozen_or_loops(
    samples: list[Thread], found: Liveness | None
) -> None:
    detector = HangDetector([1])
    *earlier, last = (detector.observe({"1": thread}) for thread in samples)
    assert (set(earlier), last) == ({None}, found)
