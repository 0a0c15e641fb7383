"""Probing up to 10,000 nodes every 10 seconds with a full `nodegate up`: registry, reconciliation, HAProxy, admin API
and metrics. The whole daemon is measured, after startup. Then nodes are added, and others die."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

import psutil

from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome, median
from bench.harness.fleet import add, declare
from bench.harness.rig import Daemon, Usage, until
from nodegate.haproxy.config.backend.server_names import server_ids
from nodegate.haproxy.config.backend.servers import parse_traits
from nodegate.haproxy.protocol.reports import stat_rows
from nodegate.haproxy.protocol.silence import SHOW_SERVERS
from nodegate.lab.process import LabProcess
from nodegate.model import Node
from nodegate.nodes.probe.delegation import MODULE as PROBE_PROCESS

SIZES = (100, 1_000, 10_000)
CHANGED = 5
"""Nodes that are added, and nodes that die."""
SECONDS_BETWEEN_JOINS = 5.0
MAX_GROWTH = 12.0
BACKEND = "pool_main"
INTERVAL = 10.0
SETTLE_SECONDS = 5.0
SECONDS = 30.0
START_TIMEOUT = 240.0
LATENESS = "nodegate_probe_lateness_seconds"
RECONCILE_DURATION = "nodegate_pass_duration_seconds"
SETTINGS = f"[probe]\ninterval = {INTERVAL}\n"

Metrics = Mapping[str, float]


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """A snapshot of the metrics and of the three processes' resource use."""

    metrics: Metrics
    nodegate: Usage
    haproxy: Usage
    lab: Usage


@dataclass(frozen=True, slots=True, kw_only=True)
class Measurement:
    """One fleet's figures. `memory` is in bytes. The others are in seconds: from the start until all nodes serve, until
    each new node serves, and until each dead one is out."""

    before: Snapshot
    after: Snapshot
    memory: int
    started: float
    joining: Sequence[float]
    leaving: Sequence[float]

    def cores(self, process: str) -> float:
        return float(getattr(self.after, process).cores_since(getattr(self.before, process)))


async def run() -> Outcome:
    """Raises NodegateError when a fleet is not up in time."""
    return outcome_of({count: await measure(count) for count in SIZES})


async def measure(count: int) -> Measurement:
    async with await LabProcess.start(count + CHANGED, arguments=("--addresses",)) as lab:
        nodes = [Node(id=node.id, url=node.url, kind=node.kind) for node in lab.nodes]
        with scratch() as directory:
            await declare(directory / "s", nodes[:count])
            began = time.monotonic()
            async with Daemon(directory, SETTINGS) as daemon:
                await until(
                    lambda: daemon.serves("main", count),
                    what="all nodes serve",
                    timeout=START_TIMEOUT,
                    interval=1.0,
                )
                started = time.monotonic() - began
                await asyncio.sleep(SETTLE_SECONDS)
                before = await _snapshot(daemon, lab)
                peak = await _watch_memory(daemon.pid)
                after = await _snapshot(daemon, lab)
                joining = [await _join(daemon, node) for node in nodes[count:]]
                leaving = await _kill(daemon, lab, nodes[:CHANGED])
    return Measurement(
        before=before, after=after, memory=peak, started=started, joining=joining, leaving=leaving
    )


async def _join(daemon: Daemon, node: Node) -> float:
    """Seconds from the API call that adds the node until HAProxy routes to it."""
    await asyncio.sleep(SECONDS_BETWEEN_JOINS)
    number = (await _server_ids(daemon, [node]))[node.id]
    began = time.monotonic()
    await add(daemon, [node])
    await until(lambda: _is_up(daemon, number), what=f"{node.id} serves", timeout=START_TIMEOUT, interval=0.1)
    return time.monotonic() - began


async def _kill(daemon: Daemon, lab: LabProcess, nodes: Sequence[Node]) -> list[float]:
    """Seconds until HAProxy no longer routes to each node. No client's request reveals that they are dead."""
    numbers = await _server_ids(daemon, nodes)

    async def kill(node: Node) -> float:
        async def is_out() -> bool:
            return not await _is_up(daemon, numbers[node.id])

        await lab.remote.fault(node.id, "refuse")
        began = time.monotonic()
        await until(is_out, what=f"{node.id} is out", timeout=START_TIMEOUT, interval=0.5)
        return time.monotonic() - began

    return await asyncio.gather(*map(kill, nodes))


async def _server_ids(daemon: Daemon, nodes: Sequence[Node]) -> dict[str, int]:
    """The numeric ids that the nodes have in HAProxy, or will get. Polling by id spares HAProxy a report of all servers."""
    (reply,) = await daemon.runtime.send([SHOW_SERVERS])
    rows = stat_rows(reply, ("type", "pxname", "sid", "svname", "cookie"))
    taken = {
        int(number): parse_traits(cookie).node_id or name
        for backend, number, name, cookie in rows
        if backend == BACKEND
    }
    return server_ids((node.id for node in nodes), taken)


