"""`/api/v1/nodes`: reads come from the snapshot, writes go to the registry as intents; imports are atomic.
`/api/v1/registry`: restores nodes that the registry has lost, confirms their removal, or rolls a recovery back."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Sequence
from typing import Annotated
from urllib.parse import quote

from fastapi import APIRouter, Header, Query
from pydantic import Field
from starlette.responses import Response

from nodegate.components import GatewayContext
from nodegate.errors import BadDocument, Conflict, NotFound, Refused, Unavailable
from nodegate.model import Intent, Inventory, Node, Status
from nodegate.monitoring.telemetry.events import Kind
from nodegate.nodes.records.importing import ImportStep, import_steps
from nodegate.nodes.records.node import NodeDocument, document_of
from nodegate.settings.labels import parse_labels
from nodegate.views.calls import UnmatchedErrorsDocument, unmatched_errors_document
from nodegate.views.costs import CostsDocument, costs_document
from nodegate.views.models import LossSettled, NodeDetail, NodesDocument
from nodegate.views.nodes import ImportDocument, ImportRow, detail_of, node_detail, node_rows
from nodegate.views.recovery import RolledBack
from nodegate.web.api import intents
from nodegate.web.api.bodies import Body, NodeChanges, StrictRoute
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented

Wait = Annotated[
    float,
    Query(
        ge=0,
        le=60,
        description="maximum seconds to wait for the daemon to see the change, so that the next read shows it",
    ),
]
IfMatch = Annotated[
    str | None, Header(description="the record's version, as in the ETag: write only if it still matches")
]
DEFAULT_WAIT_SECONDS = 2.0

_responses = documented(
    {
        403: "nodegate.toml declares the node",
        404: "there is no such node",
        409: "the id is taken, or somebody else changed the record first",
        422: "the document has errors; each is named by its field's path",
        503: "the registry cannot be reached",
    }
)
LabelFilter = Annotated[str, Field(pattern="=")]
_JSON = "application/json"


router = APIRouter(prefix="/api/v1", tags=["nodes"], route_class=StrictRoute)


@router.get("/nodes", summary="All nodes", response_model=NodesDocument)
def list_nodes(
    context: Context,
    pool: Annotated[str | None, Query(description="only this pool")] = None,
    kind: Annotated[str | None, Query(description="only this kind")] = None,
    status: Annotated[Status | None, Query(description="only this status")] = None,
    label: Annotated[
        list[LabelFilter] | None, Query(description="only with this NAME=VALUE; repeatable")
    ] = None,
) -> Response:
    """All nodes of the inventory that match the filters, sorted by id."""
    # This route is not `async`, so that FastAPI runs it in a thread and building 10,000 rows does not delay the probes.
    rows = node_rows(
        context.snapshot(), pool=pool, kind=kind, status=status, labels=parse_labels(label or ())
    )
    return Response(json.dumps({"nodes": rows}), media_type=_JSON)


@router.get("/nodes/{id}", summary="One node", response_model=NodeDetail, responses=_responses(404))
async def show_node(context: Context, id: str) -> Response:
    """One node with its last probe and its servers in HAProxy. The ETag is the record's version."""
    detail = node_detail(context.snapshot(), id)
    if detail is None:
        raise NotFound(f"there is no node {id!r}")
    return _node_response(detail)


@router.post(
    "/nodes",
    summary="Add a node",
    status_code=201,
    response_model=NodeDetail,
    responses=_responses(409, 422, 503),
)
async def add_node(context: Context, document: NodeDocument, wait: Wait = DEFAULT_WAIT_SECONDS) -> Response:
    """The node serves as soon as it is healthy. Without `id`, it gets one from the URL's host and port. `address`
    pins it to one IP address."""
    node = await intents.declare(context, document.model_dump(exclude_unset=True))
    detail = await _once_seen(context, node, wait)
    return _node_response(detail, 201, location=f"/api/v1/nodes/{quote(node.id, safe='')}")


