"""Tries a kind file on nodes: for `nodegate check`, and before a reload replaces the file."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from nodegate.common.errors import BadDocument, Fault
from nodegate.common.model import Node
from nodegate.common.settings import ProbeSettings
from nodegate.nodes.kinds.files.adapter import FileKind, InspectedValue
from nodegate.nodes.probe.detect import MAX_SAMPLED_NODES
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.once import converse
from nodegate.nodes.probe.target import Subject, Target


async def inspect_node(
    adapter: FileKind, node: Node, target: Target, settings: ProbeSettings
) -> tuple[InspectedValue, ...]:
    """Perform each read of the kind file's `[probe]` on the node. Raises Unavailable if this machine cannot probe."""
    async with Exchanger(max_bytes=settings.max_bytes) as exchanger:
        values, _ = await converse(
            adapter.inspect(), node, exchanger, target, Deadline.within(settings.timeout)
        )
    return values


async def require_readable(
    adapter: FileKind, healthy: Sequence[Subject], chains: Mapping[str, str | None], settings: ProbeSettings
) -> None:
    """Raise BadDocument if each of the first few `healthy` nodes would fail with this adapter: a required read fails,
    or the node seems to be on another chain than its pool. `chains` are by pool."""

    async def faults_of(subject: Subject) -> list[Fault]:
        values = await inspect_node(adapter, subject.node, subject.target, settings)
        faults = [each.fault for each in values if each.fault and not each.optional]
        pool = subject.node.pool
        chain = next((each.value for each in values if each.key == "chain"), None)
        if chain is not None and chains.get(pool) not in {None, chain}:
            message = f"reads {chain!r}, but the pool is on {chains[pool]!r}; if that is intended, set pools.{pool}.chain"
            faults.append(adapter.document.fault(("probe", "chain"), message))
        return faults

    faults = await asyncio.gather(*map(faults_of, healthy[:MAX_SAMPLED_NODES]))
    if faults and all(faults):
        raise BadDocument(faults[0])
