"""Metrics collected at scrape time, so that ages keep growing while the reconciler hangs, and the labels of removed
pools disappear. Absent components, such as a cluster, have no metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from nodegate.common.model import Instant, Snapshot, Standing, Status
from nodegate.common.ports import Clock
from nodegate.common.settings.labels import FIELD_PREFIX
from nodegate.core.views.cache import CacheSummary
from nodegate.core.views.cluster import GatewaysDocument
from nodegate.core.views.costs import costs_document
from nodegate.core.views.models import SubscriptionsView
from nodegate.core.views.nodes import status_of
from nodegate.haproxy.runtime.tables import Tables
from nodegate.monitoring.telemetry.events import Severity

OTHER = "other"
"""Label for anything that no policy names: clients can call arbitrary methods, and must not be able to create labels."""
_SERVING = {Standing.SERVES, Standing.REPLACES}

Metric = GaugeMetricFamily | CounterMetricFamily
Samples = Mapping[Any, float]
"""Values by their label, or by a tuple of several."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LabelValues:
    """The allowed label values: methods by kind, rules, and the active version by kind."""

    methods: Mapping[str, frozenset[str]] = field(default_factory=dict)
    rules: frozenset[str] = frozenset()
    versions: Mapping[str, str] = field(default_factory=dict)
    faults: int = 0


NO_CLUSTER = GatewaysDocument(me=None)
"""No cluster."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Figures:
    """Scrape-time inputs besides the latest snapshot.

    `lost_lines` counts lost access log lines; `firing` has the severities of the firing alerts, and `waiting` the queued
    alerts per channel; `certificate_ends` is the listener certificate's expiry, None without one. `names` and `counts`
    belong to the policies; `counts` are HAProxy's tables, None while they are unreadable."""

    faults: Sequence[str] = ()
    lost_lines: int = 0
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

    def collect(self) -> Iterator[Metric]:
        snapshot, figures = self.snapshot, self.figures
        is_ready = snapshot is not None and snapshot.ready
        yield _gauge("nodegate_ready", "1 once the first reconciliation was applied.", is_ready)
        if snapshot is not None:
            text = "Current problems, as listed by `nodegate status`."
            yield _gauge("nodegate_faults", text, len(figures.faults))
            yield from _links(snapshot, self._clock.now())
            yield from _pools(snapshot)
            yield from _costs(snapshot)
        lost = "Access log lines that could not be written."
        yield CounterMetricFamily("nodegate_access_log_lost", lost, value=figures.lost_lines)
        yield from _policies(figures.names)
        if figures.counts is not None:
            yield from _firewall(figures.counts, figures.names)
        yield from _caches(figures.caches)
        yield from _cluster(figures.gateways)
        if figures.subscriptions is not None and figures.subscriptions.ok:
            yield from _subscriptions(figures.subscriptions)
        yield from _alerts(figures)


def _alerts(figures: Figures) -> Iterator[Metric]:
    firing = Counter(figures.firing)
    by_severity = {severity.value: firing[severity] for severity in Severity}
    yield _gauges("nodegate_alerts", "Firing alerts.", ("severity",), by_severity)
    text = "Alerts queued for a channel."
    yield _gauges("nodegate_alerts_waiting", text, ("channel",), figures.waiting)
    if figures.certificate_ends is not None:
        text = "Expiry time of the listener's certificate."
        yield _gauge("nodegate_certificate_expiry_timestamp_seconds", text, figures.certificate_ends)


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, text, value=float(value))


def _gauges(name: str, text: str, labels: Sequence[str], samples: Samples) -> Metric:
    return _filled(GaugeMetricFamily(name, text, labels=labels), samples)


def _counters(name: str, text: str, labels: Sequence[str], samples: Samples) -> Metric:
    return _filled(CounterMetricFamily(name, text, labels=labels), samples)


def _filled(family: Metric, samples: Samples) -> Metric:
    for labels, value in samples.items():
        family.add_metric((labels,) if isinstance(labels, str) else labels, value)
    return family