@router.patch(
    "/nodes/{id}",
    summary="Change a node",
    response_model=NodeDetail,
    responses=_responses(403, 404, 409, 422, 503),
)
async def change_node(
    context: Context,
    id: str,
    changes: NodeChanges,
    wait: Wait = DEFAULT_WAIT_SECONDS,
    if_match: IfMatch = None,
) -> Response:
    """Changes the given fields; `options` and `provider` are replaced as a whole. The next reconciliation applies
    them, without reloading HAProxy. For a node that nodegate.toml declares, only the intent can be changed, to serve
    or drain."""
    node = await intents.change(context, id, changes.given(), _parse_if_match(if_match))
    return _node_response(await _once_seen(context, node, wait))


@router.delete(
    "/nodes/{id}",
    summary="Remove a node",
    status_code=202,
    response_model=NodeDetail,
    responses={204: {"description": "forgotten"}, **_responses(403, 404, 409, 503)},
)
async def remove_node(
    context: Context,
    id: str,
    now: Annotated[bool, Query(description="forget at once, without draining")] = False,
    wait: Wait = DEFAULT_WAIT_SECONDS,
    if_match: IfMatch = None,
) -> Response:
    """Drain the node, and delete it after its last request: 202 with the node. With `now`, delete it immediately: 204."""
    if now:
        await intents.forget(context, id, _parse_if_match(if_match))
        await intents.wait_for_inventory(
            context, lambda inventory: all(n.id != id for n in inventory.nodes), within=wait
        )
        return Response(status_code=204)
    node = await intents.change(context, id, {"intent": Intent.REMOVE.value}, _parse_if_match(if_match))
    return _node_response(await _once_seen(context, node, wait), 202)


async def _once_seen(context: GatewayContext, node: Node, wait: float) -> NodeDetail:
    """Wait at most `wait` seconds until the daemon has read the node's new record, then return the node's details."""
    await intents.wait_until_applied(context, node, within=wait)
    return detail_of(node, context.snapshot())


def _node_response(detail: NodeDetail, status: int = 200, *, location: str | None = None) -> Response:
    headers = {"ETag": f'"{detail.version}"'}
    if location:
        headers["Location"] = location
    return Response(detail.model_dump_json(), status, headers, _JSON)


def _parse_if_match(if_match: str | None) -> int | None:
    if if_match is None or if_match.strip() == "*":
        return None
    found = re.fullmatch(r'\s*"?([0-9]{1,18})"?\s*', if_match)
    if found is None:
        raise BadDocument.at("request", f'{if_match!r} is not a version, such as "7"', key="If-Match")
    return int(found.group(1))


@router.get("/costs", summary="Calls, quotas and costs")
async def costs(context: Context) -> CostsDocument:
    """For each node that has a `provider`: the calls of all gateways by method, the remaining quotas, and the costs
    as exact decimal strings. The method `other` covers probes and calls whose method is unknown."""
    return costs_document(context.snapshot())


@router.get("/unmatched-errors", summary="Errors that the error table lacks")
async def unmatched_errors(context: Context) -> UnmatchedErrorsDocument:
    """The JSON-RPC errors of this gateway's nodes that have no entry in their policy's error table, or only a
    catch-all one. At most 50 per node, the most frequent first."""
    node_ids = {node.id for node in context.snapshot().nodes}
    return unmatched_errors_document(context.unmatched_errors(), node_ids)


class ImportBody(Body):
    """A list of nodes, and how to handle those that already exist."""

    nodes: list[NodeDocument] = Field(
        description="omitted fields get their default, or keep their current value"
    )
    update: bool = Field(False, description="change nodes that exist already; false: leave them as they are")
    dry_run: bool = Field(False, description="show what would be done, and do nothing")


@router.post(
    "/nodes/import",
    summary="Add many nodes",
    responses=documented({422: "invalid nodes; nothing was changed"})(422),
)
async def import_nodes(context: Context, body: ImportBody) -> ImportDocument:
    """Adds all nodes of a list, or none. A node that already exists, by id or else by URL, is changed only with
    `update`. A 422 response lists every error with its position, such as `nodes[3].kind`."""
    inventory = await context.registry.read()
    steps = await asyncio.to_thread(
        import_steps,
        body.nodes,
        inventory,
        context.settings,
        update=body.update,
        suspended=context.snapshot().suspensions,
    )
    if not body.dry_run:
        await _apply_import(context, [step for step in steps if step.writes])
    return ImportDocument(nodes=tuple(map(_row, steps)))


