"""Scaling of the control plane with nodes and pools: `nodegate up` with registry, admin API and HAProxy.

Probes are rare, so that reconciliation is what is measured.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from itertools import pairwise

from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome, ratio
from bench.harness.fleet import add, declare
from bench.harness.rig import Daemon, Usage, until
from nodegate.lab.process import LabNode, LabProcess
from nodegate.model import Node

NODES = (100, 1_000, 10_000)
POOLS = (10, 100, 1_000)
ADDED = 20
QUIET_SECONDS = 6.0
START_TIMEOUT = 180.0
SETTINGS = """\
[probe]
interval = 600
timeout = 60
backoff_max = 600
[health]
max_age = 3600
"""
RECONCILE_COUNT = "nodegate_pass_duration_seconds_count"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    """Cost at one size: CPU milliseconds per idle reconciliation cycle and per added node; memory in MB; CPU seconds
    from startup until all nodes serve."""

    quiet: float
    adding: float
    memory: float
    start: float


STEPS = {
    "quiet": ("CPU of an idle reconciliation", "ms"),
    "adding": ("CPU of adding one node", "ms"),
    "memory": ("memory", "MB"),
    "start": ("CPU of a start", "s"),
}


async def run() -> Outcome:
    """Raises NodegateError when a gateway does not take its nodes."""
    by_nodes = {count: await _cost(count, pools=1) for count in NODES}
    by_pools = {count: await _cost(count, pools=count) for count in POOLS}
    return Outcome(
        figures=(*_figures("nodes", by_nodes), *_figures("pools", by_pools)),
        details={
            what: {str(count): asdict(cost) for count, cost in costs.items()}
            for what, costs in (("nodes", by_nodes), ("pools", by_pools))
        },
    )


async def _cost(count: int, *, pools: int) -> Cost:
    """The cost of a gateway with `count` nodes, spread over the pools."""
    arguments = ("--addresses", "--interval", "600")
    async with await LabProcess.start(count + ADDED, arguments=arguments) as lab:
        nodes = [_node(each, f"p{index % pools}") for index, each in enumerate(lab.nodes)]
        with scratch() as directory:
            await declare(directory / "s", nodes[:count])
            async with Daemon(directory, SETTINGS) as daemon:
                await _until_serving(daemon, count)
                started = Usage.of(daemon.pid)
                quiet = await _idle_reconcile_cpu(daemon)
                before = Usage.of(daemon.pid)
                await add(daemon, nodes[count:])
                await _until_serving(daemon, len(nodes))
                after = Usage.of(daemon.pid)
    return Cost(
        quiet=quiet * 1000,
        adding=(after.cpu - before.cpu) / ADDED * 1000,
        memory=after.memory / 1e6,
        start=started.cpu,
    )


def _node(node: LabNode, pool: str) -> Node:
    return Node(id=node.id, url=node.url, kind=node.kind, pool=pool)


async def _until_serving(daemon: Daemon, count: int) -> None:
    async def serving() -> bool:
        return sum(pool["serving"] or 0 for pool in (await daemon.status())["pools"]) >= count

    await until(serving, what=f"{count:,} nodes serve", timeout=START_TIMEOUT, interval=0.5)


async def _idle_reconcile_cpu(daemon: Daemon) -> float:
    """nodegate's CPU seconds per reconciliation while nothing changes."""
    passes = (await daemon.metrics())[RECONCILE_COUNT]
    before = Usage.of(daemon.pid)
    await asyncio.sleep(QUIET_SECONDS)
    after = Usage.of(daemon.pid)
    return (after.cpu - before.cpu) / ((await daemon.metrics())[RECONCILE_COUNT] - passes)


def _figures(of: str, costs: Mapping[int, Cost]) -> list[Figure]:
    """Each metric by size; the target is at most linear growth."""
    figures = []
    for step, (what, unit) in STEPS.items():
        values = {count: float(getattr(cost, step)) for count, cost in costs.items()}
        first = next(iter(values))
        figures.append(Figure(what=f"{what}, {first:,} {of}", value=values[first], unit=unit))
        figures += [
            Figure(
                what=f"{what}, {more:,} {of}",
                value=values[more],
                unit=unit,
                at_most=values[fewer] * more / fewer,
                ratio=ratio(values[more], values[fewer]),
                peer=f"{fewer:,} {of}",
            )
            for fewer, more in pairwise(values)
        ]
    return figures
