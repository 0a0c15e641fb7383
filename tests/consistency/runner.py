"""Runs one seed: starts the nodes and the target, runs the clients under the schedule, and checks the history."""

from __future__ import annotations

import asyncio
import gc
import multiprocessing
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import product
from random import Random

import uvloop

from consistency.checks import (
    UNOBSERVED_SECONDS,
    Limits,
    check_ejections,
    check_judged,
    check_reads,
    count_exempt,
    turn_seconds,
)
from consistency.distance import at_distances
from consistency.history import Ejection, Exemption, Harm, Violation
from consistency.schedule import Episode, Fault, choose, draw
from consistency.targets import Target
from consistency.truth import Condition, NodeFault
from consistency.workload import Pool, Run, Workload

MAX_ERROR_SHARE = 0.05
"""A run with more errors fails, so that a gateway cannot pass by refusing calls."""

FREEZE_SECONDS = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    workload: Callable[[Run], Workload]
    target: Callable[[Run], Target]
    operations: int = 10_000
    """The least number of operations."""
    duration: float = 30.0
    """The least number of seconds for which the clients run."""
    faults: Sequence[str] | None = None
    """The names of the faults to inject; None: the seed chooses."""
    frequency: int = 1
    """See `schedule.draw`."""
    is_http_only: bool = False
    """No client opens a WebSocket."""
    is_distant: bool = False
    """See `distance.py`."""
    limits: Limits = field(default_factory=Limits)


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    seed: int
    schedule: Sequence[str]
    """Each episode with its times, as it happened."""
    operations: int
    cache_hits: int
    errors: Counter[str]
    ejections: Sequence[Ejection]
    violations: Sequence[Violation]
    harms: Sequence[Violation] = ()
    """Wrong responses and avoidable errors. They do not fail a seed."""
    exempt: Counter[Exemption] = field(default_factory=Counter)
    """Responses that one node would not give, but that the guarantees allow after a node's failure."""

    @property
    def has_too_many_errors(self) -> bool:
        return self.errors.total() > MAX_ERROR_SHARE * self.operations

    @property
    def passed(self) -> bool:
        return not self.violations and not self.has_too_many_errors


async def run_seed(seed: int, options: Options) -> Result:
    """Raises ValueError for an unknown fault."""
    run = Run(seed, options.operations, options.duration, is_http_only=options.is_http_only)
    workload = options.workload(run)
    target = options.target(run)
    run.drained = target.drained
    of_target = list(target.faults())
    if workload.fork is not None:
        of_target += target.fork_faults(partial(_run_on_fork, seed, workload.fork))
    faults = _select(workload.faults(), of_target, seed, options.faults)
    episodes = draw(faults, seed, options.duration, options.frequency)
    schedule: list[str] = []
    async with AsyncExitStack() as stack:
        nodes = at_distances(run, workload.nodes()) if options.is_distant else workload.nodes()
        pool = await stack.enter_async_context(nodes)
        for episode in episodes:
            if episode.seconds is None:
                await stack.enter_async_context(episode.fault.inject(Random(episode.seed)))
                schedule.append(episode.fault.name)
        stack.callback(asyncio.create_task(record_freezes(run, pool)).cancel)
        url = await stack.enter_async_context(target.serve(pool))
        run.start_clients()
        async with asyncio.TaskGroup() as tasks:
            for client in workload.clients(url):
                tasks.create_task(client)
            for episode in episodes:
                if episode.seconds is not None:
                    tasks.create_task(play(episode, run, schedule))
        end = run.now()
        ejections = await target.ejections()
        run.truth.delayed_ejections += await target.delayed_ejections()

    history = workload.history()
    found: list[Violation] = []
    exempt = Counter[Exemption]()
    if ejections is not None:
        limits = replace(options.limits, ejection=options.limits.ejection + turn_seconds(len(pool.nodes)))
        found += check_ejections(ejections, run.truth, limits, end=end)
        exempt += count_exempt(partial(check_ejections, ejections, limits=limits, end=end), run.truth)
        found += check_judged(history, ejections, run.truth)
        _record_ejected_suspects(run, ejections)
        _record_late_ejections(run, ejections)
    found += check_reads(history, run.truth, options.limits)
    exempt += count_exempt(partial(check_reads, history, limits=options.limits), run.truth)
    found += workload.check(options.limits)
    found = [replace(each, seed=seed) for each in found]
    return Result(
        seed=seed,
        schedule=schedule,
        operations=len(history),
        cache_hits=sum(operation.via.endswith("hit") for operation in history),
        errors=Counter(operation.error for operation in history if operation.error is not None),
        ejections=ejections or (),
        violations=[each for each in found if not isinstance(each.guarantee, Harm)],
        harms=[each for each in found if isinstance(each.guarantee, Harm)],
        exempt=exempt,
    )


