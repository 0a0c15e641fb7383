"""Sticky sessions: the CPU cost of affinity per request, and how evenly it spreads clients over the nodes."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path

from bench.harness.clients import Clients
from bench.harness.compare import GENEROUS_POLICY
from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome, median
from bench.harness.hammer import hammer, tool
from bench.harness.rig import Daemon, Usage, until
from nodegate.lab.load import GET_NODE_INFO
from nodegate.lab.process import LabNode, LabProcess

NODES = 5
ROUNDS = 7
SECONDS = 2.0
CONNECTIONS = 16
"""Few enough for one client to stay with its node."""
CLIENTS = 200
RATE = 400.0
SPREAD_SECONDS = 10.0
MAX_IMBALANCE = 1.3
MAX_CPU_RATIO = 1.05
"""Smaller differences are lost in the machine's noise."""


async def run() -> Outcome:
    """Raises NodegateError when a gateway does not start, or a request fails."""
    async with AsyncExitStack() as stack:
        workdir = stack.enter_context(scratch())
        lab = await stack.enter_async_context(await LabProcess.start(NODES))
        policy = workdir / "generous.toml"
        policy.write_text(f'kind = "iri"\n{GENEROUS_POLICY}')
        gateways = {
            affinity: await stack.enter_async_context(
                Daemon(workdir / str(affinity), _settings(policy, lab.nodes, affinity=affinity))
            )
            for affinity in (True, False)
        }
        for daemon in gateways.values():
            await until(lambda daemon=daemon: _all_up(daemon), what="all nodes are up")  # type: ignore[misc]
        cpu: dict[bool, list[float]] = {True: [], False: []}
        for _ in range(ROUNDS):
            for affinity, daemon in gateways.items():
                cpu[affinity].append(await _cpu(daemon, workdir))
        async with Clients(gateways[True].url, connections=CLIENTS, rate=RATE) as clients:
            spread = (await clients.during(SPREAD_SECONDS))["by_node"]
    return _outcome(cpu, spread)


def _settings(policy: Path, nodes: Sequence[LabNode], *, affinity: bool) -> str:
    declared = "".join(f'[[nodes]]\nid = "{node.id}"\nkind = "iri"\nurl = "{node.url}"\n' for node in nodes)
    return f'[pools.main]\nkind = "iri"\npolicy = "{policy}"\naffinity = {str(affinity).lower()}\n{declared}'


async def _all_up(daemon: Daemon) -> bool:
    return [pool["up"] for pool in (await daemon.status())["pools"]] == [NODES]


async def _cpu(daemon: Daemon, workdir: Path) -> float:
    """HAProxy's CPU seconds for one request."""
    pid = await daemon.haproxy_pid()
    before = Usage.of(pid)
    found = await hammer(
        daemon.url, [GET_NODE_INFO], connections=CONNECTIONS, seconds=SECONDS, workdir=workdir
    )
    return (Usage.of(pid).cpu - before.cpu) / found.requests


def _outcome(cpu: dict[bool, list[float]], spread: dict[str, int]) -> Outcome:
    with_it = median(cpu[True]) * 1e6
    without = median(cpu[False]) * 1e6
    even = sum(spread.values()) / NODES
    return Outcome(
        figures=(
            Figure(
                what="CPU of a getNodeInfo",
                value=with_it,
                unit="µs",
                at_most=MAX_CPU_RATIO * without,
                ratio=with_it / without,
                peer="the same without affinity",
                note=f"{CONNECTIONS} connections, {tool()}",
            ),
            Figure(
                what=f"the busiest of {NODES} nodes, {CLIENTS} clients",
                value=max(spread.values()) / even,
                unit="even shares",
                at_most=MAX_IMBALANCE,
            ),
        ),
        details={
            "cpu_us": {str(key): [value * 1e6 for value in each] for key, each in cpu.items()},
            "requests": spread,
        },
    )
