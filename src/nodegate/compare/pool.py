"""Prepares the comparison of one pool: which nodes are asked, and as whose client the gateway is."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace

from nodegate.base.files.text import UnusableFile
from nodegate.compare.callers import MAX_RESPONSE_BYTES, Caller, Pace, clients_by_node
from nodegate.compare.calls import Call, calls_of, heights_to_try
from nodegate.compare.outcomes import Reference
from nodegate.compare.run import OTHER, Report, Run
from nodegate.compare.transports import Protocol
from nodegate.errors import Malformed, Unavailable
from nodegate.kinds import adapter_of, conventions_of
from nodegate.kinds.reads import reads_of
from nodegate.model import Secret, Status
from nodegate.nodes.probe.exchange import Exchanger
from nodegate.nodes.probe.target import Target, Upstream
from nodegate.nodes.registry.keys import read_key
from nodegate.planner.upstream import without_key
from nodegate.policy.values import Policy
from nodegate.views.models import NodeDetail, NodeRow, PoolRow
from nodegate.views.nodes import record_of

MAX_NODES = 10
"""The most nodes that are compared unless the operator names them. Each one adds four calls for every read."""


def chosen_nodes(rows: Sequence[NodeRow], notes: list[str], *, providers: bool) -> list[NodeRow]:
    """The nodes to compare if the operator names none. `notes` gets what was left out."""
    up = [row for row in rows if row.serving and row.status is not Status.DOWN]
    if out := [row.id for row in rows if not row.serving or row.status is Status.DOWN]:
        notes.append(f"out of service: {', '.join(out)}. Calls that may need their history are refused")
    if metered := [row.id for row in up if not providers and record_of(row).paid_plan]:
        notes.append(f"spared, because they count calls: {', '.join(metered)}; --providers includes them")
    ranked = sorted((row for row in up if row.id not in metered), key=lambda row: sum(_limits(row)))
    if len(ranked) > MAX_NODES:
        notes.append(f"{MAX_NODES} of {len(ranked)} nodes were compared; --node chooses others")
        # Nodes with the longest and the shortest histories differ most.
        del ranked[MAX_NODES // 2 : -MAX_NODES // 2]
    return ranked


def _limits(row: NodeRow) -> list[int]:
    """The heights at which the parts of a node's history begin."""
    firsts = (row.first_block, row.first_object, row.first_indexed, row.first_state, row.first_blob)
    return [each for each in (*firsts, row.first_receipt, row.first_log, row.pruned) if each]


@dataclass(frozen=True, slots=True, kw_only=True)
class Pool:
    """A pool as its gateway describes it, with the `nodes` to compare. `other` is another gateway for it."""

    row: PoolRow
    policy: Policy
    nodes: Sequence[NodeDetail]
    upstream: Upstream | None
    gateway: Target
    other: Target | None

    async def compare(self, report: Report, rate: float, progress: Callable[[int, int], None]) -> None:
        """Fill in the report. Raises Unavailable if the gateway does not serve the pool to this machine."""
        kind, reads = report.kind, reads_of(report.kind)
        if (cheap := next(iter(calls_of(reads, self.policy, [{}])), None)) is None:
            report.notes.append("the policy describes no read that could be sent")
            return
        protocol = Protocol(
            policy=self.policy, traffic=adapter_of(kind).traffic, headers=conventions_of(kind).headers
        )
        async with AsyncExitStack() as stack:
            exchanger = await stack.enter_async_context(Exchanger(max_bytes=MAX_RESPONSE_BYTES))
            gateway = Caller(protocol, Pace(rate), exchanger, self.gateway)
            if not (nodes := await self._reachable(gateway, cheap, report.notes)):
                return
            report.nodes = [node.name for node in nodes]
            if self.other is not None:
                other = replace(gateway, target=self.other)
                if error := await other.error_of(cheap):
                    raise Unavailable(f"{OTHER} does not serve: {error}")
                nodes[Reference(OTHER, pruned=max(node.pruned for node in nodes) + 1)] = other
            clients = await self._clients(gateway, cheap, report, stack)
            report.clients = list(clients)
            run = Run(
                report=report, policy=self.policy, chain=self.row.chain or "", nodes=nodes, clients=clients
            )
            head = self.row.height or 0
            limits = (height for row in self.nodes for height in _limits(row))
            await run.complete(head, heights_to_try(head, limits), progress)

    async def _reachable(self, gateway: Caller, cheap: Call, notes: list[str]) -> dict[Reference, Caller]:
        nodes = {}
        for row in self.nodes:
            # Take the address that probes have verified, because a volunteer's name may since lead to any machine.
            node = replace(record_of(row), address=row.address or row.pinned_address)
            try:
                node = replace(node, secret=Secret(value=read_key(node.key or "", os.environ)))
                caller = replace(gateway, target=Target.of(node, self.upstream))
                error = await caller.error_of(cheap)
            except (UnusableFile, Malformed) as fault:
                error = str(fault)
            if error:
                notes.append(f"{row.id} was left out: {without_key(error, node)}")
            else:
                app = row.observed.app if row.observed else None
                nodes[Reference(row.id, app, not node.is_third_party, sum(_limits(row)))] = caller
        return nodes

    async def _clients(
        self, gateway: Caller, cheap: Call, report: Report, stack: AsyncExitStack
    ) -> dict[str, Caller]:
        serving = (
            row for row in self.nodes if row.serving and row.weight and not (row.standby or row.deprioritised)
        )
        homes = [row for row in serving if row.id in report.nodes]
        names = {name: row.id for row in homes for name in (row.id, row.alias) if name}
        clients = await clients_by_node(gateway, cheap, names, self.row.nodes, stack)
        if not clients and (error := await gateway.error_of(cheap)):
            raise Unavailable(
                f"the gateway does not serve the pool {self.row.name}: {error}; see --url and --key"
            )
        if missing := [row.id for row in homes if row.id not in clients]:
            reason = "that needs the gateway's machine, the header that names the node, and no secret API key"
            report.notes.append(f"no client of {', '.join(missing)} was found: {reason}")
        if idle := [name for name in report.nodes if name not in names]:
            report.notes.append(f"on standby or deprioritised, and so without clients: {', '.join(idle)}")
        return clients or {"any node": gateway}
