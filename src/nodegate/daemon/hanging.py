"""Hang detection: notices within two seconds that a node accepts connections but never responds.

Regular probes need several failures, each a full timeout. Here HAProxy's counters reveal a node that has stopped
responding. A single heavy call looks the same, and a client could use that to eject one node after another, so the
suspect gets an immediate cheap probe and only a timeout counts. Then other nodes of the pool (witnesses) are probed
alongside it, because the problem may be in this gateway or the network. Providers meter requests, so their nodes are
not watched, and one is a witness only if there is no other node."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field, replace
from heapq import nlargest
from typing import NamedTuple

from nodegate.base.pace import Sleep
from nodegate.base.process.offload import offload
from nodegate.errors import Malformed, Refused, Unavailable
from nodegate.haproxy.protocol.silence import (
    SHOW_SERVERS,
    NodeActivity,
    parse_activity,
    responses_between,
    silent_nodes,
)
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import (
    Failure,
    FailureKind,
    Intent,
    Node,
    NodeHealth,
    Observation,
    Seconds,
    Snapshot,
)
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.target import subject_of, upstreams_of
from nodegate.planner.upstream import at_verified_url
from nodegate.ports import Clock
from nodegate.settings.sections import Settings

POLL_INTERVAL = 0.4
"""Seconds between polls of HAProxy's counters."""
POLL_INTERVAL_PER_NODE = 0.001
"""In a large fleet, the interval between polls of HAProxy's counters grows to this many seconds times the number of
nodes. Polling 1,000 nodes with all their lanes takes 40 ms of CPU."""
PROBE_TIMEOUT = Seconds(1.0)
"""Minimum timeout of the quick probe, in seconds."""
LATENCY_FACTOR = 4
"""A slow node's timeout is this multiple of its last probe latency: a call on a new TLS 1.2 connection takes four round
trips."""
LATENCY_MARGIN = 0.5
"""Seconds added to the latency-based timeout of a slow node's quick probe, to allow for jitter."""
GRACE_PERIOD = 0.3
"""Extra seconds that a node suspected of hanging gets to respond, after other nodes of its pool have responded."""
PROBE_COOLDOWN = 1.0
"""Seconds before a node that responded may be probed again."""
WITNESSES = 2


async def _ignore(_nodes: Set[str]) -> None:
    """The default for `HangingNodes.suspected`: do nothing."""


class _Serving(NamedTuple):
    node: Node
    health: NodeHealth


