"""Starts each gateway in front of three nodes of its own, and takes turns measuring them."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path
from typing import NamedTuple

from bench.cost.gateways import report
from bench.cost.gateways.report import NODEGATE, Idle, Row, Sample
from bench.cost.indexers.workloads import BATCH_CALLS, WORKLOADS, Backfill, Workload
from bench.harness.environment import scratch
from bench.harness.figures import Outcome
from bench.harness.options import Options
from bench.harness.proxies import PLAIN_POOL, Peer, Proxy, node_placeholders
from bench.harness.rig import Daemon, Usage, proportional_memory, until, until_quiet
from bench.latency.mainnet import chain, workloads
from bench.latency.mainnet.nodes import ADDRESSES, Nodes
from bench.latency.mainnet.workloads import TOKEN, Traffic, call

ROUNDS = 3

SETTLE_SECONDS = 40.0
"""After a start, gateways learn what their nodes can do. That is not what they cost while idle."""

IDLE_SECONDS = 30.0

WRITE_SECONDS = 0.5
"""After the last response. What a gateway does in this time counts for the requests."""

PAUSE_SECONDS = 2.5
"""After a first backfill. Any deferred work has begun by then."""

WALLET_SECONDS = 6.0

CALLS = 6000
BATCHES = 300
BLOCKS = 600


def _balance(owner: int) -> object:
    transaction = {"to": TOKEN, "data": f"0x70a08231{owner:064x}"}
    return call("eth_call", transaction, "latest", call_id=owner % BATCH_CALLS)


def _balances(number: int) -> object:
    return [_balance(number * BATCH_CALLS + index) for index in range(BATCH_CALLS)]


_UNCACHED_CALL = Workload(title="eth_call", build=_balance, requests=CALLS)
_UNCACHED_BATCH = Workload(title="batch", build=_balances, requests=BATCHES, calls=BATCH_CALLS)


class Sent(NamedTuple):
    """A workload that has ended. Its responses are checked later, which takes time."""

    requests: int
    calls: int
    count_wrong: Callable[[], int]


Send = Callable[[str], Awaitable[Sent]]
"""Sends a workload to a URL."""


@dataclass(slots=True, kw_only=True)
class Gateway:
    name: str
    url: str
    pid: int
    nodes: Nodes
    idle: Idle = Idle()  # noqa: RUF009 -- frozen
    polls_per_second: float = 0.0  # the health checks that the nodes cannot tell from clients' calls

    async def measure_idle(self) -> None:
        await self.nodes.take_calls()
        before = Usage.of_family(self.pid)
        await asyncio.sleep(IDLE_SECONDS)
        calls, probes = await self.nodes.take_counts()
        self.polls_per_second = calls / IDLE_SECONDS
        self.idle = Idle(
            cores=Usage.of_family(self.pid).cores_since(before),
            calls_per_second=(calls + probes) / IDLE_SECONDS,
            memory=proportional_memory(self.pid),
        )

    async def measure(self, send: Send) -> Sample:
        """The CPU time above that of the idle gateway, and the node calls apart from health checks."""
        await self.nodes.take_calls()
        before = Usage.of_family(self.pid)
        sent = await send(self.url)
        seconds = time.monotonic() - before.at
        await asyncio.sleep(WRITE_SECONDS)
        after = Usage.of_family(self.pid)
        node_calls = await self.nodes.take_calls()
        span = after.at - before.at
        return Sample(
            requests=sent.requests,
            wrong=sent.count_wrong(),
            seconds=seconds,
            cpu=max(0.0, after.cpu - before.cpu - self.idle.cores * span) / sent.requests,
            node_share=max(0.0, node_calls - self.polls_per_second * span) / sent.calls,
        )


async def _send(backfill: Backfill, url: str) -> Sent:
    sent = await backfill.send(url)
    return Sent(backfill.requests, backfill.calls, sent.count_wrong)


async def _send_wallets(url: str) -> Sent:
    traffic = Traffic(url)
    await workloads.wallets(traffic, WALLET_SECONDS)
    return Sent(len(traffic.latencies), len(traffic.latencies), traffic.count_wrong)


async def _wait_for_deferred_work(pid: int, _: str) -> Sent:
    await asyncio.sleep(PAUSE_SECONDS)
    await until_quiet(pid)
    return Sent(BLOCKS, BLOCKS, lambda: 0)


async def _round(
    gateways: list[Gateway], numbers: Iterator[int], blocks: Iterator[int], results: report.Results
) -> None:
    uncached = {Row.CALL: _UNCACHED_CALL, Row.BATCH: _UNCACHED_BATCH}
    for row, workload in uncached.items():
        send = partial(_send, Backfill(workload, numbers, workload.requests))
        for gateway in gateways:
            results[row, gateway.name].append(await gateway.measure(send))
    for gateway in gateways:
        results[Row.WALLETS, gateway.name].append(await gateway.measure(_send_wallets))
    backfill = Backfill(WORKLOADS["blocks"], blocks, BLOCKS)
    for gateway in gateways:
        await backfill.send(gateway.nodes.url)  # the nodes keep the blocks that they have generated
        steps = {
            Row.FIRST: partial(_send, backfill),
            Row.DEFERRED: partial(_wait_for_deferred_work, gateway.pid),
            Row.SECOND: partial(_send, backfill),
        }
        for row, step in steps.items():
            results[row, gateway.name].append(await gateway.measure(step))


async def run(options: Options) -> Outcome:
    """Raises NotFound or Unavailable if a gateway does not start."""
    peers = [PLAIN_POOL, *(Peer(name=name, command=command) for name, command in options.peers.items())]
    results: report.Results = defaultdict(list)
    async with AsyncExitStack() as stack:
        workdir = stack.enter_context(scratch())
        gateways = [
            await _start_peer(stack, peer, options.paths.get(peer.name, ""), workdir) for peer in peers
        ]
        gateways.insert(1, await _start_nodegate(stack, workdir))
        numbers = count(1)
        for gateway in gateways:  # some start parts of themselves for the first request
            await until(
                partial(_responds, gateway, numbers), what=f"{gateway.name} serves", timeout=30, interval=0.5
            )
        await asyncio.sleep(SETTLE_SECONDS)
        await asyncio.gather(*(gateway.measure_idle() for gateway in gateways))
        blocks = iter(chain.SMALLER_BLOCKS[1_000_000:])
        for _ in range(1 if options.quick else ROUNDS):
            await _round(gateways, numbers, blocks, results)
    return report.outcome(results, {gateway.name: gateway.idle for gateway in gateways})


async def _responds(gateway: Gateway, numbers: Iterator[int]) -> bool:
    sent = await Backfill(_UNCACHED_BATCH, numbers, 20).send(gateway.url)
    return not sent.count_wrong()


async def _start_nodes(stack: AsyncExitStack) -> Nodes:
    nodes = await stack.enter_async_context(Nodes())
    await nodes.behave(latency=0)
    return nodes


async def _start_peer(stack: AsyncExitStack, peer: Peer, path: str, workdir: Path) -> Gateway:
    nodes = await _start_nodes(stack)
    proxy = await stack.enter_async_context(Proxy(peer, nodes.port, workdir, node_placeholders(nodes.urls)))
    return Gateway(name=peer.name, url=proxy.url + path, pid=proxy.pid, nodes=nodes)


async def _start_nodegate(stack: AsyncExitStack, workdir: Path) -> Gateway:
    nodes = await _start_nodes(stack)
    daemon = await stack.enter_async_context(Daemon(workdir / "g", nodes.settings))
    await until(lambda: daemon.serves("main", len(ADDRESSES)), what="all nodes serve")
    return Gateway(name=NODEGATE, url=daemon.url, pid=daemon.pid, nodes=nodes)