def _links(snapshot: Snapshot, now: Instant) -> Iterator[Metric]:
    """The registry, its sources, and HAProxy."""
    yield _gauge(
        "nodegate_pass_age_seconds", "Time since the last reconciliation.", max(0.0, now - snapshot.at)
    )
    yield _gauge("nodegate_registry_up", "1 while the registry can be read.", snapshot.registry_error is None)
    yield _gauge("nodegate_haproxy_up", "1 while HAProxy responds.", snapshot.haproxy_error is None)
    if (inventory := snapshot.inventory) is not None:
        age = max(0.0, now - inventory.read_at)
        yield _gauge("nodegate_inventory_age_seconds", "Time since the registry was last read.", age)
        text = "Malformed registry records."
        yield _gauge("nodegate_inventory_faults", text, len(inventory.faults))
        ages = {one.url: max(0.0, now - one.read_at) for one in inventory.sources if one.read_at is not None}
        text = "Time since a source of nodes was last read."
        yield _gauges("nodegate_source_age_seconds", text, ("source",), ages)


def _pools(snapshot: Snapshot) -> Iterator[Metric]:
    nodes = snapshot.nodes
    counts = Counter((node.pool, node.kind, status_of(snapshot, node.id)) for node in nodes)
    by_status = {
        (pool, kind, status.value): counts[pool, kind, status]
        for pool, kind in sorted({(node.pool, node.kind) for node in nodes})
        for status in Status
    }
    yield _gauges("nodegate_nodes", "Nodes by status.", ("pool", "kind", "status"), by_status)
    views = snapshot.judgement.pools.values()
    heights = {view.pool: view.height for view in views if view.height is not None}
    yield _gauges("nodegate_pool_height", "Height that a quorum of the pool supports.", ("pool",), heights)
    tiers = dict.fromkeys(sorted({node.pool for node in nodes}), 1)
    for node in nodes:
        health = snapshot.judgement.verdicts.get(node.id)
        if health and health.status.is_healthy and health.standing in _SERVING:
            tiers[node.pool] = max(tiers[node.pool], node.tier)
    yield _gauges("nodegate_pool_tier", "Worst tier that serves now.", ("pool",), tiers)
    labelled = GaugeMetricFamily("nodegate_node_labels", "Always 1; carries a node's labels, for joins.")
    for node in nodes:
        if node.labels:
            own = {FIELD_PREFIX + name: value for name, value in node.labels.items()}
            labelled.add_sample(labelled.name, {"node": node.id, "pool": node.pool, **own}, 1)
    yield labelled
    withheld = Counter(sorted(item.rule for item in snapshot.plan.withheld))
    text = "Changes currently withheld by safety checks, by rule."
    yield _gauges("nodegate_withheld_changes", text, ("rule",), withheld)


def _costs(snapshot: Snapshot) -> Iterator[Metric]:
    """Provider metrics; none if no node has a provider."""
    if not (nodes := costs_document(snapshot).nodes):
        return
    calls = {(node.id, each.method): each.this_month for node in nodes for each in node.methods}
    text = "Calls to nodes behind providers this month."
    yield _counters("nodegate_provider_calls", text, ("node", "method"), calls)
    left = {(node.id, quota.period): quota.left for node in nodes for quota in node.quotas}
    yield _gauges("nodegate_provider_quota_left", "Calls remaining in quotas.", ("node", "period"), left)
    money = {
        (node.id, node.currency): float(node.cost_this_month)
        for node in nodes
        if node.cost_this_month is not None
    }
    text = "Cost of this month's calls."
    yield _counters("nodegate_provider_cost", text, ("node", "currency"), money)


def _policies(names: LabelValues) -> Iterator[Metric]:
    versions = dict.fromkeys(sorted(names.versions.items()), 1)
    text = "Always 1; the version label identifies the active policy."
    yield _gauges("nodegate_policy_info", text, ("kind", "version"), versions)
    yield _gauge("nodegate_policy_faults", "Policy documents that could not be applied.", names.faults)


