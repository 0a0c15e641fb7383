"""Nothing grows with time: a year's reloads, node changes and clients, on a server with 1 GB. `pytest -s` shows the figures."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import astuple
from fnmatch import fnmatch
from pathlib import Path
from statistics import median_low

import aiohttp
import pytest

from nodegate.lab.process import LabProcess
from nodegate.relay.http.client import IDLE_CHECK_INTERVAL
from nodegate.relay.subscriptions.admission import CHECK_INTERVAL
from support import running, until
from support.clients.browser import chromium, is_live, tab
from support.daemon.soak import CLIENTS, OLD_WORKERS, SETTINGS, Activity, Usage, usage_by_role
from support.gateway import Gateway, ids
from support.hosts.cgroups import memory_limit

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(3600)]

MB = 10**6
ROUNDS = 200
WARM_UP_ROUNDS = 20
ALL_ROUNDS = range(WARM_UP_ROUNDS + ROUNDS)
COMPARED_ROUNDS = 15
"""How many rounds are compared at each end. Their median ignores connections that happen to be open."""
EARLY_ROUNDS = range(WARM_UP_ROUNDS, WARM_UP_ROUNDS + COMPARED_ROUNDS)
LATE_ROUNDS = ALL_ROUNDS[-COMPARED_ROUNDS:]
RECHECK_SECONDS = 2 * CHECK_INTERVAL + 2 * IDLE_CHECK_INTERVAL
"""How long a compared round waits before it is measured. After a reload, the relay rechecks each subscriber over a new
connection, which stays open until it has been idle. Without the wait, only a fast round would count those connections."""
ROUND_SECONDS = 2.5
"""The least duration of a round. Each client returns after `ROUNDS` rounds, which take about as long as HAProxy
remembers it: ten minutes."""
SUBSCRIBERS = 50
MAX_MEMORY = 400 * MB
"""After each reload. While a worker passes its clients to its successor, both have them."""
MAX_GROWTH = 1.1
ROLES = ("daemon", "relay", "master", "worker", OLD_WORKERS, "log writer")

FILE_LIMITS = {
    "access.log": 50 * MB,
    "access.log.[123]": 50 * MB,
    "haproxy/*.log": 5 * MB,
    "haproxy/*.log.1": 5 * MB,
    "events.db": 30 * MB,
    "*.db-wal": 4 * 2**20,
    "*.db-shm": 2**15,
}
"""From docs/reference/state-directory.md. A log is rotated soon after it has passed its limit. No other file may grow."""

Sample = dict[str, Usage]


@asynccontextmanager
async def open_dashboard(gateway: Gateway) -> AsyncIterator[None]:
    async with chromium() as browser, tab(browser) as window:
        page = window.page
        await page.goto(f"http://{gateway.admin}/ui/")
        await page.get_by_label("Password or admin token").fill((gateway.state / "token").read_text().strip())
        await page.get_by_role("button", name="Log in").click()
        await is_live(page)
        yield
        await is_live(page)


async def one_round(activity: Activity) -> None:
    """A new subscriber keeps each worker alive after its reload."""
    await activity.reload()
    await activity.replace_nodes()
    await activity.scrape()
    await activity.visit(CLIENTS // ROUNDS)
    await activity.replace_subscriber()


def typical(samples: Sequence[Sample], rounds: range, role: str) -> Usage:
    usages = [samples[number].get(role, Usage()) for number in rounds]
    return Usage(*map(median_low, zip(*map(astuple, usages), strict=True)))


def total(sample: Sample) -> int:
    return sum(usage.memory for usage in sample.values())


def file_sizes(state: Path) -> dict[str, int]:
    sizes = {}
    for folder, _, names in os.walk(state):  # unlike `rglob`, it skips a folder that has just been deleted
        for path in (Path(folder, name) for name in names):
            with suppress(FileNotFoundError):
                sizes[str(path.relative_to(state))] = path.lstat().st_size
    return sizes


def limit_of(name: str) -> int | None:
    return next((limit for pattern, limit in FILE_LIMITS.items() if fnmatch(name, pattern)), None)


def unlimited(sizes: dict[str, int]) -> list[int]:
    return [size for name, size in sizes.items() if limit_of(name) is None]


async def test_memory_descriptors_and_files_stay_level() -> None:
    samples: list[Sample] = []
    files: list[dict[str, int]] = []
    peak = 0

    def has_settled() -> bool:
        nonlocal peak
        samples[-1] = usage_by_role(server.pids())
        peak = max(peak, total(samples[-1]))
        return total(samples[-1]) < MAX_MEMORY

    async with AsyncExitStack() as stack:
        server = stack.enter_context(memory_limit(1000 * MB))
        lab = await stack.enter_async_context(await LabProcess.start(8, "evm", arguments=["--interval", "2"]))
        gateway = await stack.enter_async_context(Gateway(lab.nodes[:3], toml=SETTINGS, start=False))
        gateway.prefix = server.prefix
        await gateway.start()
        await gateway.until_serving(*ids(lab.nodes[:3]))
        session = await stack.enter_async_context(
            aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0))
        )
        activity = await stack.enter_async_context(Activity(gateway, session, lab.nodes[3:]))
        await stack.enter_async_context(running(*(activity.subscribe("first") for _ in range(SUBSCRIBERS))))
        await stack.enter_async_context(open_dashboard(gateway))
        await activity.visit(CLIENTS)
        for number in ALL_ROUNDS:
            await asyncio.gather(one_round(activity), asyncio.sleep(ROUND_SECONDS))
            if number in EARLY_ROUNDS or number in LATE_ROUNDS:
                await asyncio.sleep(RECHECK_SECONDS)
            samples.append({})
            await until(has_settled, what="the gateway needs less than 400 MB", within=60, every=0.5)
            files.append(file_sizes(gateway.state))

    first, last = files[WARM_UP_ROUNDS], files[-1]
    print(f"\n{dict(activity.counts)}; {peak / MB:.0f} MB in the largest sample")
    print(f"files without a limit: {len(unlimited(first))} of {sum(unlimited(first)):,} bytes", end=" -> ")
    print(f"{len(unlimited(last))} of {sum(unlimited(last)):,} bytes")
    grown = []
    for role in ROLES:
        start = typical(samples, EARLY_ROUNDS, role)
        end = typical(samples, LATE_ROUNDS, role)
        print(f"{role:12} {start} -> {end}")
        if (
            not 0 < end.allocated <= MAX_GROWTH * start.allocated
            or end.descriptors > MAX_GROWTH * start.descriptors
        ):
            grown.append(role)
    assert grown == []
    sizes = (each for sizes in files for each in sizes.items())
    assert {name for name, size in sizes if size > MAX_GROWTH * (limit_of(name) or size)} == set()
    assert len(unlimited(last)) <= MAX_GROWTH * len(unlimited(first))
    assert sum(unlimited(last)) <= MAX_GROWTH * sum(unlimited(first))
    assert activity.failures == {}
    assert activity.counts["reconnects of first"] == 0
    assert activity.counts["messages to first"] > SUBSCRIBERS * ROUNDS
