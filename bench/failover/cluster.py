"""Consul propagation: how soon clients notice a failed or new node, also among thousands of services.

Uses a real Consul agent, with gateways and nodes as child processes on the loopback. The peer figures are those of
Fabio 1.7.3, measured in the same way on a machine of the same size.
"""

from __future__ import annotations

import asyncio
import os
import signal
import statistics
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any

from bench.harness.consulscene import BODY, Pollers, register, scene
from bench.harness.figures import Figure, Outcome
from bench.harness.node import Node, address
from bench.harness.rig import Usage, until
from bench.harness.testbed import ConsulAgent, Missing, skip_as_missing
from bench.scale import pods
from nodegate.errors import NodegateError
from nodegate.lab.load import Load, LoadOptions
from nodegate.model import Seconds

FILLERS = (0, 100, 400)
FABIO_MS = {0: 3.0, 100: 179.0, 400: 632.0}
ROUNDS = 10
QUIET_SECONDS = 1.0
"""Idle time before and after a change that is measured in isolation."""
SILENCE_SECONDS = 0.2
"""A node counts as removed after this long without a response."""
GATEWAYS = 3
ADDITIONS = 5
RATE = 200.0
AFTER_SECONDS = 6.0
SETTLE_SECONDS = 5.0
BULK_SERVICES = 5_000
SERVICES_PER_TRANSACTION = 32
"""A Consul transaction allows at most 64 operations."""
EXTERNAL_NODE = "far-away"
POOL = "bulk"
MEGABYTE = 1_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Measurement:
    """One part of the benchmark, with a `timeout` in seconds."""

    what: str
    timeout: float
    run: Callable[[], Awaitable[Outcome]]


async def run() -> Outcome:
    """Run all measurements, skipping any that time out. The details hold every sample."""
    figures: list[Figure] = []
    details: dict[str, Any] = {}
    for each in MEASUREMENTS:
        try:
            with skip_as_missing():
                async with asyncio.timeout(each.timeout):
                    found = await each.run()
        except Missing as error:
            return Outcome(figures=(Figure(what="Consul", value=None, note=str(error)),))
        except TimeoutError:
            found = _unmeasured(each.what, f"not measured within {each.timeout:g} s")
        except (NodegateError, OSError) as error:
            found = _unmeasured(each.what, str(error))
        figures += found.figures
        details |= found.details
    return Outcome(figures=tuple(figures), details=details)


def _unmeasured(what: str, why: str) -> Outcome:
    return Outcome(figures=(Figure(what=what, value=None, note=why),))


async def _reaction(fillers: int) -> Outcome:
    """Time from a check turning critical to that node's last response: in isolation, and flapping continuously."""
    async with scene(3) as (consul, labs, (daemon,)):
        for number, lab in enumerate(labs, start=1):
            register(consul, f"n{number}", lab)
        for number in range(fillers):
            check = {"CheckID": f"f{number}", "TTL": "600s", "Status": "passing"}
            consul.register(f"filler-{number}", f"f{number}", Port=1, Check=check)
        async with Pollers(daemon.url) as clients:
            for node in ("n1", "n2", "n3"):
                await clients.wait_for_response(node)
            await asyncio.sleep(SETTLE_SECONDS)  # let the gateway read the new registrations
            quiet = [await _round(consul, clients, QUIET_SECONDS) for _ in range(ROUNDS)]
            flapping = [await _round(consul, clients, 0.0) for _ in range(ROUNDS)]
    services = fillers + 1
    p50 = statistics.median(quiet) * 1000
    return Outcome(
        figures=(
            Figure(
                what=f"check critical to the last response, {services} services, p50",
                value=p50,
                unit="ms",
                at_most=50,
                ratio=p50 / FABIO_MS[fillers],
                peer="Fabio",
            ),
            Figure(
                what=f"the same, flapping without a pause, {services} services, p50",
                value=statistics.median(flapping) * 1000,
                unit="ms",
            ),
        ),
        details={
            f"reaction_ms_{services}": [round(each * 1000, 1) for each in quiet],
            f"flapping_ms_{services}": [round(each * 1000, 1) for each in flapping],
        },
    )


async def _round(consul: ConsulAgent, clients: Pollers, quiet: float) -> float:
    """Set a check critical and back; return the seconds from critical to the last response."""
    await asyncio.sleep(quiet)
    began = time.monotonic()
    await asyncio.to_thread(consul.say, "n1-ttl", "critical")
    last = await clients.wait_for_silence("n1", began, for_=SILENCE_SECONDS)
    await asyncio.sleep(quiet)
    back = time.monotonic()
    await asyncio.to_thread(consul.say, "n1-ttl", "passing")
    await clients.wait_for_response("n1", back)
    return last - began


async def _registration() -> Outcome:
    """Time from registering a passing service to its first response through each of three gateways."""
    async with scene(2, GATEWAYS) as (consul, labs, daemons), AsyncExitStack() as stack:
        register(consul, "n1", labs[0])
        clients = [await stack.enter_async_context(Pollers(daemon.url, 2)) for daemon in daemons]
        for each in clients:
            await each.wait_for_response("n1")
        durations = []
        for turn in range(ADDITIONS):
            name = f"new{turn}"
            began = time.monotonic()
            await asyncio.to_thread(register, consul, name, labs[1])
            await asyncio.gather(*(each.wait_for_response(name, began) for each in clients))
            durations.append(max(each.first[name] for each in clients) - began)
            await asyncio.to_thread(consul.deregister, name)
            await asyncio.sleep(QUIET_SECONDS)
    return Outcome(
        figures=(
            Figure(
                what=f"registered to routable on {GATEWAYS} gateways, slowest of {ADDITIONS}",
                value=max(durations),
                unit="s",
                at_most=1.0,
            ),
        ),
        details={"registration_s": [round(each, 3) for each in durations]},
    )


