from __future__ import annotations

import asyncio
import os
import signal
import socket
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import psutil
import pytest

from nodegate.relay import workers
from nodegate.relay.workers import Workers, has_spare_worker, is_overloaded
from support import is_running, until


@pytest.mark.parametrize(
    ("loads", "change"),
    [([0.1], 0), ([0.9], 1), ([0.9, 0.0], 0), ([0.8, 0.8], 1), ([0.3, 0.3], 0), ([0.1, 0.1], -1)],
)
def test_the_number_of_workers_follows_the_load(loads: list[float], change: int) -> None:
    assert is_overloaded(loads) - has_spare_worker(loads) == change


@asynccontextmanager
async def relay_with_load(
    load: list[float], monkeypatch: pytest.MonkeyPatch, idle_cores: float = 1.0
) -> AsyncIterator[aiohttp.ClientSession]:
    """A session for a shared socket that only workers accept from. The main process reports `load[0]`."""

    async def measure_load() -> float:
        await asyncio.sleep(0.01)
        return load[0]

    async def measure_idle_cores() -> float:
        return idle_cores

    monkeypatch.setattr(workers, "measure_load", measure_load)
    monkeypatch.setattr(workers, "measure_idle_cores", measure_idle_cores)
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path := f"{directory}/shared")
        listener.listen()
        running = asyncio.create_task(Workers(Path(directory), listener, limit=1).run())
        try:
            async with aiohttp.ClientSession(
                connector=aiohttp.UnixConnector(path, force_close=True)
            ) as session:
                yield session
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
            await until(lambda: not any(workers.MODULE in each.cmdline() for each in live_children()))


def live_children() -> list[psutil.Process]:
    return [each for each in psutil.Process().children() if is_running(each.pid)]


async def serving_pid(session: aiohttp.ClientSession) -> int:
    async with session.get("http://relay/") as response:
        return int((await response.json())["pid"])


async def test_a_worker_serves_under_load_is_replaced_if_it_dies_and_ends_when_idle(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    load = [1.0]
    async with relay_with_load(load, monkeypatch) as session:
        first = await serving_pid(session)
        assert first != os.getpid()
        os.kill(first, signal.SIGKILL)
        await until(lambda: not is_running(first))
        second = await serving_pid(session)
        load[0] = 0.0
        await until(lambda: not is_running(second), what="the idle worker has ended")


async def test_no_worker_starts_while_the_machine_has_no_free_core(monkeypatch: pytest.MonkeyPatch) -> None:
    loads = []

    def overloaded(measured: list[float]) -> bool:
        loads.append(measured)
        return True

    monkeypatch.setattr(workers, "is_overloaded", overloaded)
    async with relay_with_load([1.0], monkeypatch, idle_cores=0.3):
        await until(lambda: len(loads) > 2 * workers.BUSY_CHECKS)
    assert loads[-1] == [1.0]
