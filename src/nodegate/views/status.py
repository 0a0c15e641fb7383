"""The daemon's status (registry, HAProxy, pools, problems) and its last hour of history as documents."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from pydantic import Field

from nodegate.base.net.addresses import host_port, is_loopback, split_host_port
from nodegate.base.text.formats import age, iso, milliseconds, plural, readable, span
from nodegate.model import DeprioritisedReason, Instant, Node, PoolView, Snapshot, Status, by_pool
from nodegate.settings.companions import companion_pools
from nodegate.settings.pools import routes_of
from nodegate.settings.sections import Settings
from nodegate.views.calls import failed_attempts, rescues_view
from nodegate.views.cluster import GatewaysDocument
from nodegate.views.models import (
    AccessLogView,
    ClusterView,
    DeprioritisedRow,
    HaproxyView,
    PoolRow,
    RegistryView,
    SourceView,
    StatusDocument,
    SubscriptionsView,
    View,
)
from nodegate.views.nodes import (
    NodeServers,
    deprioritised_reason,
    gets_requests,
    is_on_standby,
    servers_by_node,
    status_of,
)

MAX_NAMED_NODES = 10
"""How many of a pool's deprioritised nodes the status names for each reason. With `prefer_near`, there can be
hundreds."""


def status_document(
    snapshot: Snapshot,
    *,
    now: Instant,
    version: str,
    state: str,
    faults: tuple[str, ...],
    cluster: GatewaysDocument | None = None,
    missing_guarantees: tuple[str, ...] = (),
    subscriptions: SubscriptionsView | None = None,
    panic_threshold: float | None = None,
    notes: tuple[str, ...] = (),
) -> StatusDocument:
    """Build the document behind `nodegate status`.

    - `now`: the time up to which ages are counted. It is not the snapshot's, so that ages grow if reconciliation hangs.
    - `state`, `faults`: the daemon's condition, from `monitoring.alerting.condition`."""
    return StatusDocument(
        version=version,
        state=state,
        started_at=iso(snapshot.started_at),
        uptime_seconds=age(snapshot.started_at, now),
        passes=snapshot.passes,
        pass_ms=milliseconds(snapshot.pass_duration),
        pass_age_seconds=age(snapshot.at, now),
        registry=_registry_view(snapshot, now),
        sources=tuple(_source_views(snapshot, now)),
        haproxy=_haproxy_view(snapshot),
        pools=pool_rows(snapshot, now=now),
        changes=len(snapshot.plan.changes),
        withheld=len(snapshot.plan.withheld),
        faults=tuple(readable(text) for text in faults),
        rescued=rescues_view(snapshot.rescues.total),
        failed_attempts=None if snapshot.running is None else failed_attempts(snapshot.running.traffic),
        cluster=cluster_view(cluster),
        missing_guarantees=missing_guarantees,
        subscriptions=subscriptions,
        panic_threshold=panic_threshold,
        notes=tuple(readable(text) for text in notes),
    )


def access_log_view(oldest: Instant, now: Instant) -> AccessLogView:
    """Describe how far back the access log reaches, given the time of its oldest line. Both times are from the system
    clock."""
    reach = age(oldest, now)
    return AccessLogView(since=iso(oldest), reach_seconds=reach, text=f"reaches back {span(reach)}")


def endpoints_of(settings: Settings, pools: Iterable[str]) -> dict[str, str]:
    """Each pool's URL on the first listener that other machines can reach, preferably with TLS."""
    gateway = settings.gateway
    listeners = (*gateway.https_addresses, *gateway.listen)
    listener = min(listeners, key=lambda each: is_loopback(split_host_port(each)[0]))
    scheme = "https" if listener in gateway.https_addresses else "http"
    host, port = split_host_port(listener)
    companions = companion_pools(settings).values()
    urls = {}
    for pool in pools:
        if routes := routes_of(pool, settings.pool(pool)):
            name, _, path = routes[0].partition("/")
            if pool in companions:
                path = ""  # gRPC clients add the path themselves
            urls[pool] = f"{scheme}://{host_port(name or host, port)}/{path}".rstrip("/")
    return urls


def cluster_view(document: GatewaysDocument | None) -> ClusterView | None:
    """Summarise the cluster; None without one."""
    if document is None or document.me is None:
        return None
    rows = document.gateways
    alive = sum(row.alive for row in rows)
    dead = ", ".join(row.name for row in rows if not row.alive)
    text = f"{document.me}; {alive} of {len(rows)} gateways alive"
    if dead:
        text += f", not {dead}"
    return ClusterView(me=document.me, gateways=len(rows), alive=alive, text=text)


def pool_rows(snapshot: Snapshot, *, now: Instant) -> tuple[PoolRow, ...]:
    """Build a row for each pool that has nodes or health results, sorted by name."""
    by_node = servers_by_node(snapshot)
    members = {**dict.fromkeys(snapshot.health.pools, ()), **by_pool(snapshot.nodes)}
    return tuple(_pool_row(name, members[name], snapshot, by_node, now) for name in sorted(members))


