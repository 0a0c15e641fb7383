"""Writes changes to the registry by compare-and-set, and waits until the daemon has seen them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from typing import TypeVar

from nodegate.components import GatewayContext
from nodegate.errors import BadDocument, Conflict, NotFound, Refused
from nodegate.model import Intent, Inventory, Node
from nodegate.model.companions import LABEL, companion_name
from nodegate.model.trust import owner_of
from nodegate.monitoring.telemetry.logs import LogEvent, record
from nodegate.nodes.records.node import document_of, new_node, revise
from nodegate.nodes.records.pools import conflicts
from nodegate.nodes.sources.registry import NOT_REMOVABLE
from nodegate.ports import Registry
from nodegate.settings.ownership import label_faults

log = logging.getLogger("nodegate.api")
T = TypeVar("T")

MAX_ATTEMPTS = 5
"""Compare-and-set attempts. Five conflicts mean too many concurrent writers, which the caller should know."""

COMMAND = "by command"
"""The default actor in the log: whoever holds the admin token."""

POLL_INTERVAL = 0.02
"""Seconds between two checks of the snapshot while waiting for a change to be seen."""


async def declare(context: GatewayContext, fields: Mapping[str, object], *, by: str = COMMAND) -> Node:
    """Store a new node; `by` names the actor in the log. Raises BadDocument, Conflict for a taken id, Unavailable."""
    node = new_node(fields)
    inventory = await context.registry.read()
    taken = next((other for other in inventory.nodes if other.id == node.id), None)
    if taken is not None:
        if taken.intent is Intent.REMOVE:
            reason = "is being removed"
        else:
            reason = f"is taken by {taken.url}"
        raise Conflict(f"the id {node.id!r} {reason}; give this node another `id`")
    _check_pool_conflicts(node, inventory, context)
    _check_labels(node, inventory)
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
    """Change fields of a node in the registry. If `version` is given, the record must still have that version. `by`
    names the actor in the log.

    Raises NotFound, BadDocument or Unavailable. Raises Refused for a change that is reserved to nodegate.toml, and
    Conflict if the version differs or concurrent writers win every attempt.
    """

    async def write(node: Node, inventory: Inventory) -> Node:
        revised = revise(node, changes)
        if revised == node:
            # Nothing seems to need changing. Make sure that the record is current, or a stale read could report success
            # for a change that was never made.
            if context.require_current is not None:
                await context.require_current(node_id)
            return node
        _must_not_remove_declared(revised)
        _check_pool_conflicts(revised, inventory, context)
        if revised.labels != node.labels:
            _check_labels(revised, inventory)
        stored = await context.registry.put(revised)
        log_change(node_id, {name: document_of(stored).get(name) for name in changes}, by=by)
        return stored

    changed = await write_with_retry(context.registry, node_id, write, version)
    if changes.get("intent") == Intent.SERVE and changed.is_third_party and context.suspensions is not None:
        await context.suspensions.lift(owner_of(changed))
    return changed


async def forget(context: GatewayContext, node_id: str, version: int | None) -> None:
    """Delete a node's record at once, without draining the node. Raises NotFound or Unavailable; Refused if
    nodegate.toml declares the node; and Conflict if the record does not have the given `version`."""

    async def write(node: Node, inventory: Inventory) -> None:
        _must_not_remove_declared(replace(node, intent=Intent.REMOVE))
        await context.registry.delete(node_id, node.version)
        log_change(node_id, {"forgotten": True})

    await write_with_retry(context.registry, node_id, write, version)


async def write_with_retry(
    registry: Registry,
    node_id: str,
    write: Callable[[Node, Inventory], Awaitable[T]],
    version: int | None = None,
) -> T:
    """Call `write` with the node's current record, retrying on conflicts. Raises NotFound, and Conflict if all attempts
    fail or the record does not have the requested `version`."""
    for _ in range(MAX_ATTEMPTS):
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
    raise Conflict(f"others kept changing {node_id!r} at the same time; check it and try again")


async def wait_for_inventory(
    context: GatewayContext, condition: Callable[[Inventory], bool], *, within: float
) -> bool:
    """Wait until the daemon's inventory meets `condition`; False when that takes over `within` seconds."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + within
    while True:
        inventory = context.snapshot().inventory
        if inventory is not None and condition(inventory):
            return True
        if loop.time() >= deadline:
            return False
        await asyncio.sleep(POLL_INTERVAL)


async def wait_until_applied(context: GatewayContext, node: Node, *, within: float) -> None:
    """Wait at most `within` seconds until the daemon has read this version of the node's record from the registry."""
    await wait_for_inventory(context, lambda inventory: inventory.index >= node.version, within=within)


def require_node(nodes: Sequence[Node], node_id: str) -> Node:
    """The node with that id. Raises NotFound."""
    for node in nodes:
        if node.id == node_id:
            return node
    for node in nodes:
        if LABEL in node.labels and companion_name(node.id) == node_id:
            raise NotFound(f"{node_id!r} has no record: it is the gRPC of {node.id!r}, and follows that node")
    raise NotFound(f"there is no node {node_id!r}")


def _must_not_remove_declared(node: Node) -> None:
    if node.source in NOT_REMOVABLE and node.intent is Intent.REMOVE:
        raise Refused(f"{node.id!r} {NOT_REMOVABLE[node.source]}")


def _check_pool_conflicts(node: Node, inventory: Inventory, context: GatewayContext) -> None:
    fault = conflicts(node, inventory, context.settings)
    if fault is not None:
        raise BadDocument([fault])


def _check_labels(node: Node, inventory: Inventory) -> None:
    for fault in label_faults([node], (other for other in inventory.nodes if other.id != node.id)):
        raise BadDocument.at("node", fault.message, key="labels")


def log_intent(text: str, *, log: logging.Logger = log, **fields: object) -> None:
    """Log an operator's action."""
    record(log, logging.INFO, LogEvent.INTENT, text, **fields)


def log_change(node_id: str, changes: Mapping[str, object], *, by: str = COMMAND) -> None:
    """Log a change and its actor. The registry change itself triggers reconciliation where needed."""
    log_intent(f"{node_id} was changed {by}", node=node_id, changes=dict(changes))