def run_seeds(cases: Sequence[tuple[int, Options]], jobs: int) -> Iterator[Result]:
    """Run each seed with its options in another process, `jobs` at a time."""
    with ProcessPoolExecutor(jobs, mp_context=multiprocessing.get_context("spawn")) as processes:
        yield from processes.map(run_in_new_loop, *zip(*cases, strict=True))


def run_in_new_loop(seed: int, options: Options) -> Result:
    # A full collection of the history would pause the simulated nodes, which run in this process.
    gc.disable()
    try:
        return uvloop.run(run_seed(seed, options))
    finally:
        gc.enable()
        gc.collect()


def _record_ejected_suspects(run: Run, ejections: Sequence[Ejection]) -> None:
    """A suspect may stay in service, so it excuses nothing until it is ejected."""
    suspects = {fault.node for fault in run.truth.faults if fault.condition is Condition.SUSPECT}
    for ejection in ejections:
        if ejection.for_wrong_data and ejection.node in suspects:
            start = ejection.at - UNOBSERVED_SECONDS
            run.truth.faults.append(NodeFault(ejection.node, "ejected", Condition.UNAVAILABLE, start))


def _record_late_ejections(run: Run, ejections: Sequence[Ejection]) -> None:
    """A daemon that is starting may act on a failed probe only after the node has returned, and has served for a moment.
    The node is then out of service like one that has just died."""
    for ejection, outage in product(ejections, run.truth.outages):
        if ejection.node == outage.node and outage.end < ejection.at <= outage.end + 2 * UNOBSERVED_SECONDS:
            end = ejection.at + UNOBSERVED_SECONDS
            run.truth.faults.append(
                replace(outage, start=ejection.at, end=end, exemption=Exemption.LATE_EJECTION)
            )


async def _run_on_fork(
    seed: int, workload: Callable[[Run], Workload], target: Callable[[Run], Target]
) -> None:
    """Long enough to fill a cache."""
    await run_seed(seed, Options(workload=workload, target=target, operations=1000, duration=12.0, faults=()))


async def record_freezes(run: Run, pool: Pool) -> None:
    """Simulated nodes run in this process. While an overloaded machine stops it, they really are unavailable."""
    while True:
        start = run.now()
        await asyncio.sleep(0.1)
        if run.now() - start > FREEZE_SECONDS:
            for node in pool.nodes:
                run.truth.faults.append(
                    NodeFault(node, "frozen", Condition.UNAVAILABLE, start, run.now(), Exemption.PAUSE)
                )


def _select(
    of_workload: Sequence[Fault], of_target: Sequence[Fault], seed: int, names: Sequence[str] | None
) -> list[Fault]:
    if names is not None:
        known = {fault.name: fault for fault in (*of_workload, *of_target)}
        if unknown := set(names) - known.keys():
            raise ValueError(f"unknown faults: {', '.join(sorted(unknown))}; there are {', '.join(known)}")
        return [known[name] for name in names]
    # Chosen apart, so that a seed has the same faults of nodes with every target.
    chosen = choose(of_workload, seed)
    excluded = {name for fault in chosen for name in fault.excludes}
    return chosen + [fault for fault in choose(of_target, seed) if fault.name not in excluded]


async def play(episode: Episode, run: Run, schedule: list[str]) -> None:
    assert episode.seconds is not None
    await asyncio.sleep(episode.start)
    start = run.now()
    async with episode.fault.inject(Random(episode.seed)):
        await asyncio.sleep(episode.seconds)
    schedule.append(f"{episode.fault.name} {start:.1f}-{run.now():.1f}")