async def _apply_import(context: GatewayContext, steps: Sequence[ImportStep]) -> None:
    try:
        stored = await context.registry.put_all([step.node for step in steps])
    except (Conflict, Refused, Unavailable) as error:
        raise type(error)(f"{error}; nothing was imported") from error
    for step, node in zip(steps, stored, strict=True):
        document = document_of(node)
        intents.log_change(
            step.node.id,
            {name: document.get(name) for name in step.changes or ("url", "kind", "pool")},
        )


def _row(step: ImportStep) -> ImportRow:
    node = step.node
    return ImportRow(
        id=node.id, url=node.url, kind=node.kind, pool=node.pool, outcome=step.outcome, changes=step.changes
    )


@router.post(
    "/registry/restore", summary="Write back the nodes that the registry has lost", responses=_responses(503)
)
async def restore(context: Context, wait: Wait = DEFAULT_WAIT_SECONDS) -> LossSettled:
    """Writes the nodes that the registry has lost (`registry.lost` in the status) back to it, unchanged. With Consul
    and Kubernetes, the gateways have already written all lost records back, so this only ends the alert. Services that
    other programs registered are not written: they stay lost until they are registered again, or their removal is
    confirmed."""
    return await resolve_loss(context, restore=True, wait=wait)


@router.post(
    "/registry/confirm", summary="Remove the nodes that the registry has lost", responses=_responses(503)
)
async def confirm(context: Context, wait: Wait = DEFAULT_WAIT_SECONDS) -> LossSettled:
    """Accept the registry's current state: the nodes in the status's `registry.lost` are drained and deleted."""
    return await resolve_loss(context, restore=False, wait=wait)


@router.post(
    "/registry/rollback",
    summary="Return to the registry's state before a recovery",
    responses=_responses(404, 503),
)
async def rollback(context: Context, wait: Wait = DEFAULT_WAIT_SECONDS) -> RolledBack:
    """After Consul or Kubernetes has lost data, the gateways write the lost changes of nodes, policies and bans back.
    This undoes those writes, and so accepts the registry's older state. API keys, and records that were changed since,
    stay as they are."""
    if context.roll_back is None:
        raise NotFound("only a registry in Consul or Kubernetes can be rolled back")
    reverted = await context.roll_back()
    message = f"the registry was rolled back to its older state, which reverted {len(reverted)} records"
    context.audit(Kind.LOSS_RESOLVED, "registry", message, reverted=list(reverted), restored=False)
    await intents.wait_for_inventory(context, lambda now: not (now.loss and now.loss.recovered), within=wait)
    return RolledBack(reverted=reverted)


async def resolve_loss(context: GatewayContext, *, restore: bool, wait: float) -> LossSettled:
    """Restore the lost nodes or confirm their removal, and wait until the daemon has seen it. Raises Unavailable."""
    before = context.snapshot().inventory
    was_recovered = before is not None and before.loss is not None and before.loss.recovered
    if restore:
        nodes = await context.registry.restore()
    else:
        nodes = await context.registry.confirm()
    context.wake()
    if nodes:
        verb = "restored" if restore else "removed"
        message = f"{len(nodes)} nodes that the registry had lost were {verb}"
        intents.log_intent(message, nodes=list(nodes))
        context.audit(Kind.LOSS_RESOLVED, "registry", message, nodes=list(nodes), restored=restore)
    elif was_recovered:
        message = "the records that were written back to the registry are kept"
        context.audit(Kind.LOSS_RESOLVED, "registry", message, nodes=[], restored=True)
    done = set(nodes)

    def is_settled(now: Inventory) -> bool:
        return now.loss is None or (done.isdisjoint(now.loss.nodes) and not now.loss.recovered)

    await intents.wait_for_inventory(context, is_settled, within=wait if nodes or was_recovered else 0)
    inventory = context.snapshot().inventory
    lost = inventory.loss.nodes if inventory and inventory.loss else ()
    return LossSettled(nodes=nodes, left=tuple(node for node in lost if node not in done))
