"""Writes changes to the registry by compare-and-set, and waits until the daemon has seen them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from typing import TypeVar

from nodegate.common.errors import BadDocument, Conflict, NotFound, Refused
from nodegate.common.model import Intent, Inventory, Node
from nodegate.common.ports import Registry
from nodegate.context import GatewayContext
from nodegate.monitoring.telemetry.logs import LogEvent, record
from nodegate.nodes.registry.records.node import document_of, new_node, revise
from nodegate.nodes.registry.records.pools import conflicts
from nodegate.nodes.sources.registry import CANNOT_GO

log = logging.getLogger("nodegate.api")
T = TypeVar("T")

TRIES = 5
"""Attempts when somebody else writes at the same time. After five lost ones there are too many writers, which the caller
should know."""

COMMAND = "by command"
"""Who changed a node, as the log says it, unless the caller knows better: whoever holds the admin API's token."""

GLANCE = 0.02
"""Seconds between two checks of the snapshot while waiting for a change to be seen."""


async def declare(context: GatewayContext, fields: Mapping[str, object], *, by: str = COMMAND) -> Node:
    """Store a new node; `by` says in the log who wanted it. Raises BadDocument, Conflict for a taken id, Unavailable."""
    node = new_node(fields)
    inventory = await context.registry.read()
    taken = next((other for other in inventory.nodes if other.id == node.id), None)
    if taken is not None:
        words = "is being removed" if taken.intent is Intent.REMOVE else f"is taken by {taken.url}"
        raise Conflict(f"the id {node.id!r} {words}; give this node another `id`")
    _must_fit(node, inventory, context)
    stored = await context.registry.put(node)
    log_change(stored.id, {"url": stored.url, "kind": stored.kind, "pool": stored.pool}, by=by)
    return stored


async def change(
    context: GatewayContext,
    node_id: str,
    changes: Mapping[str, object],
    version: int | None,
    *,
    by: str = COMMAND,
) -> Node:
    """Change some fields of a node, with `version` only if its record still has that. `by` is as in `declare`.

    Raises NotFound, BadDocument, Refused for what nodegate.toml declares, Unavailable; Conflict when the
    version differs or other writers win all tries.
    """

    async def write(node: Node, inventory: Inventory) -> Node:
        revised = revise(node, changes)
        if revised == node:
            return node
        _must_not_remove_declared(revised)
        _must_fit(revised, inventory, context)
        stored = await context.registry.put(revised)
        log_change(node_id, {name: document_of(stored).get(name) for name in changes}, by=by)
        return stored

    return await written(context.registry, node_id, write, version)


async def forget(context: GatewayContext, node_id: str, version: int | None) -> None:
    """Delete a node's record at once. Raises as `change`."""

    async def write(node: Node, inventory: Inventory) -> None:
        _must_not_remove_declared(replace(node, intent=Intent.REMOVE))
        await context.registry.delete(node_id, node.version)
        log_change(node_id, {"forgotten": True})

    await written(context.registry, node_id, write, version)


async def written(
    registry: Registry, node_id: str, write: Callable[[Node, Inventory], Awaitable[T]], version: int | None = None
) -> T:  # fmt: skip
    """What `write` does with the node's record as it is now, again as long as other writers are quicker. Raises NotFound, and
    Conflict when they win all tries, or the record has not the `version` that was asked for."""
    for _ in range(TRIES):
        inventory = await registry.read()
        node = require_node(inventory.nodes, node_id)
        if version is not None and node.version != version:
            raise Conflict(f"{node_id!r} has version {node.version} now, not {version}: somebody changed it")
        try:
            return await write(node, inventory)
        except Conflict:
            if version is not None:
                raise
    for fault in inventory.faults:
        if fault.startswith(f"record of node {node_id!r} "):
            raise Conflict(f"{node_id!r} cannot be changed while its record cannot be read: {fault}")
    raise Conflict(f"others kept changing {node_id!r} at the same time; look at it and try again")


async def seen(context: GatewayContext, condition: Callable[[Inventory], bool], *, within: float) -> bool:
    """Wait until the daemon's inventory meets `condition`; False when that takes over `within` seconds."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + within
    while True:
        inventory = context.snapshot().inventory
        if inventory is not None and condition(inventory):
            return True
        if loop.time() >= deadline:
            return False
        await asyncio.sleep(GLANCE)


async def applied(context: GatewayContext, node: Node, *, within: float) -> None:
    """Wait until the daemon's inventory is at least as new as the node's record."""
    await seen(context, lambda inventory: inventory.index >= node.version, within=within)


def require_node(nodes: Iterable[Node], node_id: str) -> Node:
    """The node with that id. Raises NotFound."""
    node = next((node for node in nodes if node.id == node_id), None)
    if node is None:
        raise NotFound(f"there is no node {node_id!r}")
    return node


def _must_not_remove_declared(node: Node) -> None:
    if node.source in CANNOT_GO and node.intent is Intent.REMOVE:
        raise Refused(f"{node.id!r} {CANNOT_GO[node.source]}")


def _must_fit(node: Node, inventory: Inventory, context: GatewayContext) -> None:
    fault = conflicts(node, inventory, context.settings)
    if fault is not None:
        raise BadDocument([fault])


def log_intent(text: str, *, log: logging.Logger = log, **fields: object) -> None:
    """Log what somebody wanted."""
    record(log, logging.INFO, LogEvent.INTENT, text, **fields)


def log_change(node_id: str, changes: Mapping[str, object], *, by: str = COMMAND) -> None:
    """Log what was written, and who wanted it. That the registry has changed asks for the pass, where one is needed."""
    log_intent(f"{node_id} was changed {by}", node=node_id, changes=dict(changes))
