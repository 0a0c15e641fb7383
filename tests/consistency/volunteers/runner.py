"""Runs plans against a real gateway."""

from __future__ import annotations

import asyncio
import gc
import itertools
import math
import multiprocessing
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from dataclasses import dataclass, replace
from typing import Any

import uvloop

from consistency.distance import at_distances
from consistency.runner import record_freezes
from consistency.truth import Condition, NodeFault
from consistency.volunteers.balancing import Ring
from consistency.volunteers.evm import EvmVolunteers
from consistency.volunteers.gateway import VolunteerGateway
from consistency.volunteers.iota import HornetVolunteers, IriVolunteers, RebasedVolunteers
from consistency.volunteers.plan import LIAR, OPERATOR, Plan, Shape
from consistency.volunteers.verdict import LIMITS, Record, Verdict, judge
from consistency.volunteers.workload import VolunteerWorkload
from consistency.workload import Run, client_address
from support import running

WORKLOADS: Mapping[str, Callable[[Run, Plan], VolunteerWorkload]] = {
    "evm": EvmVolunteers,
    "rebased": RebasedVolunteers,
    "hornet": HornetVolunteers,
    "iri": IriVolunteers,
}

STALL_SECONDS = 12.0
"""Added to a run in which own nodes stall, so that it continues after the volunteers have taken over."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    operations: int = 1300
    duration: float = 20.0
    executable: str | None = None
    is_distant: bool = False


def run_plans(
    plans: Sequence[Any], options: Any, jobs: int, run: Callable[..., Coroutine[Any, Any, Any]] | None = None
) -> Iterator[Future[Any]]:
    """Run each plan in another process, `jobs` at a time. `run` replaces `run_plan`."""
    with ProcessPoolExecutor(jobs, mp_context=multiprocessing.get_context("spawn")) as processes:
        yield from [processes.submit(_run_in_new_loop, run or run_plan, plan, options) for plan in plans]


def _run_in_new_loop(run: Callable[..., Coroutine[Any, Any, Any]], *arguments: Any) -> Any:
    gc.disable()  # a collection would pause the simulated nodes
    try:
        return uvloop.run(run(*arguments))
    finally:
        gc.collect()


async def run_plan(plan: Plan, options: Options) -> Verdict:
    cpu_seconds = -time.process_time()
    duration = options.duration
    if plan.shape is Shape.OWN_STALL:
        duration += STALL_SECONDS
    run = Run(plan.seed, options.operations, duration)
    workload = WORKLOADS[plan.kind](run, plan)
    gateway = VolunteerGateway(run, options.executable)
    nodes = at_distances(run, workload.nodes()) if options.is_distant else workload.nodes()
    async with nodes as pool, running(record_freezes(run, pool)), gateway.serve(pool) as url:
        ring = await gateway.register(plan.members)
        clients = list(workload.tasks(url, _hosts(plan, ring)))
        started = run.now()
        run.start_clients()
        async with running(gateway.keep_sampling()), asyncio.TaskGroup() as tasks:
            for client in clients:
                tasks.create_task(client)
            own_failed = await _fail_own_nodes(run, plan, workload, after=options.duration / 4)
        await gateway.sample()
        ejections = await gateway.ejections()
        cpu_seconds += gateway.cpu_seconds()
    record = Record(
        plan=plan,
        truth=run.truth,
        balancing=gateway.balancing,
        addresses={client: client_address(host) for client, host in workload.hosts.items()},
        history=workload.history(),
        started=started,
        own_failed=own_failed,
        calls=workload.calls.received,
        ejections=ejections,
        broken_streams=[
            (client, each) for client in workload.hosts for each in workload.check_streams(client, LIMITS)
        ],
    )
    return replace(judge(record), cpu_seconds=cpu_seconds + time.process_time())


def _hosts(plan: Plan, ring: Ring) -> Iterator[int]:
    """Every fourth client is the liar's, however small its weight, so that its lies enter the gateway. The honest nodes
    take turns with the others."""
    liars = itertools.cycle(sorted(plan.nodes_of(LIAR)))
    honest = itertools.cycle(each.name for each in plan.members if each.owner != LIAR)
    hosts = itertools.count(100 * (plan.seed % 100))
    for index in itertools.count(plan.seed):
        node = next(liars if index % 4 == 0 else honest)
        yield next(host for host in hosts if ring.node_of(client_address(host)) == node)


async def _fail_own_nodes(run: Run, plan: Plan, workload: VolunteerWorkload, after: float) -> float:
    """Returns when they failed: infinity in a plan in which they do not."""
    fail = {Shape.OWN_DIE: workload.kill, Shape.OWN_STALL: workload.stall}.get(plan.shape)
    if fail is None:
        return math.inf
    await asyncio.sleep(after)
    start = run.now()
    for node in sorted(plan.nodes_of(OPERATOR)):
        run.truth.faults.append(NodeFault(node, plan.shape, Condition.UNAVAILABLE, start))
        await fail(node)
    return start
