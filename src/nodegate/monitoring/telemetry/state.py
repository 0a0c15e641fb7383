"""Metrics that are computed from the daemon's state at each scrape.

Computing them that late keeps age metrics growing while the reconciler hangs, and makes the labels of removed pools
disappear. A component that is not in use, such as clustering, has no metrics.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from prometheus_client.registry import Collector

from nodegate.haproxy.runtime.tables import Tables
from nodegate.model import Instant, Snapshot, Standing, Status
from nodegate.monitoring.telemetry.catalog import Family, family
from nodegate.monitoring.telemetry.events import Severity
from nodegate.ports import Clock
from nodegate.settings.labels import FIELD_PREFIX
from nodegate.views.cache import CacheSummary
from nodegate.views.cluster import GatewaysDocument
from nodegate.views.costs import costs_document
from nodegate.views.models import SubscriptionsView
from nodegate.views.nodes import deprioritised_reason, status_of

OTHER = "other"
"""Label for anything that no policy names: clients can call arbitrary methods, and must not be able to create labels."""
_SERVING = {Standing.SERVES, Standing.REPLACES}


@dataclass(frozen=True, slots=True, kw_only=True)
class LabelValues:
    """The values that the active policies allow in metric labels. `methods` has the method names for each kind of node,
    and `rules` the names of firewall rules. `versions` has the active policy version for each kind."""

    methods: Mapping[str, frozenset[str]] = field(default_factory=dict)
    rules: frozenset[str] = frozenset()
    versions: Mapping[str, str] = field(default_factory=dict)
    faults: int = 0


NO_CLUSTER = GatewaysDocument(me=None)
"""The empty list of gateways that stands for a gateway outside any cluster."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Figures:
    """The inputs of the metrics that the daemon's snapshot lacks. They are gathered for each scrape.

    - `lost_lines`: the number of access log lines that were lost.
    - `firing`: the severity of each firing alert.
    - `waiting`: the number of queued alerts, by channel.
    - `certificate_ends`: when the listener's TLS certificate expires; None without a certificate.
    - `names`: the label values that the policies allow.
    - `counts`: the policies' counters from HAProxy's tables; None while they are unreadable.
    """

    faults: Sequence[str] = ()
    lost_lines: int = 0
    dropped_lines: int = 0  # lines dropped from the daemon's own log, as opposed to the access log
    gateways: GatewaysDocument = NO_CLUSTER
    subscriptions: SubscriptionsView | None = None
    firing: Sequence[Severity] = ()
    waiting: Mapping[str, int] = field(default_factory=dict)
    certificate_ends: Instant | None = None
    names: LabelValues = LabelValues()
    counts: Tables | None = None
    caches: CacheSummary = field(default_factory=CacheSummary)


