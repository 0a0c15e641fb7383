"""Runs each workload through each proxy, and makes the table."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path

from bench.harness.comparison import Running
from bench.harness.environment import scratch
from bench.harness.figures import Figure, Grid, Outcome, format_number
from bench.harness.options import Options
from bench.harness.proxies import NGINX_POOL, PLAIN_POOL, Proxy
from bench.harness.rig import Daemon, Usage, until
from bench.latency.mainnet import chain, workloads
from bench.latency.mainnet.nodes import ADDRESSES, Nodes
from bench.latency.mainnet.workloads import Traffic
from nodegate.errors import NotFound

NODEGATE = "nodegate"
PLAIN = PLAIN_POOL.name

SECONDS = 12.0
"""For each timed workload and proxy."""

SLOW_LATENCY = 0.15
STALL_SHARE = 0.03

SETTLE_SECONDS = 10.0
"""Between a node becoming slow and the measurement."""

Workload = Callable[[Traffic], Awaitable[None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """One workload through one proxy. Times are in ms; `cpu` is that of all its processes, per request."""

    requests: int
    node_calls: int
    wrong: int
    cpu: float
    p50: float
    p90: float
    p99: float

    @property
    def node_percent(self) -> float:
        return 100 * self.node_calls / self.requests


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """A figure of a workload's results. The target is `at_most`, a multiple of plain HAProxy's if `is_relative`."""

    what: str
    workload: str
    figure: Callable[[Result], float]
    unit: str
    at_most: float
    is_relative: bool = False

    def cell(self, result: Result | None) -> str:
        return "-" if result is None else format_number(self.figure(result), self.unit)

    def target(self) -> str:
        return (
            f"≤ {self.at_most:g} times HAProxy's" if self.is_relative else f"≤ {self.at_most:g} {self.unit}"
        )

    def of_nodegate(self, results: Mapping[str, Result]) -> Figure:
        own = self.figure(results[NODEGATE])
        plain = self.figure(results[PLAIN])
        at_most = self.at_most * plain if self.is_relative else self.at_most
        return Figure(
            what=self.what, value=own, unit=self.unit, at_most=at_most, ratio=own / plain, peer=PLAIN
        )


ROWS = (
    Row(what="second backfill: calls at nodes", workload="backfill", figure=lambda r: r.node_percent, unit="%", at_most=1),
    Row(what="the same after a restart", workload="restart", figure=lambda r: r.node_percent, unit="%", at_most=1),
    Row(what="100 wallets: calls at nodes", workload="wallets", figure=lambda r: r.node_percent, unit="%", at_most=5),
    Row(what="one slow node: p90", workload="slow", figure=lambda r: r.p90, unit="ms", at_most=1.2, is_relative=True),
    Row(what="one slow node: p99", workload="slow", figure=lambda r: r.p99, unit="ms", at_most=0.3, is_relative=True),
    Row(what="3 % stall: p99", workload="stalls", figure=lambda r: r.p99, unit="ms", at_most=0.1, is_relative=True),
    Row(what="3 % stall: calls at nodes", workload="stalls", figure=lambda r: r.node_percent, unit="%", at_most=110),
    Row(what="batch of 300: CPU", workload="batches", figure=lambda r: r.cpu, unit="ms", at_most=4),
    Row(what="batch of 300: time", workload="batches", figure=lambda r: r.p50, unit="ms", at_most=1.3, is_relative=True),
    Row(what="CPU of a request at 200 a second", workload="steady", figure=lambda r: r.cpu, unit="ms", at_most=2.5, is_relative=True),
)  # fmt: skip


@dataclass(slots=True)
class Session:
    """The running proxies by name, and their results by workload."""

    nodes: Nodes
    proxies: dict[str, Running] = field(default_factory=dict)
    results: dict[str, dict[str, Result]] = field(default_factory=dict)

    async def compare(self, name: str, workload: Workload) -> None:
        self.results[name] = {
            proxy: await self._measure(each, workload) for proxy, each in self.proxies.items()
        }

    async def _measure(self, proxy: Running, workload: Workload) -> Result:
        traffic = Traffic(proxy.url)
        await self.nodes.take_calls()
        before = Usage.of_family(proxy.pid)
        await workload(traffic)
        cpu = Usage.of_family(proxy.pid).cpu - before.cpu
        requests = len(traffic.latencies)
        return Result(
            requests=requests,
            node_calls=await self.nodes.take_calls(),
            wrong=traffic.count_wrong(),
            cpu=1000 * cpu / requests,
            p50=traffic.percentile(50),
            p90=traffic.percentile(90),
            p99=traffic.percentile(99),
        )


async def run(options: Options) -> Outcome:
    """Raises Unavailable if a proxy does not start. nginx is left out if it is not installed."""
    share = 0.5 if options.quick else 1.0
    reads = partial(workloads.reads, seconds=share * SECONDS)
    backfill = partial(workloads.backfill, first=chain.head() - 5000)
    async with AsyncExitStack() as stack:
        workdir = stack.enter_context(scratch())
        session = Session(await stack.enter_async_context(Nodes()))
        for peer in (PLAIN_POOL, NGINX_POOL):
            with suppress(NotFound):
                proxy = await stack.enter_async_context(Proxy(peer, session.nodes.port, workdir))
                session.proxies[peer.name] = Running(url=proxy.url, pid=proxy.pid)
        async with _gateway(workdir, session.nodes) as gateway:
            await _join(session, gateway)
            await session.compare("warm-up", partial(workloads.batches, count=10))  # starts the relay
            await session.compare("steady", reads)
            await session.compare("wallets", partial(workloads.wallets, seconds=share * SECONDS))
            # Not earlier: this workload is short, and the daemon's one-time work after a start would distort it.
            await session.compare(
                "batches", partial(workloads.batches, count=round(share * workloads.BATCHES))
            )
            await session.compare("first backfill", backfill)
            await gateway.until_confirmed()
            await session.compare("backfill", backfill)
        async with _gateway(workdir, session.nodes) as gateway:
            await _join(session, gateway)
            await session.compare("restart", backfill)
            await session.nodes.behave(stall_share=STALL_SHARE)
            await session.compare("stalls", reads)
            await session.nodes.behave(last_latency=SLOW_LATENCY)
            await asyncio.sleep(SETTLE_SECONDS)
            await session.compare("slow", reads)
    return _outcome(session)


def _gateway(workdir: Path, nodes: Nodes) -> Daemon:
    return Daemon(workdir / "g", nodes.settings)


async def _join(session: Session, gateway: Daemon) -> None:
    await until(lambda: gateway.serves("main", len(ADDRESSES)), what="all nodes serve")
    await until(partial(_caches_finalized_data, gateway), what="the nodes agree on a finalized block")
    session.proxies[NODEGATE] = Running(url=gateway.url, pid=gateway.pid)


async def _caches_finalized_data(gateway: Daemon) -> bool:
    return json.loads(await gateway.get("/api/v1/cache"))["persistent"]["finalized"].get("main") is not None


def _outcome(session: Session) -> Outcome:
    results = session.results
    names = (PLAIN, NGINX_POOL.name, NODEGATE)
    figures = [row.of_nodegate(results[row.workload]) for row in ROWS]
    rows = [
        (
            row.what,
            *(row.cell(results[row.workload].get(name)) for name in names),
            row.target() + ", missed" * (not figure.met),
        )
        for row, figure in zip(ROWS, figures, strict=True)
    ]
    wrong = {name: sum(each[name].wrong for each in results.values()) for name in session.proxies}
    total = sum(each[NODEGATE].requests for each in results.values())
    what = f"wrong responses, of {total:,}"
    rows.append((what, *(str(wrong.get(name, "-")) for name in names), "0"))
    return Outcome(
        figures=(*figures, Figure(what=what, value=wrong[NODEGATE], at_most=0)),
        tables=(Grid(title="At mainnet sizes", columns=("workload", *names, "target"), rows=tuple(rows)),),
        details={
            name: {proxy: asdict(result) for proxy, result in each.items()} for name, each in results.items()
        },
    )
