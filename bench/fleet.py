"""Pre-populates a gateway's registry."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from nodegate.common.model import Node
from nodegate.gateway.daemon.clock import SteadyClock
from nodegate.gateway.daemon.state import StateDir
from nodegate.nodes.registry.embedded.registry import SqliteRegistry


async def declare(state: Path, nodes: Sequence[Node]) -> None:
    """Put the nodes into the registry of a state directory that no daemon runs on yet."""
    directory = StateDir(state)
    directory.prepare()
    registry = SqliteRegistry(directory.registry, SteadyClock())
    try:
        await registry.put_all(nodes)
    finally:
        await registry.close()