class StateCollector(Collector):
    """Collects metrics from the latest `snapshot` (None before the first) and the `figures`."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.snapshot: Snapshot | None = None
        self.figures = Figures()

    def collect(self) -> Iterator[Family]:
        snapshot = self.snapshot
        figures = self.figures
        is_ready = snapshot is not None and snapshot.ready
        yield family("nodegate_ready", is_ready)
        if snapshot is not None:
            yield family("nodegate_faults", len(figures.faults))
            yield from _links(snapshot, self._clock.now())
            yield from _pools(snapshot)
            yield from _costs(snapshot)
        yield family("nodegate_access_log_lost_total", figures.lost_lines)
        yield family("nodegate_log_dropped_total", figures.dropped_lines)
        yield from _policies(figures.names)
        if figures.counts is not None:
            yield from _firewall(figures.counts, figures.names)
        yield from _caches(figures.caches)
        yield from _cluster(figures.gateways)
        if figures.subscriptions is not None and figures.subscriptions.ok:
            yield from _subscriptions(figures.subscriptions)
        yield from _alerts(figures)


def _alerts(figures: Figures) -> Iterator[Family]:
    firing = Counter(figures.firing)
    by_severity = {severity.value: firing[severity] for severity in Severity}
    yield family("nodegate_alerts", by_severity)
    yield family("nodegate_alerts_waiting", figures.waiting)
    if figures.certificate_ends is not None:
        yield family("nodegate_certificate_expiry_timestamp_seconds", figures.certificate_ends)


def _links(snapshot: Snapshot, now: Instant) -> Iterator[Family]:
    """Yield the metrics that show whether the registry and HAProxy are reachable, and how old the data from the
    registry and from service discovery is."""
    yield family("nodegate_pass_age_seconds", max(0.0, now - snapshot.at))
    yield family("nodegate_registry_up", snapshot.registry_error is None)
    yield family("nodegate_haproxy_up", snapshot.haproxy_error is None)
    if (inventory := snapshot.inventory) is not None:
        age = max(0.0, now - inventory.read_at)
        yield family("nodegate_inventory_age_seconds", age)
        yield family("nodegate_inventory_faults", len(inventory.faults))
        ages = {one.url: max(0.0, now - one.read_at) for one in inventory.sources if one.read_at is not None}
        yield family("nodegate_source_age_seconds", ages)


def _pools(snapshot: Snapshot) -> Iterator[Family]:
    nodes = snapshot.nodes
    counts = Counter((node.pool, node.kind, status_of(snapshot, node.id)) for node in nodes)
    by_status = {
        (pool, kind, status.value): counts[pool, kind, status]
        for pool, kind in sorted({(node.pool, node.kind) for node in nodes})
        for status in Status
    }
    yield family("nodegate_nodes", by_status)
    deprioritised = {
        (node.id, node.pool, reason.value): 1
        for node in nodes
        if (reason := deprioritised_reason(snapshot, node.id))
    }
    yield family("nodegate_node_deprioritised", deprioritised)
    views = snapshot.health.pools.values()
    heights = {view.pool: view.height for view in views if view.height is not None}
    yield family("nodegate_pool_height", heights)
    tiers = dict.fromkeys(sorted({node.pool for node in nodes}), 1)
    for node in nodes:
        health = snapshot.health.nodes.get(node.id)
        if health and health.status.is_healthy and health.standing in _SERVING:
            tiers[node.pool] = max(tiers[node.pool], node.tier)
    yield family("nodegate_pool_tier", tiers)
    labelled = family("nodegate_node_labels", {})
    for node in nodes:
        if node.labels:
            own = {FIELD_PREFIX + name: value for name, value in node.labels.items()}
            labelled.add_sample(labelled.name, {"node": node.id, "pool": node.pool, **own}, 1)
    yield labelled
    withheld = Counter(sorted(item.rule for item in snapshot.plan.withheld))
    yield family("nodegate_withheld_changes", withheld)


def _costs(snapshot: Snapshot) -> Iterator[Family]:
    """Provider metrics; none if no node has a provider."""
    if not (nodes := costs_document(snapshot).nodes):
        return
    calls = {(node.id, each.method): each.this_month for node in nodes for each in node.methods}
    yield family("nodegate_provider_calls_total", calls)
    left = {(node.id, quota.period): quota.left for node in nodes for quota in node.quotas}
    yield family("nodegate_provider_quota_left", left)
    money = {
        (node.id, node.currency): float(node.cost_this_month)
        for node in nodes
        if node.cost_this_month is not None
    }
    yield family("nodegate_provider_cost_total", money)


def _policies(names: LabelValues) -> Iterator[Family]:
    versions = dict.fromkeys(sorted(names.versions.items()), 1)
    yield family("nodegate_policy_info", versions)
    yield family("nodegate_policy_faults", names.faults)


_METHODS = {
    "requests": "nodegate_method_requests_total",
    "cached": "nodegate_method_cached_total",
    "errors": "nodegate_method_errors_total",
    "failures": "nodegate_method_failures_total",
    "bytes_out": "nodegate_method_response_bytes_total",
}
"""The metric for each field of `MethodCount`."""


def _firewall(counts: Tables, names: LabelValues) -> Iterator[Family]:
    methods = [row for row in counts.methods if row.kind in names.methods]
    for attribute, name in _METHODS.items():
        sums: Counter[tuple[str, str]] = Counter()
        for row in methods:
            known = row.method if row.method in names.methods[row.kind] else OTHER
            sums[row.kind, known] += getattr(row, attribute)
        yield family(name, sums)
    refused: Counter[tuple[str, str]] = Counter()
    for rule in counts.rules:
        if rule.kind in names.methods:
            refused[rule.kind, rule.rule if rule.rule in names.rules else OTHER] += rule.refused
    yield family("nodegate_refused_total", refused)
    automatic = sum(ban.automatic for ban in counts.bans)
    by_nodes = sum(ban.node is not None for ban in counts.bans)
    bans = {"policy": automatic, "node": by_nodes, "operator": len(counts.bans) - automatic - by_nodes}
    yield family("nodegate_bans", bans)
    yield family("nodegate_clients", counts.client_count)


def _caches(caches: CacheSummary) -> Iterator[Family]:
    for attribute, suffix in (("hits", "_total"), ("misses", "_total"), ("entries", ""), ("bytes", "")):
        samples = {(row.pool, row.cache): getattr(row, attribute) for row in caches.pools}
        yield family(f"nodegate_cache_{attribute}{suffix}", samples)
    saved = {
        (row.pool, row.cache, name): float(each) for row in caches.pools for name, each in row.saved.items()
    }
    yield family("nodegate_cache_saved", saved)
    if (persistent := caches.persistent) is not None:
        yield family("nodegate_persistent_cache_up", persistent.fault is None)
        yield family("nodegate_persistent_cache_limit_bytes", persistent.max_bytes)
        mismatches = {(pool,): count for pool, count in persistent.mismatches.items()}
        yield family("nodegate_persistent_cache_mismatches_total", mismatches)


def _cluster(document: GatewaysDocument) -> Iterator[Family]:
    if document.me is None:
        return
    alive = sum(row.alive for row in document.gateways)
    states = {"alive": alive, "dead": len(document.gateways) - alive}
    yield family("nodegate_gateways", states)
    differing = sum(bool(row.differs or row.kind_files_differ or row.fault) for row in document.gateways)
    yield family("nodegate_gateway_policy_differs", differing)
    yield family("nodegate_cluster_faults", len(document.faults))


def _subscriptions(view: SubscriptionsView) -> Iterator[Family]:
    """Yield the metrics about WebSockets, subscriptions and filters, for each pool that accepts subscriptions."""
    pools = view.pools
    websockets = {pool: counts.websockets for pool, counts in pools.items()}
    yield family("nodegate_websockets", websockets)
    topics = {(pool, topic): n for pool, counts in pools.items() for topic, n in counts.subscriptions.items()}
    yield family("nodegate_subscriptions", topics)
    filters = {pool: counts.filters for pool, counts in pools.items()}
    yield family("nodegate_filters", filters)
