"""10,000 nodes added to a running HAProxy, and removed again, while clients send requests through it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from bench.harness.clients import Clients
from bench.harness.environment import free_port, scratch
from bench.harness.figures import Figure, Outcome, ratio
from bench.harness.rig import Usage
from nodegate.chains.iri import Iri
from nodegate.errors import Unavailable
from nodegate.haproxy.config.static_config import StaticConfig
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.lab.process import LabNode, LabProcess
from nodegate.model import Plan, Routing, Server, ServerState
from nodegate.planner.diff import diff
from nodegate.planner.plan import weight_divisor
from nodegate.settings.sections import Settings

NODES = 10_000
INITIAL_NODES = 3
CONNECTIONS = 20
RATE = 500.0
QUIET_SECONDS = 3.0
MAX_ADD_SECONDS = 10.0
BACKEND = "pool_main"
ROUNDS = 20
"""Attempts to remove all servers: one with a request in flight is removed in a later round."""

Report = dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Phase:
    """One fleet change: its duration, HAProxy's CPU seconds and final memory, and the clients' report."""

    seconds: float
    cpu: float
    memory: int
    clients: Report


async def run() -> Outcome:
    """Raises NodegateError when HAProxy does not take the nodes."""
    async with await LabProcess.start(NODES, arguments=("--addresses",)) as lab:
        with scratch() as directory:
            return await _measure(lab.nodes, directory)


async def _measure(nodes: Sequence[LabNode], directory: Path) -> Outcome:
    listen = f"127.0.0.1:{free_port()}"
    driver = HaproxyDriver(Settings.model_validate({"gateway": {"listen": [listen]}}), directory)
    static_config = driver.static_config(["main"], {"main": Iri.traffic})
    few = _routing(static_config, nodes[:INITIAL_NODES])
    full = _routing(static_config, nodes)
    try:
        await driver.ensure(static_config)
        await _converge(driver, static_config, few)
        async with Clients(f"http://{listen}", connections=CONNECTIONS, rate=RATE) as clients:
            quiet = await clients.during(QUIET_SECONDS)
            added = await _phase(driver, static_config, full, clients)
            settled = await clients.during(QUIET_SECONDS)
            removed = await _phase(driver, static_config, few, clients)
            last = await clients.settle()
    finally:
        await driver.stop(grace=0)
    return _outcome({"quiet": quiet, "settled": settled, "last": last}, added, removed)


async def _phase(
    driver: HaproxyDriver, static_config: StaticConfig, wanted: Routing, clients: Clients
) -> Phase:
    pid = (await driver.running()).pid
    await clients.phase()
    before = Usage.of(pid)
    await _converge(driver, static_config, wanted)
    after = Usage.of(pid)
    return Phase(
        seconds=after.at - before.at,
        cpu=after.cpu - before.cpu,
        memory=after.memory,
        clients=await clients.phase(),
    )


async def _converge(driver: HaproxyDriver, static_config: StaticConfig, wanted: Routing) -> None:
    """Reconcile as the daemon does until HAProxy has the desired routing. Raises Unavailable if it never does."""
    for _ in range(ROUNDS):
        running = (await driver.running()).routing
        changes = diff(running, wanted)
        if not changes:
            return
        refused = await driver.apply(Plan(changes=changes), wanted, static_config)
    raise Unavailable(f"HAProxy refuses {len(refused)} changes: {refused[:3]}")


def _routing(static_config: StaticConfig, nodes: Sequence[LabNode]) -> Routing:
    servers = {}
    for node in nodes:
        parts = urlsplit(node.url)
        servers[BACKEND, node.id] = Server(
            backend=BACKEND,
            name=node.id,
            address=parts.hostname or "",
            port=parts.port or 80,
            weight=100 // weight_divisor(NODES),  # as in any pool of so many nodes
            state=ServerState.READY,
        )
    return Routing(config_hash=static_config.config_hash, maps=static_config.maps, servers=servers)


def _outcome(others: dict[str, Report], added: Phase, removed: Phase) -> Outcome:
    reports = {**others, "added": added.clients, "removed": removed.clients}
    quiet = others["quiet"]["latency_ms"]["max"]
    busy = added.clients["latency_ms"]["max"]
    requests = sum(report["ok"] + report["failed"] for report in reports.values())
    return Outcome(
        figures=(
            Figure(
                what="10,000 nodes added to the running HAProxy",
                value=added.seconds,
                unit="s",
                at_most=MAX_ADD_SECONDS,
                note=f"{added.cpu:.1f} s of HAProxy's CPU",
            ),
            Figure(
                what="failed client requests, over all of it",
                value=sum(report["failed"] for report in reports.values()),
                at_most=0,
                note=f"of {requests:,}",
            ),
            Figure(
                what="slowest client request while adding",
                value=busy,
                unit="ms",
                ratio=ratio(busy, quiet),
                peer="the slowest before",
            ),
            Figure(what="10,000 nodes removed again", value=removed.seconds, unit="s"),
            Figure(what="HAProxy's memory with 10,000 nodes", value=added.memory / 1e6, unit="MB"),
        ),
        details={"clients": reports, "cpu_seconds": {"added": added.cpu, "removed": removed.cpu}},
    )
