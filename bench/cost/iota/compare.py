"""Sends the same visits through each gateway in turn, at the usual rate and at ten times that."""

from __future__ import annotations

import asyncio
import gzip
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass, replace
from itertools import count
from statistics import median

import aiohttp

from bench.cost.iota import wallet
from bench.cost.iota.nodes import ADDRESSES, Nodes, running_nodes
from bench.harness.comparison import Running
from bench.harness.environment import scratch
from bench.harness.figures import Figure, Grid, Outcome, format_number
from bench.harness.options import Options
from bench.harness.proxies import NGINX, PLAIN_POOL, Proxy
from bench.harness.rig import Daemon, Usage, until
from nodegate.cli import init
from nodegate.cli.shared.settings import settings_for

NODEGATE = "nodegate"
PLAIN = PLAIN_POOL.name
CACHING_NGINX = replace(NGINX, name="caching nginx", command="nginx -p {dir} -c {config:nginx-iota.conf}")

VISITS_PER_SECOND = (10, 100)
SECONDS = 10
ROUNDS = 3
PAUSE_SECONDS = 0.1
"""Between a wallet's calls."""
SETTLE_SECONDS = 30
"""After a start, nodegate learns what its nodes have. That is not what it costs while idle."""
IDLE_SECONDS = 10


@dataclass(slots=True, kw_only=True)
class Sample:
    """One round through one gateway. `cpu` is in seconds, above the idle gateway's."""

    visits: int
    calls: int = 0
    wrong: int = 0
    downloaded: int = 0
    shared_asked: int = 0
    shared_from_nodes: int = 0
    cpu: float = 0.0


Samples = Mapping[str, Sequence[Sample]]
"""By gateway."""

_COLUMNS: Mapping[tuple[str, str], Callable[[Sample], float]] = {
    ("CPU per call", "ms"): lambda each: 1000 * each.cpu / each.calls,
    ("shared bytes from nodes", "%"): lambda each: 100 * each.shared_from_nodes / each.shared_asked,
    ("download per visit", "kB"): lambda each: each.downloaded / each.visits / 1000,
}
_CPU, _SHARE, _ = _COLUMNS.values()


async def run(options: Options) -> Outcome:
    """Raises NotFound or Unavailable if a gateway does not start."""
    async with AsyncExitStack() as stack:
        nodes = await stack.enter_async_context(running_nodes())
        gateways = await _start(stack, nodes)
        await asyncio.sleep(SETTLE_SECONDS)
        before = {name: Usage.of_family(each.pid) for name, each in gateways.items()}
        await asyncio.sleep(IDLE_SECONDS)
        idle = {name: Usage.of_family(each.pid).cores_since(before[name]) for name, each in gateways.items()}
        results: dict[int, dict[str, list[Sample]]] = {
            rate: {name: [] for name in gateways} for rate in VISITS_PER_SECOND
        }
        numbers = count()
        for _ in range(1 if options.quick else ROUNDS):
            for rate, samples in results.items():
                for name, gateway in gateways.items():
                    samples[name].append(await _measure(gateway, idle[name], nodes, rate, numbers))
    return Outcome(
        figures=tuple(figure for rate, samples in results.items() for figure in _figures(rate, samples)),
        tables=tuple(_table(rate, samples) for rate, samples in results.items()),
        details={
            f"{rate}, {name}": list(map(asdict, each))
            for rate in results
            for name, each in results[rate].items()
        },
    )


async def _start(stack: AsyncExitStack, nodes: Nodes) -> dict[str, Running]:
    workdir = stack.enter_context(scratch())
    gateways = {}
    for peer in (PLAIN_POOL, CACHING_NGINX):
        proxy = await stack.enter_async_context(Proxy(peer, nodes.port, workdir))
        gateways[peer.name] = Running(url=proxy.url, pid=proxy.pid)
    settings = settings_for(None, {}, nodes=[f"rebased={url}" for url in nodes.urls])
    daemon = await stack.enter_async_context(Daemon(workdir / "g", init.document(settings, "")))
    await until(lambda: daemon.serves("main", len(ADDRESSES)), what="all nodes serve")
    return gateways | {NODEGATE: Running(url=daemon.url, pid=daemon.pid)}


async def _measure(
    gateway: Running, idle_cores: float, nodes: Nodes, rate: int, numbers: Iterator[int]
) -> Sample:
    sample = Sample(visits=rate * SECONDS)
    nodes.shared_bytes = 0
    before = Usage.of_family(gateway.pid)
    await asyncio.gather(
        *(_visit(gateway.url, next(numbers), index / rate, sample) for index in range(sample.visits))
    )
    after = Usage.of_family(gateway.pid)
    sample.cpu = after.cpu - before.cpu - idle_cores * (after.at - before.at)
    sample.shared_from_nodes = nodes.shared_bytes
    return sample


async def _visit(url: str, number: int, delay: float, sample: Sample) -> None:
    """Each visit has its own address and connection."""
    await asyncio.sleep(delay)
    connector = aiohttp.TCPConnector(local_addr=(f"127.8.{number // 250}.{number % 250 + 1}", 0))
    headers = {"Accept-Encoding": "gzip"}
    async with aiohttp.ClientSession(connector=connector, headers=headers, auto_decompress=False) as session:
        for call_id, call in enumerate(wallet.visit(number), start=1):
            document = {"jsonrpc": "2.0", "id": call_id, "method": call[0], "params": call[1:]}
            try:
                async with session.post(url, json=document) as response:
                    body = await response.read()
                sample.downloaded += len(body)
                if response.headers.get("Content-Encoding") == "gzip":
                    body = gzip.decompress(body)
            except aiohttp.ClientError:
                body = b""
            sample.calls += 1
            sample.wrong += body != b'{"jsonrpc":"2.0","id":%d,"result":%b}' % (
                call_id,
                wallet.result_of(call) or b"",
            )
            sample.shared_asked += len(wallet.SHARED.get(call[0], b""))
            await asyncio.sleep(PAUSE_SECONDS)


def _figures(rate: int, samples: Samples) -> Iterator[Figure]:
    own = samples[NODEGATE]
    ratios = (_CPU(one) / _CPU(plain) for one, plain in zip(own, samples[PLAIN], strict=True))
    load = f"{rate} visits a second"
    yield Figure(what=f"{load}: CPU", value=median(ratios), unit=f"times {PLAIN}", at_most=2)
    yield Figure(
        what=f"{load}: shared bytes from nodes", value=median(map(_SHARE, own)), unit="%", at_most=10
    )
    yield Figure(what=f"{load}: failed or wrong", value=sum(each.wrong for each in own), at_most=0)


def _table(rate: int, samples: Samples) -> Grid:
    rows = tuple(
        (
            name,
            *(format_number(median(map(value, each)), unit) for (_, unit), value in _COLUMNS.items()),
            str(sum(sample.wrong for sample in each)),
        )
        for name, each in samples.items()
    )
    columns = ("", *(title for title, _ in _COLUMNS), "failed or wrong")
    return Grid(title=f"{rate} visits a second", columns=columns, rows=rows)
