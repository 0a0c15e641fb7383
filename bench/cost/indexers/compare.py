"""Runs a first and a repeated backfill of each workload through each proxy."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from bench.cost.indexers import large_cache, report
from bench.cost.indexers.report import LARGE, NGINX, NODEGATE, PLAIN, UNCACHED, Results, Sample
from bench.cost.indexers.workloads import CONNECTIONS, WORKLOADS, Backfill
from bench.harness.environment import scratch
from bench.harness.figures import Outcome
from bench.harness.options import Options
from bench.harness.proxies import NGINX_CACHE, PLAIN_POOL, Proxy
from bench.harness.rig import Daemon, Usage, until, until_quiet
from bench.latency.mainnet import chain
from bench.latency.mainnet.nodes import ADDRESSES, Nodes
from bench.latency.mainnet.workloads import Traffic, batches
from nodegate.errors import NotFound
from nodegate.relay.cache.state import cache_directory

ROUNDS = 3
QUICK_SHARE = 0.5
"""Of the requests, in a quick run."""

MAX_RECHECK_SHARE = 0.1
"""Of the calls. Some reach the nodes even if all are hits."""

IDLE_SECONDS = 3.0

WRITE_DELAY = 1.2
"""Seconds. The cache records its counters, and which entries were used, once a second."""

SETTINGS = {
    UNCACHED: "[cache]\nenabled = false\n",
    NODEGATE: "",
    LARGE: f"[cache]\nmax_size_mb = {large_cache.SIZE_BYTES // 2**20}\n",
}


@dataclass(slots=True, kw_only=True)
class Subject:
    """A running proxy. `cache` is the directory of nodegate's cache; `idle_cores` is its CPU use without requests."""

    name: str
    url: str
    pid: int
    has_cache: bool
    daemon: Daemon | None = None
    cache: Path | None = None
    idle_cores: float = 0.0


@dataclass(slots=True)
class Session:
    """Measures the subjects. Each backfill reads blocks that no earlier one has."""

    nodes: Nodes
    subjects: list[Subject]
    results: Results = field(default_factory=lambda: defaultdict(list))
    _blocks = iter(chain.SMALLER_BLOCKS[1_000_000:])

    async def warm_up(self, name: str) -> None:
        """Wait until the caches serve this workload."""
        backfill = Backfill(WORKLOADS[name], self._blocks, CONNECTIONS)
        for subject in self.subjects:
            is_ready = partial(self._is_ready, subject, backfill)
            await until(is_ready, what=f"{subject.name} caches {name}", interval=0.2)

    async def measure_idle(self) -> None:
        await asyncio.sleep(WRITE_DELAY)
        before = [Usage.of_family(subject.pid) for subject in self.subjects]
        await asyncio.sleep(IDLE_SECONDS)
        for subject, usage in zip(self.subjects, before, strict=True):
            subject.idle_cores = Usage.of_family(subject.pid).cores_since(usage)

    async def compare(self, name: str, requests: int) -> None:
        backfill = Backfill(WORKLOADS[name], self._blocks, requests)
        await backfill.send(self.nodes.url)  # the nodes keep the blocks that they have generated
        for subject in self.subjects:
            self.results[name, subject.name, "miss"].append(await self._measure(subject, backfill))
            if subject.has_cache:
                self.results[name, subject.name, "hit"].append(await self._measure(subject, backfill))

    async def _is_ready(self, subject: Subject, backfill: Backfill) -> bool:
        await self.nodes.take_calls()
        await backfill.send(subject.url)
        node_share = await self.nodes.take_calls() / backfill.calls
        return not subject.has_cache or node_share < MAX_RECHECK_SHARE

    async def _measure(self, subject: Subject, backfill: Backfill) -> Sample:
        is_large = subject.name == LARGE
        if is_large and subject.cache:
            await asyncio.to_thread(large_cache.drop_page_cache, subject.cache)
        await self.nodes.take_calls()
        before = Usage.of_family(subject.pid)
        sent = await backfill.send(subject.url, shuffle=is_large)
        after = await _usage_when_quiet(subject)
        cpu = after.cpu - before.cpu - subject.idle_cores * (after.at - before.at)
        return Sample(
            requests=backfill.requests,
            wrong=sent.count_wrong(),
            cpu=cpu / backfill.requests,
            calls_per_second=backfill.calls / sent.seconds,
            node_share=await self.nodes.take_calls() / backfill.calls,
            memory=after.memory,
            disk_reads=after.disk_reads - before.disk_reads,
        )


async def _usage_when_quiet(subject: Subject) -> Usage:
    """The usage after the work behind the responses: evidence, rechecks and writes."""
    if subject.daemon and subject.cache:
        await until_quiet(subject.pid)
        await subject.daemon.until_confirmed()
        await asyncio.sleep(WRITE_DELAY)
    return await until_quiet(subject.pid)


async def run(options: Options) -> Outcome:
    """Raises Unavailable if a proxy does not start. nginx is left out if it is not installed."""
    gateways = [UNCACHED, NODEGATE] if options.quick else [UNCACHED, NODEGATE, LARGE]
    async with AsyncExitStack() as stack:
        workdir = stack.enter_context(scratch())
        nodes = await stack.enter_async_context(Nodes())
        await nodes.behave(latency=0)
        subjects = await _start_peers(stack, nodes, workdir)
        for index, name in enumerate(gateways):
            subjects.append(await _start_gateway(stack, name, nodes, workdir / f"g{index}"))
        session = Session(nodes, subjects)
        for name in options.workloads:
            await session.warm_up(name)
        await session.measure_idle()
        for _ in range(1 if options.quick else ROUNDS):
            for name in options.workloads:
                share = QUICK_SHARE if options.quick else 1
                await session.compare(name, round(share * WORKLOADS[name].requests))
    return report.outcome(session.results, {subject.name: subject.idle_cores for subject in subjects})


async def _start_peers(stack: AsyncExitStack, nodes: Nodes, workdir: Path) -> list[Subject]:
    subjects = []
    for name, peer in {PLAIN: PLAIN_POOL, NGINX: NGINX_CACHE}.items():
        with suppress(NotFound):
            proxy = await stack.enter_async_context(Proxy(peer, nodes.port, workdir))
            subjects.append(Subject(name=name, url=proxy.url, pid=proxy.pid, has_cache=name == NGINX))
    return subjects


async def _start_gateway(stack: AsyncExitStack, name: str, nodes: Nodes, directory: Path) -> Subject:
    gateway = Daemon(directory, SETTINGS[name] + nodes.settings)
    cache = None if name == UNCACHED else cache_directory(gateway.state)
    if name == LARGE and cache:
        gateway.state.mkdir(mode=0o700)
        await asyncio.to_thread(large_cache.fill, cache)
    await stack.enter_async_context(gateway)
    await until(lambda: gateway.serves("main", len(ADDRESSES)), what="all nodes serve")
    await batches(
        Traffic(gateway.url), 1
    )  # starts the relay, or with the cache off it would start during a measurement
    return Subject(
        name=name, url=gateway.url, pid=gateway.pid, has_cache=bool(cache), daemon=gateway, cache=cache
    )
