"""API routes about the gateway as a whole: HAProxy's pending changes, status, health checks, metrics, time series, and
the Fabio-style routing table."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Annotated, Any

from fastapi import APIRouter, Header, Query, Request
from pydantic import BaseModel
from starlette.responses import JSONResponse, Response

from nodegate.base.process.error_output import dropped_lines
from nodegate.base.text.formats import iso
from nodegate.components import GatewayContext
from nodegate.errors import Malformed, NotFound, Unavailable
from nodegate.keys.metrics import key_metrics
from nodegate.model import Instant, Intent, Status
from nodegate.monitoring.history import Point
from nodegate.monitoring.telemetry.state import Figures, LabelValues
from nodegate.nodes.fabio.commands import RouteRow, commands, rows
from nodegate.policy.limits import GATEWAY_RULES
from nodegate.policy.reasons import RULES
from nodegate.policy.values import UNLISTED
from nodegate.views.cluster import GatewaysDocument
from nodegate.views.models import PlanDocument, StatusDocument
from nodegate.views.nodes import plan_document, status_of
from nodegate.views.scaling import ScalingDocument
from nodegate.views.status import HistoryDocument, PointRow, SeriesRow
from nodegate.web.api.cache import read_summary
from nodegate.web.api.context import Context
from nodegate.web.api.errors import ErrorDocument, documented
from nodegate.web.api.intents import require_node

LIVENESS_TIMEOUT = 60.0
"""Seconds without a reconciliation after which the daemon reports itself unhealthy. One is due each second, and a reload
of HAProxy takes a few. A service manager may safely restart nodegate: HAProxy keeps serving."""

EXPOSITION = "text/plain; version=0.0.4; charset=utf-8"


class Health(BaseModel):
    """The result of a health check."""

    ok: bool
    text: str


HOUR = 3600.0
MAX_POINTS = 3600
NODE_SERIES = ("height", "latency")

router = APIRouter()
open_router = APIRouter(tags=["health"])
"""Routes that need no token."""


@router.get("/api/v1/plan", tags=["gateway"], summary="Pending and withheld changes")
async def plan(context: Context) -> PlanDocument:
    """The changes from HAProxy's running state to the desired one, in order and with reasons; the changes that
    safety checks withhold, by rule; and those that HAProxy refused."""
    return plan_document(context.snapshot())


@router.get("/api/v1/status", tags=["gateway"], summary="The state of the daemon")
async def status(context: Context) -> StatusDocument:
    """`state` is `starting`, `ok`, or `impaired` while there are `faults`. The registry, HAProxy, the pools and the
    cluster each have a summary and figures."""
    return context.status()


@router.get("/metrics", tags=["metrics"], summary="nodegate's metrics", response_class=Response)
async def metrics(context: Context, accept: Annotated[str, Header()] = "") -> Response:
    """Prometheus text format, or OpenMetrics if the scraper requests it."""
    context.telemetry.state.figures = await figures_of(context)
    # Serve the other metrics if the key store is unreachable. The daemon reports that failure itself.
    with suppress(Unavailable):
        keys = await context.api_keys.rows() if context.api_keys else ()
        context.telemetry.api_keys.families = list(key_metrics(keys))
    text, content_type = context.telemetry.exposition(accept)
    return Response(text, media_type=content_type)


@router.get(
    "/metrics/haproxy",
    tags=["metrics"],
    summary="HAProxy's own metrics",
    response_class=Response,
    responses={503: {"model": ErrorDocument}},
)
async def haproxy_metrics(context: Context) -> Response:
    """The text of HAProxy's Prometheus exporter, passed on as it is."""
    return Response(await context.haproxy_metrics(), media_type=EXPOSITION)


_HEALTH: dict[str, Any] = {"response_model": Health, "responses": {503: {"model": Health}}}


@open_router.head("/healthz", include_in_schema=False)
@open_router.get("/healthz", summary="Is the daemon alive?", **_HEALTH)
async def healthz(context: Context) -> Response:
    """Liveness check: 200 while reconciliation runs, and 503 if it has stalled for a minute. A service manager may
    then restart the daemon while HAProxy keeps serving. Needs no token."""
    age = context.clock.now() - context.snapshot().at
    alive = age <= LIVENESS_TIMEOUT
    return _health(alive, "alive" if alive else f"no reconciliation for {age:.0f} s")


@open_router.head("/readyz", include_in_schema=False)
@open_router.get("/readyz", summary="Does the gateway serve?", **_HEALTH)
async def readyz(context: Context) -> Response:
    """Readiness check: 200 once the first reconciliation is applied and while HAProxy responds, even if nodes are
    down, and otherwise 503. The text lists other problems. Needs no token, so it names no nodes and no files."""
    snapshot = context.snapshot()
    ready = snapshot.ready and snapshot.haproxy_error is None
    unready = "not ready" if snapshot.ready else "waiting for the first reconciliation"
    if snapshot.awaits_cluster:
        unready = "waiting for the cluster's state"
    return _health(ready, "; ".join(("ready" if ready else unready, *context.condition().summary)))


