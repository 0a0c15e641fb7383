"""Notices within two seconds that a node hangs: its process is there, takes connections, and answers nothing.

Regular probes need several failures, each of which takes a whole time-out. Here HAProxy's counters tell of a node
that gives no answers. A single heavy call looks the same, and a client could take out one node after the other with
it. So the node is asked something cheap at once, and only its silence counts. Then others of the pool are asked
beside it: the fault may be this gateway's own, or a network's. Providers count questions: their nodes are not
watched, and one of them is asked only where there is no other node."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field, replace
from heapq import nlargest
from typing import NamedTuple

from nodegate.common.errors import Malformed, Refused, Unavailable
from nodegate.common.model import Failure, FailureKind, Intent, Node, Observation, Seconds, Snapshot, Verdict
from nodegate.common.ports import Clock
from nodegate.common.settings import Settings
from nodegate.haproxy.protocol.silence import SHOW_SERVERS, Work, answered, read_work, silent_nodes
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.target import subject_of, upstreams_of

EVERY = 0.4
"""Seconds between two looks at HAProxy's counters."""
FOR_EACH = 0.001
"""The same for each node, where there are many: a look at 1,000 with all their lanes takes 40 ms of CPU."""
PATIENCE = Seconds(1.0)
"""Seconds that a node has for the quick question."""
USUAL = 4
"""A slow node has this many times the latency that it had in its last probe."""
LONGER = 0.3
"""Seconds that it has more than the others when it is asked beside them."""
AGAIN = 1.0
"""Seconds until a node that does answer may be asked again."""
WITNESSES = 2


async def _ignore(_nodes: Set[str]) -> None:
    """Nobody needs to know."""


class _Serving(NamedTuple):
    node: Node
    verdict: Verdict


