"""The daemon's side of audits. It tells the relay which blocks each node has, and collects the results of the relay's
audits."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

import msgspec

from nodegate.components import GatewayContext
from nodegate.kinds import adapter_of, conventions_of
from nodegate.kinds.audits import audits_of
from nodegate.model import BlockParameter, Consensus, Intent, Node, Reading, Snapshot
from nodegate.model.inventory import by_pool
from nodegate.model.suspensions import Lie
from nodegate.model.trust import is_on_probation, owner_of
from nodegate.relay.http.client import Client
from nodegate.trust.audits.messages import BLOCKS, STATE_PATH, AuditedPool, Coverage, Findings
from nodegate.trust.doubts import AuditDoubts
from nodegate.views.nodes import status_of, suspension_of

POLL_INTERVAL = 0.2
IDLE_INTERVAL = 1.0
TIMEOUT = 10.0
"""Seconds that one request to the relay for its audit results may take."""


class Audits:
    """Collects the results of the relay's audits. The callback `report` gets each response that is proven false. The
    attribute `doubts` has the suspicious but unproven results, by pool."""

    def __init__(self, context: GatewayContext, report: Callable[[Lie], None]) -> None:
        self._context = context
        self._report = report
        self.doubts: dict[str, AuditDoubts] = {}

    async def run(self, socket: Path) -> None:
        """Collects findings until cancelled. `socket` is the relay's."""
        context = self._context
        snapshot = None
        pools: dict[str, AuditedPool] = {}
        with closing(Client(socket)) as relay:
            while True:
                if snapshot is not context.snapshot():
                    snapshot = context.snapshot()
                    pools = audited_pools(snapshot)
                self._take(await _exchange(relay, pools) if pools else Findings())
                await context.pace.sleep(POLL_INTERVAL if pools else IDLE_INTERVAL)

    def _take(self, findings: Findings) -> None:
        for lie in findings.lies.values():
            self._report(lie)
        now = self._context.clock.now()
        for pool, counts in findings.counts.items():
            for outcome, count in counts.items():
                self._context.telemetry.audits.labels(pool, outcome.value).inc(count)
            doubts = self.doubts.get(pool, AuditDoubts())
            self.doubts[pool] = doubts.after(
                findings.tallies.get(pool, {}), findings.contested.get(pool, {}), now
            )


async def _exchange(relay: Client, pools: dict[str, AuditedPool]) -> Findings:
    """Send the relay the state of the audited `pools`, and return its audit results. If the relay is down, the results
    are empty; the task that supervises it reports the outage."""
    with suppress(OSError, ValueError):
        async with asyncio.timeout(TIMEOUT):
            state = msgspec.json.encode(pools)
            with await relay.request("PUT", STATE_PATH, [("host", "relay")], state, reuse=False) as reply:
                body = b""
                while chunk := await reply.content.read(2**16):
                    body += chunk
        return msgspec.json.decode(body, type=Findings)
    return Findings()


def audited_pools(snapshot: Snapshot) -> dict[str, AuditedPool]:
    views = {name: view for name, view in snapshot.health.pools.items() if view.trust.owners}
    if not views:
        return {}
    healthy = (node for node in snapshot.nodes if status_of(snapshot, node.id).is_healthy)
    established: dict[str, set[str]] = {}
    for node in snapshot.nodes:
        # Count suspended owners among the pool's established volunteers too. Otherwise each suspension would lower the
        # majority that the remaining dishonest owners need.
        counts = node.intent is Intent.SERVE or suspension_of(node, snapshot) is not None
        if node.is_third_party and not is_on_probation(node) and counts:
            established.setdefault(node.pool, set()).add(owner_of(node))
    return {
        pool: AuditedPool(
            kind=kind,
            chain=views[pool].chain or "",
            method_key=adapter_of(kind).traffic.method_key,
            headers={name.lower(): text for name, text in conventions_of(kind).headers.items()},
            nodes={node.id: _coverage(node, views[pool].consensus, snapshot) for node in nodes},
            established=len(established.get(pool, ())),
        )
        for pool, nodes in by_pool(healthy).items()
        if pool in views and audits_of(kind := nodes[0].kind).rules
    }


def _coverage(node: Node, consensus: Consensus, snapshot: Snapshot) -> Coverage:
    height = snapshot.health.nodes[node.id].height
    last_final = -1
    if height is not None and consensus.finalized and node.id in consensus.verified:
        last_final = min(height, consensus.finalized.height)
    reading = Reading()
    if (observation := snapshot.observations.get(node.id)) and observation.reading:
        reading = observation.reading
    return Coverage(
        height=height,
        last_final=last_final,
        honours_block=consensus.block_parameter.get(node.id) is BlockParameter.HONOURED,
        ignores_block=consensus.ignores_block(node.id),
        pruned=reading.pruned,
        starts=_starts(reading),
        is_provider=node.is_provider,
    )


def _starts(reading: Reading) -> dict[str, int]:
    """The first block that a node keeps of each type of data, such as "receipts". Empty until the probes have found
    where the node's history begins, because it may keep more than they have shown so far."""
    first_block = reading.pruned if reading.first_block is None else reading.first_block
    if first_block is None or reading.may_have_more or reading.history_failed:
        return {}
    starts = {
        BLOCKS: first_block,
        "state": reading.pruned,
        "receipts": reading.first_receipt,
        "indexes": reading.first_indexed,
        "objects": reading.first_object,
    }
    return {data: start for data, start in starts.items() if start is not None}