async def _is_up(daemon: Daemon, number: int) -> bool:
    (reply,) = await daemon.runtime.send([f"show stat {BACKEND} 4 {number}"])
    return any(status.startswith("UP") for _, status in stat_rows(reply, ("type", "svname", "status")))


async def _snapshot(daemon: Daemon, lab: LabProcess) -> Snapshot:
    return Snapshot(
        metrics=await daemon.metrics(),
        nodegate=_usage(daemon.pid),
        haproxy=Usage.of(await daemon.haproxy_pid()),
        lab=Usage.of(lab.pid),
    )


def _usage(pid: int) -> Usage:
    """Of the daemon together with its probe process, if it has one."""
    children = psutil.Process(pid).children()
    return Usage.of(pid, *(child.pid for child in children if PROBE_PROCESS in child.cmdline()))


async def _watch_memory(pid: int) -> int:
    """Peak resident memory during the window, in bytes."""
    peak = 0
    deadline = time.monotonic() + SECONDS
    while time.monotonic() < deadline:
        peak = max(peak, _usage(pid).memory)
        await asyncio.sleep(0.5)
    return peak


def _quantile(before: Metrics, after: Metrics, name: str, share: float) -> float:
    """The upper bound of the histogram bucket that contains quantile `share` of the new observations."""
    count = after[f"{name}_count"] - before[f"{name}_count"]
    pattern = re.compile(re.escape(name) + r'_bucket\{le="([^"]+)"\}')
    for key, value in after.items():
        if (match := pattern.fullmatch(key)) and value - before.get(key, 0.0) >= share * count:
            return float(match[1])
    raise RuntimeError(f"{name} has no buckets")


def _mean(before: Metrics, after: Metrics, name: str) -> float:
    count = after[f"{name}_count"] - before[f"{name}_count"]
    return (after[f"{name}_sum"] - before[f"{name}_sum"]) / max(1.0, count)


def _probes(metrics: Metrics) -> float:
    return sum(value for key, value in metrics.items() if key.startswith("nodegate_probes_total"))


def outcome_of(fleets: Mapping[int, Measurement]) -> Outcome:
    figures = [figure for count, fleet in fleets.items() for figure in _figures(count, fleet)]
    figures += [
        Figure(
            what=f"CPU of the daemon, {more:,} against {fewer:,} nodes",
            value=fleets[more].cores("nodegate") / fleets[fewer].cores("nodegate"),
            unit="times",
            at_most=MAX_GROWTH,
        )
        for fewer, more in pairwise(fleets)
    ]
    return Outcome(
        figures=tuple(figures), details={str(count): _details(fleet) for count, fleet in fleets.items()}
    )


def _details(fleet: Measurement) -> dict[str, object]:
    counters = ("nodegate_probes_total", "nodegate_verdict_changes_total", "nodegate_changes_total")
    return {
        "cores": {name: fleet.cores(name) for name in ("nodegate", "haproxy", "lab")},
        "counts": {
            key: value - fleet.before.metrics.get(key, 0.0)
            for key, value in fleet.after.metrics.items()
            if key.startswith(counters)
        },
        "joining": fleet.joining,
        "leaving": fleet.leaving,
    }


def _figures(count: int, fleet: Measurement) -> list[Figure]:
    old = fleet.before.metrics
    new = fleet.after.metrics
    seconds = fleet.after.nodegate.at - fleet.before.nodegate.at
    passes = new[f"{RECONCILE_DURATION}_count"] - old[f"{RECONCILE_DURATION}_count"]
    figures = [
        Figure(
            what="lateness of probes, p99",
            value=_quantile(old, new, LATENESS, 0.99),
            unit="s",
            at_most=2.0,
            note=f"at most; mean {_mean(old, new, LATENESS) * 1000:.0f} ms",
        ),
        Figure(
            what="probes per second",
            value=(_probes(new) - _probes(old)) / seconds,
            note=f"{count / INTERVAL:,.0f} are due",
        ),
        _slowest("until a dead node is out", fleet.leaving, at_most=15.0),
        _slowest("until a new node serves", fleet.joining, at_most=2.0),
        Figure(
            what="CPU of the daemon and its probe process",
            value=fleet.cores("nodegate"),
            unit="cores",
            at_most=1.0,
            note="probes, reconciliation, registry, API, metrics",
        ),
        Figure(what="memory of the two, largest", value=fleet.memory / 1e6, unit="MB", at_most=400.0),
        Figure(
            what="reconciliation including HAProxy I/O, mean",
            value=_mean(old, new, RECONCILE_DURATION) * 1000,
            unit="ms",
            note=f"{passes / seconds:.2g} per second",
        ),
        Figure(
            what="CPU of HAProxy: its own checks, its reports", value=fleet.cores("haproxy"), unit="cores"
        ),
        Figure(what="from the start until all serve", value=fleet.started, unit="s"),
    ]
    return [replace(figure, what=f"{count:,} nodes: {figure.what}") for figure in figures]


def _slowest(what: str, seconds: Sequence[float], *, at_most: float) -> Figure:
    note = f"slowest of {len(seconds)}; median {median(seconds):.1f} s"
    return Figure(what=what, value=max(seconds), unit="s", at_most=at_most, note=note)