def _health(ok: bool, text: str) -> Response:
    return JSONResponse(Health(ok=ok, text=text).model_dump(), 200 if ok else 503)


@router.get("/api/v1/gateways", tags=["gateway"], summary="The gateways of the cluster")
async def gateways(context: Context) -> GatewaysDocument:
    """Each known gateway with its liveness, its policy versions, and what it failed to apply. Without a cluster, the
    list is empty and `me` is null."""
    return context.gateways()


@router.get("/api/v1/scaling", tags=["gateway"], summary="Pools that nodegate scales")
async def scaling(context: Context) -> ScalingDocument:
    """Describes each pool that has autoscaling (a `scaling` table): its current and desired size, its managed nodes,
    the last and the next action, and the exact command that would run. This request runs nothing."""
    return context.scaling()


ALL_RULES = frozenset(RULES) | GATEWAY_RULES
"""Every rule that can refuse a request."""


async def figures_of(context: GatewayContext) -> Figures:
    """Current metric values. HAProxy's counters are absent while unreadable; `nodegate_haproxy_up` shows that."""
    policies = context.policies
    kinds = policies.kinds()
    methods = {kind: {UNLISTED} for kind in kinds}
    for each in policies.in_use():
        methods[each.kind].update(each.loaded.policy.methods)
    names = LabelValues(
        methods={kind: frozenset(names) for kind, names in methods.items()},
        rules=ALL_RULES,
        versions={kind: policies.version(kind) for kind in kinds},
        faults=len(policies.faults),
    )
    try:
        counts = await context.firewall.tables() if kinds else None
    except (Unavailable, Malformed):
        counts = None
    alerting = context.alerting
    return Figures(
        faults=context.condition().faults,
        lost_lines=context.lost_lines(),
        dropped_lines=dropped_lines(),
        gateways=context.gateways(),
        subscriptions=context.subscriptions.view(),
        firing=alerting.firing(),
        waiting=alerting.waiting(),
        certificate_ends=alerting.facts.certificate_ends,
        names=names,
        counts=counts,
        caches=await read_summary(context),
    )


@router.get(
    "/api/v1/history",
    tags=["gateway"],
    summary="The last hour",
    responses=documented({404: "there is no such node or pool"})(404),
)
async def history(
    context: Context,
    *,
    series: Annotated[
        list[str] | None,
        Query(max_length=200, description="names, or patterns such as refusals/*; repeatable"),
    ] = None,
    node: Annotated[
        str | None, Query(max_length=128, description="also height and latency of this node")
    ] = None,
    pool: Annotated[str | None, Query(max_length=128, description="the series of this pool alone")] = None,
    since: Annotated[
        float | None, Query(ge=0, description="seconds since the epoch; left out: an hour ago")
    ] = None,
    points: Annotated[int, Query(ge=1, le=MAX_POINTS, description="maximum points per series")] = 60,
) -> HistoryDocument:
    """Time series since nodegate started, averaged to `points` values. Without `series`, the response lists their
    names. `requests`, `errors` and `refusals/RULE` are per second, and `latency/p50`, `p90` and `p99` are in
    seconds. Use Prometheus for a longer history."""
    past = context.history
    begin = Instant(max(0.0, context.clock.now() - HOUR) if since is None else since)
    charts = past if pool is None else past.pools.get(pool)
    if charts is None:
        raise NotFound(f"there is no history of the pool {pool!r}")
    names = charts.names()
    chosen = [name for name in names if any(fnmatchcase(name, pattern) for pattern in series or ())]
    rows = [_series(name, None, charts.series(name, since=begin, points=points)) for name in chosen]
    if node is not None:
        require_node(context.snapshot().nodes, node)
        rows += [
            _series(name, node, past.node_series(node, name, since=begin, points=points))
            for name in NODE_SERIES
        ]
    return HistoryDocument(since=iso(begin) or "", names=names, series=tuple(rows))


def _series(name: str, node: str | None, points: Iterable[Point]) -> SeriesRow:
    found = tuple(PointRow(at=iso(point.at) or "", value=point.value) for point in points)
    return SeriesRow(name=name, node=node, points=found)


@router.get(
    "/api/routes",
    tags=["routes"],
    summary="Routes of services, in Fabio's form",
    response_model=list[RouteRow] | None,
)
def list_routes(context: Context, request: Request) -> Response:
    """Returns the routing table as the Fabio load balancer's API does: one object for each target of each route, in the
    same order, or null if there are none. `?raw` returns text instead, one route command per line. Targets that are not
    serving are omitted, unless `?all` is given."""
    snapshot = context.snapshot()
    inventory = snapshot.inventory
    routes = (inventory.routes if inventory is not None else None) or ()
    out = [
        node.id
        for node in snapshot.nodes
        if node.intent is not Intent.SERVE or status_of(snapshot, node.id) is Status.DOWN
    ]
    if "all" in request.query_params:
        out = []
    if "raw" in request.query_params:
        return Response(commands(routes, out), media_type="text/plain")
    listed = [row.model_dump(exclude_none=True) for row in rows(routes, out)]
    return Response(json.dumps(listed or None), media_type="application/json")
