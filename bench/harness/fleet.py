"""Puts nodes into a gateway's registry."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import aiohttp

from bench.harness.rig import Daemon
from nodegate.daemon.clock import SteadyClock
from nodegate.daemon.state import StateDir
from nodegate.errors import Unavailable
from nodegate.model import Node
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


async def add(daemon: Daemon, nodes: Sequence[Node]) -> None:
    """Add the nodes one by one, as a script would. Raises Unavailable if one is refused."""
    headers = {"Authorization": f"Bearer {(daemon.state / 'token').read_text().strip()}"}
    async with aiohttp.ClientSession(headers=headers) as session:
        for node in nodes:
            document = {"id": node.id, "url": node.url, "kind": node.kind, "pool": node.pool}
            async with session.post(f"{daemon.admin_url}/api/v1/nodes", json=document) as response:
                if response.status != 201:
                    raise Unavailable(f"{node.id} is refused: {await response.text()}")
