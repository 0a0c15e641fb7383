"""The dashboard's actions on a node's neighbours. Each is recorded in the audit log."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from nodegate.components import GatewayContext
from nodegate.errors import Refused, Unavailable
from nodegate.model import Node, Snapshot
from nodegate.monitoring.telemetry.events import Kind
from nodegate.nodes.neighbours import clients, own
from nodegate.nodes.neighbours.values import (
    UNRESOLVED,
    NodeKind,
    peer_address,
    survives_restart,
    validate_uris,
)
from nodegate.web.api.intents import require_node
from nodegate.web.dashboard.actions import ActionResult


def verified_address(snapshot: Snapshot, node_id: str) -> str | None:
    health = snapshot.health.nodes.get(node_id)
    return None if health is None else health.address


async def client_of(context: GatewayContext, node: Node) -> clients.Node:
    return await own.client_for(node, context.settings, verified_address(context.snapshot(), node.id))


def is_lasting(snapshot: Snapshot, node: Node) -> bool:
    """Whether a change of this IRI or HORNET node's neighbours survives its restart."""
    observation = snapshot.observations.get(node.id)
    reading = observation and observation.last_reading
    return survives_restart(NodeKind(node.kind), reading.app if reading else None)


async def add(context: GatewayContext, node_id: str, address: str, alias: str = "") -> ActionResult:
    """Add a neighbour to an IRI or HORNET node, or update the address of an existing HORNET peer. Raises NotFound for
    an unknown node, BadDocument for an invalid address, and any error from the node's API."""
    node = require_node(context.snapshot().nodes, node_id)
    client = await client_of(context, node)
    (uri,) = validate_uris(NodeKind(node.kind), [address.strip()], to_add=True, origin="address")
    async with _audited_if_unknown(context, Kind.NEIGHBOUR_ADDED, node, uri):
        (addition,) = await client.add([uri], alias)
    if not addition.is_new:
        return ActionResult(text=f"{uri} is already a neighbour of {node.id}")
    text = _record(context, Kind.NEIGHBOUR_ADDED, node, uri)
    if addition.replaced:
        return ActionResult(text=f"{text}, in place of {addition.replaced.address}")
    if not addition.listed.resolved:
        return ActionResult(text=f"{text}, but {addition.listed.remark}")
    return ActionResult(text=text, undo=lambda context: remove(context, node_id, uri))


async def remove(context: GatewayContext, node_id: str, address: str) -> ActionResult:
    """Remove a neighbour from an IRI or HORNET node. Raises NotFound for an unknown node, BadDocument for an invalid
    address, Refused if the neighbour's host name does not resolve, and any error from the node's API."""
    node = require_node(context.snapshot().nodes, node_id)
    client = await client_of(context, node)
    kind = NodeKind(node.kind)
    listed = {each.uri: each for each in await client.neighbours()}
    if address in listed and not listed[address].resolved:
        raise Refused(f"{address}: {UNRESOLVED}")
    (uri,) = validate_uris(kind, [address], to_add=False, origin="address")
    async with _audited_if_unknown(context, Kind.NEIGHBOUR_REMOVED, node, uri):
        removal = await client.remove([uri])
    if not removal.count:
        return ActionResult(text=f"{uri} is no longer a neighbour of {node.id}")
    before = listed.get(uri)
    text = _record(context, Kind.NEIGHBOUR_REMOVED, node, uri, is_guest=bool(removal.guests))
    if before is None or removal.guests or not before.address:
        return ActionResult(text=text)
    whole = before.uri if kind is NodeKind.IRI else peer_address(before)
    # Offer no undo if HORNET lists the peer by IP address, because that may be the wrong address to add again. For a
    # peer that connected before it was added, HORNET lists the connection's address, not the configured one.
    if whole.startswith("/ip"):
        return ActionResult(text=f"{text}. The node listed it as {whole}")
    return ActionResult(text=text, undo=lambda context: add(context, node_id, whole, before.alias))


def _description(kind: Kind, node: Node, uri: str) -> str:
    change = "added to" if kind is Kind.NEIGHBOUR_ADDED else "removed from"
    return f"{uri} was {change} the neighbours of {node.id}"


def _record(context: GatewayContext, kind: Kind, node: Node, uri: str, *, is_guest: bool = False) -> str:
    """Write a change to the audit log, and return its description."""
    lasts = not is_guest and is_lasting(context.snapshot(), node)
    text = _description(kind, node, uri)
    if not lasts:
        text += ", but can connect again" if is_guest else ", until the node restarts"
    context.audit(kind, f"node/{node.id}", text, pool=node.pool, neighbour=uri, survives_restart=lasts)
    return text


@asynccontextmanager
async def _audited_if_unknown(
    context: GatewayContext, kind: Kind, node: Node, uri: str
) -> AsyncIterator[None]:
    """Write a change to the audit log if the node stops responding during it, because it may have been applied."""
    try:
        yield
    except Unavailable as error:
        text = f"it is unknown whether {_description(kind, node, uri)}: {error}"
        context.audit(kind, f"node/{node.id}", text, pool=node.pool, neighbour=uri)
        raise