def _pool_row(
    name: str, nodes: Sequence[Node], snapshot: Snapshot, by_node: Mapping[str, NodeServers], now: Instant
) -> PoolRow:
    counts = Counter(status_of(snapshot, node.id) for node in nodes)
    view = snapshot.health.pools.get(name) or PoolView(pool=name)
    active = [node for node in nodes if not is_on_standby(snapshot, node.id)]
    serving = sum(gets_requests(by_node[node.id].servers, status_of(snapshot, node.id)) for node in active)
    return PoolRow(
        name=name,
        kinds=tuple(sorted({node.kind for node in nodes})),
        nodes=len(nodes),
        up=counts[Status.UP],
        degraded=counts[Status.DEGRADED],
        down=counts[Status.DOWN],
        unknown=counts[Status.UNKNOWN],
        serving=None if snapshot.running is None else serving,
        standby=len(nodes) - len(active),
        deprioritised=_deprioritised_rows(nodes, snapshot),
        height=view.height,
        height_age_seconds=None if view.height_at is None else age(view.height_at, now),
        step_seconds=None if view.step is None else round(view.step, 3),
        voters=view.voters,
        chain=readable(view.chain),
        chain_name=view.criteria.chain_names.get(view.chain or ""),
        max_lag=view.criteria.max_lag,
        max_stall_seconds=None if view.stall_after is None else round(view.stall_after, 1),
        lacks=snapshot.shortfalls[name].lacks if name in snapshot.shortfalls else (),
        rescued=rescues_view(snapshot.rescues.by_pool.get(name, {})),
    )


def _deprioritised_rows(nodes: Sequence[Node], snapshot: Snapshot) -> tuple[DeprioritisedRow, ...]:
    by_reason: defaultdict[DeprioritisedReason, list[str]] = defaultdict(list)
    for node in nodes:
        if reason := deprioritised_reason(snapshot, node.id):
            by_reason[reason].append(node.id)
    return tuple(
        DeprioritisedRow(reason=reason, count=len(ids), nodes=tuple(sorted(ids)[:MAX_NAMED_NODES]))
        for reason, ids in sorted(by_reason.items())
    )


def _registry_view(snapshot: Snapshot, now: Instant) -> RegistryView:
    inventory = snapshot.inventory
    error = snapshot.registry_error
    if inventory is None:
        return RegistryView(ok=False, text=error or "not read yet", index=None, nodes=None, age_seconds=None)
    read_age = age(inventory.read_at, now)
    text = f"read {span(read_age)} ago"
    if error is not None:
        text = f"{error}; still using the inventory from {span(read_age)} ago"
    return RegistryView(
        ok=error is None,
        text=text,
        index=inventory.index,
        nodes=len(inventory.nodes),
        age_seconds=read_age,
        lost=inventory.loss.nodes if inventory.loss is not None else (),
    )


def _source_views(snapshot: Snapshot, now: Instant) -> Iterator[SourceView]:
    if snapshot.inventory is None:
        return
    for source in snapshot.inventory.sources:
        if source.read_at is None:
            read_age = None
            read = "not read yet"
            fallback = "no list yet"
        else:
            read_age = age(source.read_at, now)
            read = f"read {span(read_age)} ago"
            fallback = f"still using the list from {span(read_age)} ago"
        if source.error:
            read = f"{source.error}; {fallback}"
        text = f"{plural(source.nodes, 'node')}, {read}"
        yield SourceView(
            url=source.url, ok=not source.error, text=text, nodes=source.nodes, age_seconds=read_age
        )


def _haproxy_view(snapshot: Snapshot) -> HaproxyView:
    running = snapshot.running
    error = snapshot.haproxy_error
    if running is None:
        return HaproxyView(ok=False, text=error or "not reached yet", pid=None, uptime_seconds=None)
    text = error or f"process {running.pid}, up {span(running.uptime)}"
    return HaproxyView(ok=error is None, text=text, pid=running.pid, uptime_seconds=round(running.uptime, 3))


class PointRow(View):
    """One point of a time series: the mean over one time step."""

    at: str = Field(description="when the step begins")
    value: float


class SeriesRow(View):
    """One metric's time series, oldest point first. Time steps without data are left out, not reported as zero."""

    name: str
    node: str | None = Field(description="its node; null for a gateway-wide series")
    points: tuple[PointRow, ...]


class HistoryDocument(View):
    """Time series of the gateway's and the nodes' metrics for up to the last hour. They are kept in memory, so they
    begin no earlier than the daemon's start."""

    since: str = Field(description="start of the covered period")
    names: tuple[str, ...] = Field(description="all available gateway-wide series")
    series: tuple[SeriesRow, ...]