@dataclass(eq=False)
class HangingNodes:
    """Detects serving nodes that accept connections but never respond.

    Callbacks:

    - `responds` probes a node at an address, with a timeout.
    - `observed` receives a failed probe result for each hung node.
    - `suspected` receives the ids of the nodes with an unanswered probe, whenever that set changes."""

    runtime: RuntimeSocket
    responds: Callable[[Node, str | None, Seconds], Awaitable[bool]]
    clock: Clock
    snapshot: Callable[[], Snapshot]
    observed: Callable[[Observation], None]
    suspected: Callable[[Set[str]], Awaitable[None]] = _ignore
    _silent: set[str] = field(default_factory=set)
    _known: dict[str, int] = field(default_factory=dict)
    _probing: set[str] = field(default_factory=set)

    async def run(self, sleep: Sleep = asyncio.sleep) -> None:
        before: Mapping[str, NodeActivity] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                now = await self._poll()
                for suspect, others in self._suspects(before, now):
                    tasks.create_task(self._probe(suspect, others))
                before = now
                await sleep(max(POLL_INTERVAL, POLL_INTERVAL_PER_NODE * len(now)))

    async def _poll(self) -> dict[str, NodeActivity]:
        try:
            (reply,) = await self.runtime.send([SHOW_SERVERS])
            return await offload(len(reply), parse_activity, reply)
        except (Unavailable, Refused, Malformed):
            # The reconciler reports an unresponsive HAProxy, and restarts it.
            return {}

    def _suspects(
        self, before: Mapping[str, NodeActivity], now: Mapping[str, NodeActivity]
    ) -> list[tuple[_Serving, list[_Serving]]]:
        """Find the nodes that have stopped responding between two readings of HAProxy's counters. Each is returned with
        its witnesses: the most responsive nodes of its pool, which are probed for comparison."""
        silent = set(silent_nodes(before, now, self._known)) - self._probing
        if not silent:
            return []
        suspects: list[_Serving] = []
        others: defaultdict[str, list[_Serving]] = defaultdict(list)
        metered: dict[str, list[_Serving]] = {}
        for each in self._serving():
            if each.node.paid_plan is not None:
                metered[each.node.pool] = [each]
            elif each.node.id in silent:
                suspects.append(each)
            else:
                others[each.node.pool].append(each)
        witnesses = {
            pool: nlargest(
                WITNESSES, others[pool], key=lambda each: responses_between(before, now, each.node.id)
            )
            or metered.get(pool, [])
            for pool in {suspect.node.pool for suspect in suspects}
        }
        for suspect in suspects:
            self._known[suspect.node.id] = now[suspect.node.id].requests
            self._probing.add(suspect.node.id)
        return [(suspect, witnesses[suspect.node.pool]) for suspect in suspects]

    def _serving(self) -> list[_Serving]:
        snapshot = self.snapshot()
        return [
            _Serving(at_verified_url(node, snapshot.observations.get(node.id)), health)
            for node in snapshot.nodes
            if node.intent is Intent.SERVE
            and (health := snapshot.health.nodes.get(node.id)) is not None
            and health.status.is_healthy
        ]

    async def _probe(self, suspect: _Serving, witnesses: Sequence[_Serving]) -> None:
        """Probe a node that is suspected of hanging. If it times out, it is reported as hung only if one of the
        `witnesses` (other nodes of its pool) responds."""
        node_id = suspect.node.id
        timeout = Seconds(
            max(PROBE_TIMEOUT, LATENCY_FACTOR * (suspect.health.latency or 0.0) + LATENCY_MARGIN)
        )
        try:
            await self._suspect(node_id, is_silent=bool(witnesses))
            if await self.responds(suspect.node, suspect.health.address, timeout):
                await self._suspect(node_id, is_silent=False)
            else:
                # Forget that the node was checked, so that it is probed again for as long as it is silent and serving.
                del self._known[node_id]
                if await self._hangs_alone(suspect, witnesses, timeout):
                    text = f"no response to client requests, or to a probe within {timeout:g} s"
                    failure = Failure(kind=FailureKind.TIMEOUT, text=text)
                    now = self.clock.now()
                    self.observed(
                        Observation(node_id=node_id, at=now, duration=timeout, outcome=failure, hangs=True)
                    )
            await asyncio.sleep(PROBE_COOLDOWN)
        except Unavailable:
            # This machine has failed, not the node. The health probes log such failures.
            self._known.pop(node_id, None)
        finally:
            self._probing.discard(node_id)
        await self._suspect(node_id, is_silent=False)

    async def _suspect(self, node_id: str, *, is_silent: bool) -> None:
        if is_silent != (node_id in self._silent):
            self._silent ^= {node_id}
            with suppress(Unavailable, Refused, Malformed):  # the reconciler reports a failing HAProxy
                await self.suspected(frozenset(self._silent))

    async def _hangs_alone(self, suspect: _Serving, witnesses: Sequence[_Serving], timeout: Seconds) -> bool:
        """Probe the suspected node again, together with the `witnesses` (other nodes of its pool). Returns True if one
        of them responds and the suspected node does not."""
        retry = asyncio.ensure_future(self.responds(suspect.node, suspect.health.address, timeout))
        try:
            probes = (self.responds(each.node, each.health.address, timeout) for each in witnesses)
            if not any(await asyncio.gather(*probes)):
                return False
            async with asyncio.timeout(GRACE_PERIOD):
                return not await retry
        except TimeoutError:
            return True
        finally:
            retry.cancel()
            await asyncio.gather(retry, return_exceptions=True)


CONNECTIONS = 2
"""How many parallel connections are used to probe a node that is suspected of hanging. A lost packet delays a
connection by a second, and the second connection keeps that from causing a timeout."""


class QuickProbe:
    """A quick probe of a node that is suspected of hanging. It opens new connections, because an old one that the node
    has lost would be silent too. `count_calls` gets the calls sent to a node, for its quota."""

    def __init__(self, settings: Settings, count_calls: Callable[[str, int], None] = lambda *_: None) -> None:
        self._count_calls = count_calls
        self._upstreams = upstreams_of(settings)
        self._max_bytes = settings.probe.max_bytes

    async def responds(self, node: Node, address: str | None, within: Seconds) -> bool:
        """Whether a probe of the node ends in anything but a timeout after `within` seconds. `address` is the IP
        address that serves its clients, or None for any. A node that cannot be probed counts as responding. Raises
        Unavailable on a local failure."""
        subject = subject_of(node, self._upstreams)
        if subject.adapter is None or subject.fault:
            return True
        requests = subject.adapter.ask(node, ())
        if not requests:
            return True
        target = replace(subject.target, pinned=node.address or address)
        self._count_calls(node.id, CONNECTIONS * requests[0].calls)
        async with Exchanger(max_bytes=self._max_bytes) as exchanger:
            deadline = Deadline.within(within)
            probes = (exchanger.send(target, requests[0], deadline) for _ in range(CONNECTIONS))
            outcomes = [exchanged.outcome for exchanged in await asyncio.gather(*probes)]
        return not all(
            isinstance(outcome, Failure) and outcome.kind is FailureKind.TIMEOUT for outcome in outcomes
        )
