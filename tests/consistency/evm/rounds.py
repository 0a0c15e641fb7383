"""Runs the comparison of nodes under a seed's faults, in virtual time and without a gateway.

A seed takes a fraction of a second and always has the same result, so thousands of them can search for a wrong or late
ejection that a real run would show only once."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from random import Random
from typing import Any, TypeVar

from consistency.checks import Limits, check_ejections
from consistency.evm.faults import all_faults
from consistency.evm.network import Network
from consistency.evm.node import FINALITY_DEPTH, Node
from consistency.evm.server import response_to
from consistency.evm.transactions import CHAIN_ID
from consistency.history import Ejection, Violation
from consistency.runner import play
from consistency.schedule import choose, draw
from consistency.workload import Run
from nodegate import model
from nodegate.daemon.consensus import TICK_INTERVAL
from nodegate.health.consensus.pool import Round
from nodegate.health.consensus.schedule import Candidate
from nodegate.kinds.adapter import Conversation
from support.daemon.consensus import PROBE_INTERVAL, converse
from support.daemon.links import checked_pool, reconcile

DURATION = 30.0
WARM_UP = 3.0
"""Seconds before the first transient fault, as a gateway takes to become ready."""

MAX_LATENCY = 0.1
"""Seconds until a node responds. A reorg can therefore fall between the steps of a round."""

_AVAILABILITY_FAULTS = ("dying-node", "stalled-node", "failing-node", "broken-responses")
"""Health checks take these nodes out, and they do not run here."""

_T = TypeVar("_T")


def check_rounds(seed: int, frequency: int = 1, limits: Limits | None = None) -> list[Violation]:
    """The violations of "Ejection needs proof" with this seed. See `schedule.draw` for `frequency`."""
    with asyncio.Runner(loop_factory=_VirtualTimeLoop) as runner:
        return runner.run(_run(seed, frequency, limits or Limits()))


async def _run(seed: int, frequency: int, limits: Limits) -> list[Violation]:
    run = Run(seed, 0, DURATION, clock=asyncio.get_running_loop().time)
    network = Network(run)
    network.chain.has_small_blocks = True  # sizes do not matter without a transport
    comparison = _Comparison(network)
    faults = [each for each in choose(all_faults(network), seed) if each.name not in _AVAILABILITY_FAULTS]
    episodes = draw(faults, seed, DURATION, frequency)
    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        for episode in episodes:
            if episode.seconds is None:
                await stack.enter_async_context(episode.fault.inject(Random(episode.seed)))
        for loop in (network.produce(), *map(comparison.probe, network.nodes), comparison.run_rounds()):
            stack.callback(tasks.create_task(loop).cancel)
        await asyncio.sleep(WARM_UP)
        run.start_clients()
        transient = [play(episode, run, []) for episode in episodes if episode.seconds is not None]
        await asyncio.gather(asyncio.sleep(DURATION), *transient)
    return list(check_ejections(comparison.ejections, run.truth, limits, end=run.now()))


class _Comparison:
    """Probes and compares the nodes as the daemon does, and is the pool's link to them."""

    def __init__(self, network: Network) -> None:
        self.ejections: list[Ejection] = []
        self._network = network
        self._random = network.run.random("comparison")
        self._nodes = {node.name: node for node in network.nodes}
        self._candidates: dict[str, Candidate] = {}
        self._pool = checked_pool("evm", self, finality_depth=FINALITY_DEPTH)

    async def probe(self, node: Node) -> None:
        declared = model.Node(id=node.name, url=f"http://{node.name}", kind="evm")
        delay = self._random.uniform(0.0, PROBE_INTERVAL)
        while True:
            head = node.view.head
            reading = model.Reading(height=head.number, hashes=(head.hash, head.header["parentHash"]))
            self._candidates[node.name] = Candidate(declared, reading, head.number)
            await asyncio.sleep(delay)
            delay = PROBE_INTERVAL

    async def run_rounds(self) -> None:
        view = model.PoolView(pool="main", chain=str(CHAIN_ID), step=model.Seconds(self._network.block_time))
        while True:
            reconcile(self._pool, list(self._candidates.values()), view)
            if self._candidates and (planned := self._pool.next_round(self.now())):
                await self._run_round(planned)
            await asyncio.sleep(TICK_INTERVAL)

    async def _run_round(self, planned: Round) -> None:
        before = self._pool.state
        await self._pool.run_round(planned)
        now = self._network.run.now()
        for (name, _), dispute in self._pool.state.disputes.open.items():
            if dispute.ejects and name not in before.disputes.ejected:
                self.ejections.append(
                    Ejection(node=name, at=now, reason=dispute.mismatch.text, for_wrong_data=True)
                )

    def now(self) -> model.Instant:
        return model.Instant(self._network.run.now())

    async def ask_all(
        self, members: Sequence[Candidate], conversation: Callable[[Candidate, model.Node], Conversation[_T]]
    ) -> dict[str, _T]:
        async def ask(member: Candidate) -> tuple[str, _T]:
            name = member.node.id
            await asyncio.sleep(self._random.uniform(0.0, MAX_LATENCY))
            respond = partial(response_to, handler=self._nodes[name].call)
            return name, converse(conversation(member, member.node), respond)

        return dict(await asyncio.gather(*map(ask, members)))


class _VirtualClock(selectors.SelectSelector):
    """A selector that advances its time instead of waiting."""

    now = 0.0

    def select(self, timeout: float | None = None) -> Sequence[Any]:
        assert timeout is not None, "all tasks wait, and no timer is set"
        self.now += timeout
        return []


class _VirtualTimeLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self._clock = _VirtualClock()
        super().__init__(self._clock)

    def time(self) -> float:
        return self._clock.now
