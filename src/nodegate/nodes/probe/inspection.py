"""Tests a kind file, which defines a kind of node and its probe, against real nodes. This is used by `nodegate check`,
and before a reload activates a changed kind file."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from nodegate.errors import BadDocument, Fault
from nodegate.kinds.files.adapter import FileKind, InspectedValue
from nodegate.model import Node
from nodegate.nodes.probe.detect import MAX_SAMPLED_NODES
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.once import converse
from nodegate.nodes.probe.target import Subject, Target
from nodegate.settings.sections import ProbeSettings


async def inspect_node(
    adapter: FileKind, node: Node, target: Target, settings: ProbeSettings
) -> tuple[InspectedValue, ...]:
    """Fetch from the node each value that the `[probe]` section of a kind's definition file (`adapter`) declares.
    Raises Unavailable if this machine cannot probe."""
    async with Exchanger(max_bytes=settings.max_bytes) as exchanger:
        values, _ = await converse(
            adapter.inspect(), node, exchanger, target, Deadline.within(settings.timeout)
        )
    return values


async def require_readable(
    adapter: FileKind, healthy: Sequence[Subject], chains: Mapping[str, str | None], settings: ProbeSettings
) -> None:
    """Test a kind's definition file (`adapter`) on the first few `healthy` nodes, and raise BadDocument if it fails on
    all of them.

    It fails on a node if a required value cannot be read, or if it reads another chain than that of the node's pool.
    `chains` maps each pool's name to its chain.
    """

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
