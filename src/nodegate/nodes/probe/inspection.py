"""Tries a kind file on nodes: for `nodegate check`, and before a reload replaces the file."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from nodegate.common.errors import BadDocument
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
    """What each key of the file's `[probe]` reads from the node. Raises Unavailable if this machine cannot probe."""
    async with Exchanger(max_bytes=settings.max_bytes) as exchanger:
        values, _ = await converse(
            adapter.inspect(), node, exchanger, target, Deadline.within(settings.timeout)
        )
    return values


async def require_readable(adapter: FileKind, healthy: Sequence[Subject], settings: ProbeSettings) -> None:
    """Raise BadDocument if a required read fails on each of the first few `healthy` nodes."""
    results = await asyncio.gather(
        *(inspect_node(adapter, each.node, each.target, settings) for each in healthy[:MAX_SAMPLED_NODES])
    )
    faults = [[each.fault for each in values if each.fault and not each.optional] for values in results]
    if faults and all(faults):
        raise BadDocument(faults[0])