@dataclass(eq=False)
class HangingNodes:
    """Watches the nodes that serve. `answers` asks one of them, at an address, for so many seconds; `observed` gets an
    observation of each one that hangs. `suspected` gets the nodes that have not responded to their question, whenever that changes."""

    runtime: RuntimeSocket
    answers: Callable[[Node, str | None, Seconds], Awaitable[bool]]
    clock: Clock
    snapshot: Callable[[], Snapshot]
    observed: Callable[[Observation], None]
    suspected: Callable[[Set[str]], Awaitable[None]] = _ignore
    _silent: set[str] = field(default_factory=set)
    _known: dict[str, int] = field(default_factory=dict)
    _asked: set[str] = field(default_factory=set)

    async def run(self) -> None:
        """Watch for ever."""
        before: Mapping[str, Work] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                now = await self._look()
                for suspect, others in self._suspects(before, now):
                    tasks.create_task(self._ask(suspect, others))
                before = now
                await asyncio.sleep(max(EVERY, FOR_EACH * len(now)))

    async def _look(self) -> dict[str, Work]:
        try:
            (reply,) = await self.runtime.send([SHOW_SERVERS])
            return await asyncio.to_thread(read_work, reply)
        except (Unavailable, Refused, Malformed):  # the next pass says it, and starts HAProxy again
            return {}

    def _suspects(
        self, before: Mapping[str, Work], now: Mapping[str, Work]
    ) -> list[tuple[_Serving, list[_Serving]]]:
        """The nodes to ask now, each with those of its pool that seem to work best."""
        silent = set(silent_nodes(before, now, self._known)) - self._asked
        if not silent:
            return []
        suspects: list[_Serving] = []
        others: defaultdict[str, list[_Serving]] = defaultdict(list)
        sold: dict[str, list[_Serving]] = {}
        for each in self._serving():
            if each.node.provider is not None:
                sold[each.node.pool] = [each]
            else:
                (suspects if each.node.id in silent else others[each.node.pool]).append(each)
        witnesses = {
            pool: nlargest(WITNESSES, others[pool], key=lambda each: answered(before, now, each.node.id))
            or sold.get(pool, [])
            for pool in {suspect.node.pool for suspect in suspects}
        }
        for suspect in suspects:
            self._known[suspect.node.id] = now[suspect.node.id].requests
            self._asked.add(suspect.node.id)
        return [(suspect, witnesses[suspect.node.pool]) for suspect in suspects]

    def _serving(self) -> list[_Serving]:
        snapshot = self.snapshot()
        return [
            _Serving(node, verdict)
            for node in snapshot.nodes
            if node.intent is Intent.SERVE
            and (verdict := snapshot.judgement.verdicts.get(node.id)) is not None
            and verdict.status.is_healthy
        ]

    async def _ask(self, suspect: _Serving, others: Sequence[_Serving]) -> None:
        """Ask the node and, if it is silent, the others: without an answer of theirs that means nothing."""
        node_id = suspect.node.id
        patience = Seconds(max(PATIENCE, USUAL * (suspect.verdict.latency or 0.0)))
        try:
            await self._suspect(node_id, is_silent=bool(others))
            if await self.answers(suspect.node, suspect.verdict.address, patience):
                await self._suspect(node_id, is_silent=False)
            else:
                del self._known[node_id]  # it is asked again for as long as it is silent and serves
                if await self._is_alone(suspect, others, patience):
                    text = f"clients' requests have no answer, and a probe had none within {patience:g} s"
                    failure, now = Failure(kind=FailureKind.TIMEOUT, text=text), self.clock.now()
                    self.observed(
                        Observation(node_id=node_id, at=now, duration=patience, outcome=failure, hangs=True)
                    )
            await asyncio.sleep(AGAIN)
        except Unavailable:  # this machine cannot ask, which regular probes say in the log
            self._known.pop(node_id, None)
        finally:
            self._asked.discard(node_id)
        await self._suspect(node_id, is_silent=False)

    async def _suspect(self, node_id: str, *, is_silent: bool) -> None:
        if is_silent != (node_id in self._silent):
            self._silent ^= {node_id}
            with suppress(Unavailable, Refused, Malformed):  # the next pass reports it
                await self.suspected(frozenset(self._silent))

    async def _is_alone(self, suspect: _Serving, others: Sequence[_Serving], patience: Seconds) -> bool:
        """Whether others answer now, and the suspect still does not."""
        once_more = asyncio.ensure_future(self.answers(suspect.node, suspect.verdict.address, patience))
        try:
            asked = (self.answers(each.node, each.verdict.address, patience) for each in others)
            if not any(await asyncio.gather(*asked)):
                return False
            async with asyncio.timeout(LONGER):
                return not await once_more
        except TimeoutError:
            return True
        finally:
            once_more.cancel()
            await asyncio.gather(once_more, return_exceptions=True)


CONNECTIONS = 2
"""Connections that are tried at the same time: a lost packet costs one of them a second."""


class QuickProbe:
    """Asks the first question of a node's kind."""

    def __init__(self, settings: Settings) -> None:
        self._upstreams, self._max_bytes = upstreams_of(settings), settings.probe.max_bytes

    async def answers(self, node: Node, address: str | None, within: Seconds) -> bool:
        """Whether anything comes back within so many seconds, from the `address` that serves (None: any of the
        node's). A node that cannot be asked is not blamed. Raises Unavailable when this machine cannot ask."""
        subject = subject_of(node, self._upstreams)
        questions = () if subject.adapter is None or subject.fault else subject.adapter.ask(node, ())
        if not questions:
            return True
        target = replace(subject.target, pinned=node.address or address)
        async with Exchanger(max_bytes=self._max_bytes) as exchanger:
            deadline = Deadline.within(within)
            asked = (exchanger.ask(target, questions[0], deadline) for _ in range(CONNECTIONS))
            outcomes = [exchanged.outcome for exchanged in await asyncio.gather(*asked)]
        return not all(
            isinstance(outcome, Failure) and outcome.kind is FailureKind.TIMEOUT for outcome in outcomes
        )
