"""Reconciliation of 10,000 nodes in this process: health, desired routing, diff, safety. No HAProxy, no network."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from bench.harness.figures import Figure, Outcome, median
from nodegate.base.memo import CallMemo, Memo
from nodegate.chains.iri import Iri
from nodegate.daemon.wiring import GC_THRESHOLDS
from nodegate.haproxy.config.static_config import build_static_config
from nodegate.haproxy.contract.paths import Paths
from nodegate.health.evaluation import evaluate_health
from nodegate.health.facts import ReconcileFacts
from nodegate.health.rules import criteria_of
from nodegate.model import (
    ChangeKind,
    Failure,
    FailureKind,
    FleetHealth,
    Instant,
    Inventory,
    Node,
    Observation,
    Plan,
    Reading,
    Routing,
    Seconds,
)
from nodegate.planner.diff import applied
from nodegate.planner.steps import assign_roles, plan_changes
from nodegate.settings.sections import Settings

NODES = 10_000
ROUNDS = 9
LIMIT_MS = 200.0
START = Instant(1_700_000_000.0)
INTERVAL = 10.0
HEIGHT = 1_500_000
REFUSED = Failure(kind=FailureKind.REFUSED, text="connection refused (192.0.2.1:14265)")

Observations = Mapping[str, Observation]


@dataclass(frozen=True, slots=True, kw_only=True)
class World:
    """The inputs and time of one reconciliation."""

    inventory: Inventory
    observations: Observations
    before: FleetHealth
    running: Routing
    now: Instant


def fleet(count: int) -> Inventory:
    """One pool of IRI nodes, each with an address of its own."""
    nodes = tuple(
        Node(
            id=f"node-{index:05}",
            url=f"http://10.{index >> 16}.{index >> 8 & 255}.{index & 255}:14265",
            kind="iri",
            version=index + 1,
        )
        for index in range(count)
    )
    return Inventory(nodes=nodes, index=count, read_at=START)


def probed(inventory: Inventory, cycle: int, *, failing: int = 0) -> dict[str, Observation]:
    """All nodes as seen in that cycle of probes, spread over the interval; the first `failing` refuse."""
    began = START + cycle * INTERVAL
    count = len(inventory.nodes)
    return {
        node.id: Observation(
            node_id=node.id,
            at=Instant(began + INTERVAL * index / count),
            duration=Seconds(0.004),
            latency=Seconds(0.003),
            address=node.url.removeprefix("http://").partition(":")[0],
            outcome=REFUSED if index < failing else _reading(HEIGHT + cycle, index),
        )
        for index, node in enumerate(inventory.nodes)
    }


def _reading(height: int, index: int) -> Reading:
    """An honest node; some are a milestone behind, as in any real pool."""
    return Reading(
        height=height - (index % 7 == 0),
        claimed_tip=height,
        peers=5,
        chain="KPWCHICGJZXKE9GSUDXZYUAPLHAKAHYHDXNPHENTERYMMBQOPSQIDENXKLKCEYCPVTZQLEEJVYJZV9BWU",
        app="IRI",
        version="1.8.6",
    )


SETTINGS = Settings()
STATIC_CONFIG = replace(
    build_static_config(SETTINGS, ["main"], {"main": Iri.traffic}, Paths(directory=Path("/state/haproxy"))),
    named=frozenset(),
)
"""Nodes get the client's Host header, as with HAProxy 3.3 and newer."""
MEMO: CallMemo = Memo()
"""All reconciliations share it, as in the daemon."""
CRITERIA = {"main": criteria_of(Iri().criteria, SETTINGS.pool("main"))}


def reconcile(world: World) -> tuple[FleetHealth, Plan]:
    """The planning part of `Reconciler.reconcile`."""
    facts = ReconcileFacts(
        now=world.now,
        settings=SETTINGS,
        inventory=world.inventory,
        health=world.before,
        criteria=CRITERIA,
        observations=world.observations,
        running=world.running,
        main=world.running,
        memo=MEMO,
    )
    facts = evaluate_health(facts)
    plan, _ = plan_changes(assign_roles(facts, {}, {}), STATIC_CONFIG)
    return facts.health, plan


def _after(world: World, cycle: int, *, failing: int = 0) -> World:
    """The state after applying the plan and probing all nodes again."""
    fleet_health, plan = reconcile(world)
    return replace(
        world,
        before=fleet_health,
        running=applied(world.running, plan.changes),
        observations=probed(world.inventory, cycle, failing=failing),
        now=Instant(START + (cycle + 1) * INTERVAL),
    )


def _worlds() -> dict[str, tuple[World, Callable[[Plan], bool]]]:
    """The cases by name, each with a check of its plan: planning nothing would be misleadingly fast."""
    inventory = fleet(NODES)
    nothing = Routing(config_hash=STATIC_CONFIG.config_hash, maps=STATIC_CONFIG.maps)
    first = World(
        inventory=inventory,
        observations=probed(inventory, 0),
        before=FleetHealth(),
        running=nothing,
        now=Instant(START + INTERVAL),
    )
    again = _after(first, 1)
    settled = _after(again, 2)
    out = NODES // 20
    falling = settled
    for cycle in range(3, 3 + SETTINGS.health.fall):
        falling = _after(falling, cycle, failing=out)
    return {
        "first pass, 10,000 servers to add": (first, lambda plan: _count(plan, ChangeKind.ADD) == NODES),
        "nothing new": (replace(settled, observations=again.observations), lambda plan: not plan.changes),
        "all probed again, all well": (settled, lambda plan: not plan.changes),
        "all probed again, 5 % go down": (falling, lambda plan: _count(plan, ChangeKind.SET_STATE) == out),
    }


def _count(plan: Plan, kind: ChangeKind) -> int:
    return sum(change.kind is kind for change in plan.changes)


def _timed(world: World) -> list[float]:
    """CPU milliseconds of several reconciliations. They never block, so on an idle machine this equals wall time."""
    times = []
    for _ in range(ROUNDS):
        gc.collect()
        began = time.thread_time()
        reconcile(world)
        times.append((time.thread_time() - began) * 1000)
    return times


async def run() -> Outcome:
    """Raises RuntimeError if a plan does not match its case."""
    gc.set_threshold(*GC_THRESHOLDS)  # as the daemon does
    figures = []
    samples: dict[str, list[float]] = {}
    for name, (world, expected) in _worlds().items():
        _, plan = reconcile(world)
        if not expected(plan):
            raise RuntimeError(f"{name}: the plan has {len(plan.changes)} changes, which is not this case")
        times = samples[name] = _timed(world)
        figures.append(
            Figure(
                what=f"reconcile 10,000 nodes: {name}",
                value=median(times),
                unit="ms",
                at_most=LIMIT_MS,
                note=f"of {ROUNDS}: {min(times):.0f} to {max(times):.0f} ms",
            )
        )
    return Outcome(figures=tuple(figures), details={"cpu_ms": samples})