_METHODS = (
    ("requests", "nodegate_method_requests", "Calls that the policy let through."),
    ("cached", "nodegate_method_cached", "Calls served from the cache."),
    ("errors", "nodegate_method_errors", "Calls that ended in a status of 4xx."),
    ("failures", "nodegate_method_failures", "Calls that ended in a status of 5xx."),
    ("bytes_out", "nodegate_method_response_bytes", "Response bytes."),
)


def _firewall(counts: Tables, names: LabelValues) -> Iterator[Metric]:
    methods = [row for row in counts.methods if row.kind in names.methods]
    for attribute, name, text in _METHODS:
        sums: Counter[tuple[str, str]] = Counter()
        for row in methods:
            known = row.method if row.method in names.methods[row.kind] else OTHER
            sums[row.kind, known] += getattr(row, attribute)
        yield _counters(name, text, ("kind", "method"), sums)
    refused: Counter[tuple[str, str]] = Counter()
    for rule in counts.rules:
        if rule.kind in names.methods:
            refused[rule.kind, rule.rule if rule.rule in names.rules else OTHER] += rule.refused
    yield _counters("nodegate_refused", "Requests refused, by rule.", ("kind", "rule"), refused)
    automatic = sum(ban.automatic for ban in counts.bans)
    by_nodes = sum(ban.node is not None for ban in counts.bans)
    bans = {"policy": automatic, "node": by_nodes, "operator": len(counts.bans) - automatic - by_nodes}
    yield _gauges("nodegate_bans", "Active bans, by origin.", ("by",), bans)
    yield _gauge("nodegate_clients", "Clients that HAProxy remembers.", len(counts.clients))


def _caches(caches: CacheSummary) -> Iterator[Metric]:
    for family, attribute, text in (
        (_counters, "hits", "Calls served from a cache, and so saved."),
        (_counters, "misses", "Cacheable calls that went to a node."),
        (_gauges, "entries", "Cache entries."),
        (_gauges, "bytes", "Size of the cache entries."),
    ):
        samples = {(row.pool, row.cache): getattr(row, attribute) for row in caches.pools}
        yield family(f"nodegate_cache_{attribute}", text, ("pool", "cache"), samples)
    saved = {
        (row.pool, row.cache, name): float(each) for row in caches.pools for name, each in row.saved.items()
    }
    text = "Money saved by cache hits, at the mean price of the serving nodes."
    yield _gauges("nodegate_cache_saved", text, ("pool", "cache", "currency"), saved)
    if (persistent := caches.persistent) is not None:
        yield _gauge("nodegate_persistent_cache_up", "1 while its storage works.", persistent.fault is None)
        yield _gauge(
            "nodegate_persistent_cache_limit_bytes", "The size it may grow to.", persistent.max_bytes
        )


def _cluster(document: GatewaysDocument) -> Iterator[Metric]:
    if document.me is None:
        return
    alive = sum(row.alive for row in document.gateways)
    states = {"alive": alive, "dead": len(document.gateways) - alive}
    yield _gauges("nodegate_gateways", "Gateways of the cluster by state.", ("state",), states)
    differing = sum(bool(row.differs or row.fault) for row in document.gateways)
    text = "Gateways whose policy differs from this one's, or that could not apply one."
    yield _gauge("nodegate_gateway_policy_differs", text, differing)
    text = "Cluster problems, as seen from this gateway."
    yield _gauge("nodegate_cluster_faults", text, len(document.faults))


def _subscriptions(view: SubscriptionsView) -> Iterator[Metric]:
    """By pool, for those that accept subscriptions."""
    pools = view.pools
    websockets = {pool: counts.websockets for pool, counts in pools.items()}
    yield _gauges("nodegate_websockets", "Open WebSockets that end at the gateway.", ("pool",), websockets)
    topics = {(pool, topic): n for pool, counts in pools.items() for topic, n in counts.subscriptions.items()}
    yield _gauges("nodegate_subscriptions", "Subscriptions by topic.", ("pool", "topic"), topics)
    filters = {pool: counts.filters for pool, counts in pools.items()}
    yield _gauges("nodegate_filters", "Filters that clients have installed.", ("pool",), filters)