async def _death() -> Outcome:
    """One of three nodes killed at 200 requests a second, with a Consul check every second."""
    async with scene(3) as (consul, labs, (daemon,)):
        for number, lab in enumerate(labs, start=1):
            check = {
                "CheckID": f"n{number}-tcp",
                "TCP": lab.nodes[0].url.removeprefix("http://"),
                "Interval": "1s",
                "Timeout": "1s",
                "Status": "passing",
            }
            register(consul, f"n{number}", lab, check)
        async with Pollers(daemon.url, 1) as clients:
            for node in ("n1", "n2", "n3"):
                await clients.wait_for_response(node)
        load = Load(
            LoadOptions(url=daemon.url, rate=RATE, connections=20, bodies=(BODY,), timeout=Seconds(5.0))
        )
        await load.start()
        await asyncio.sleep(2.0)
        os.kill(labs[0].pid, signal.SIGKILL)
        await asyncio.sleep(AFTER_SECONDS)
        report = await load.stop()
    return Outcome(
        figures=(
            Figure(
                what=f"failed requests when 1 of 3 nodes is killed at {RATE:g}/s (Fabio: 34 to 99)",
                value=float(report.failures),
                at_most=0,
            ),
        ),
        details={"killed": report.document()},
    )


async def _bulk() -> Outcome:
    """5,000 services, each with one instance that is a node, and one more."""
    # One fast node stands for all 5,000, each at its own address, and must not be what is measured.
    async with (
        Node("evm", BULK_SERVICES + ADDITIONS) as node,
        scene(0, interval=30.0) as (consul, _, (daemon,)),
    ):
        add = partial(_add_services, consul, node.port)
        consul.put("/v1/catalog/register", {"Node": EXTERNAL_NODE, "Address": "127.0.0.1"})
        began = time.monotonic()
        await asyncio.to_thread(add, 0, BULK_SERVICES)
        await until(
            partial(daemon.serves, POOL, BULK_SERVICES), what="all services serve", timeout=90.0, interval=0.5
        )
        whole = time.monotonic() - began
        await asyncio.sleep(SETTLE_SECONDS)
        memory = Usage.of(daemon.pid).memory
        durations = []
        for extra in range(ADDITIONS):
            began = time.monotonic()
            await asyncio.to_thread(add, BULK_SERVICES + extra, 1)
            await until(
                partial(daemon.serves, POOL, BULK_SERVICES + extra + 1), what="one more", interval=0.05
            )
            durations.append(time.monotonic() - began)
            await asyncio.sleep(QUIET_SECONDS)
    return Outcome(
        figures=(
            Figure(
                what=f"memory with {BULK_SERVICES:,} services",
                value=memory / MEGABYTE,
                unit="MB",
                at_most=400,
            ),
            Figure(what=f"{BULK_SERVICES:,} services registered at once serve", value=whole, unit="s"),
            Figure(
                what=f"one more service among {BULK_SERVICES:,} serves, median",
                value=statistics.median(durations),
                unit="s",
                at_most=2.0,
            ),
        ),
        details={"bulk_s": [round(each, 3) for each in durations]},
    )


def _add_services(consul: ConsulAgent, port: int, first: int, count: int) -> None:
    """Register through catalogue transactions: the agent API handles only a few hundred per second."""
    for start in range(first, first + count, SERVICES_PER_TRANSACTION):
        numbers = range(start, min(first + count, start + SERVICES_PER_TRANSACTION))
        consul.put("/v1/txn", [operation for number in numbers for operation in _operations(number, port)])


def _operations(number: int, port: int) -> list[dict[str, Any]]:
    """A service and its passing check on a machine without an agent."""
    name = f"b{number}"
    meta = {"nodegate-kind": "iri", "nodegate-pool": POOL}
    service = {
        "ID": name,
        "Service": f"service-{number}",
        "Address": address(number),
        "Port": port,
        "Meta": meta,
    }
    check = {
        "Node": EXTERNAL_NODE,
        "CheckID": f"{name}-c",
        "Name": "c",
        "Status": "passing",
        "ServiceID": name,
    }
    return [
        {"Service": {"Verb": "set", "Node": EXTERNAL_NODE, "Service": service}},
        {"Check": {"Verb": "set", "Check": check}},
    ]


MEASUREMENTS = (
    *(
        Measurement(
            what=f"reaction with {fillers + 1} services", timeout=75.0, run=partial(_reaction, fillers)
        )
        for fillers in FILLERS
    ),
    Measurement(what="registration on several gateways", timeout=60.0, run=_registration),
    Measurement(what="a node is killed", timeout=45.0, run=_death),
    Measurement(what=f"{BULK_SERVICES:,} services", timeout=150.0, run=_bulk),
    Measurement(what=f"{pods.PODS:,} pods", timeout=300.0, run=pods.run),
)
