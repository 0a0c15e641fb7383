"""The daemon's Prometheus metrics, in a registry of their own."""

from __future__ import annotations

import platform
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, TypeVar

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram
from prometheus_client.exposition import choose_encoder
from prometheus_client.gc_collector import GCCollector
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from nodegate.model import Observation, Reading, Snapshot
from nodegate.monitoring.telemetry.calls import CallCollector
from nodegate.monitoring.telemetry.catalog import METRICS, Family
from nodegate.monitoring.telemetry.events import Event
from nodegate.monitoring.telemetry.logs import status_changes
from nodegate.monitoring.telemetry.state import StateCollector
from nodegate.ports import Clock

PROBE_BUCKETS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30)
LATENESS_BUCKETS = (0.001, 0.01, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30)
RECONCILE_BUCKETS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.2, 0.5, 1, 2.5, 5, 10)

M = TypeVar("M", Counter, Gauge, Histogram)


class Supplied(Collector):
    """Exports the metrics that the caller has put into `families` before the scrape."""

    families: Sequence[Family] = ()

    def collect(self) -> Sequence[Family]:
        return self.families


class Telemetry:
    """One daemon's Prometheus metrics. They are not global, so two daemons in one process keep separate metrics.

    - `state`: collects the metrics that are computed from the daemon's snapshot at each scrape.
    - `lateness`: how many seconds late the probes start.
    - `in_flight`: the number of running probes.
    - `haproxy_starts`, `task_restarts`: the restarts of HAProxy and of each daemon task after a failure.
    """

    def __init__(self, *, clock: Clock, version: str) -> None:
        self.registry = own = CollectorRegistry()
        self.state = StateCollector(clock)
        own.register(self.state)
        own.register(CallCollector(lambda: self.state.snapshot))
        self.api_keys = Supplied()
        own.register(self.api_keys)
        ProcessCollector(registry=own)
        GCCollector(registry=own)
        self._register(Gauge, "nodegate_build_info").labels(version, platform.python_version()).set(1)

        self._status_changes = self._register(Counter, "nodegate_verdict_changes_total")
        self._probes = self._register(Histogram, "nodegate_probe_duration_seconds", buckets=PROBE_BUCKETS)
        self._outcomes = self._register(Counter, "nodegate_probes_total")
        self.lateness = self._register(Histogram, "nodegate_probe_lateness_seconds", buckets=LATENESS_BUCKETS)
        self.in_flight = self._register(Gauge, "nodegate_probes_in_flight")

        self._reconciliations = self._register(
            Histogram, "nodegate_pass_duration_seconds", buckets=RECONCILE_BUCKETS
        )
        self._changes = self._register(Counter, "nodegate_changes_total")
        self._refused = self._register(Counter, "nodegate_changes_refused_total")
        self.haproxy_starts = self._register(Counter, "nodegate_haproxy_restarts_total")
        self.task_restarts = self._register(Counter, "nodegate_task_restarts_total")

        self.audits = self._register(Counter, "nodegate_audits_total")
        self._events = self._register(Counter, "nodegate_events_total")
        self._sizes = self._register(Gauge, "nodegate_scaling_nodes")
        self._actions = self._register(Counter, "nodegate_scaling_actions_total")
        self._registrations = self._register(Gauge, "nodegate_registrations")
        self._mails = self._register(Counter, "nodegate_portal_mails_total")
        self._waiting_mails = self._register(Gauge, "nodegate_portal_mails_waiting")

    def _register(self, metric_type: type[M], name: str, **options: Any) -> M:
        definition = METRICS[name]
        return metric_type(name, definition.help, definition.labels, registry=self.registry, **options)

    def record_reconciliation(self, before: Snapshot, after: Snapshot) -> None:
        """Record a reconciliation from one published snapshot to the next. Call once for each."""
        self.state.snapshot = after
        self._reconciliations.observe(after.pass_duration)
        for change in after.plan.changes:
            self._changes.labels(change.kind.value).inc()
        self._refused.inc(len(after.refused))
        for pool, was, health in status_changes(before, after):
            self._status_changes.labels(pool, was.value, health.status.value).inc()

    def record_probe(self, observation: Observation, kind: str) -> None:
        outcome = observation.outcome
        self._probes.labels(kind).observe(observation.duration)
        result = "ok" if isinstance(outcome, Reading) else outcome.kind.value
        self._outcomes.labels(kind, result).inc()

    def count_events(self, events: Iterable[Event]) -> None:
        for event in events:
            self._events.labels(event.kind.value, event.severity.value).inc()

    def set_sizes(self, pool: str, **counts: int) -> None:
        for what, count in counts.items():
            self._sizes.labels(pool, what).set(count)

    def count_scaling(self, pool: str, action: str, *, ok: bool) -> None:
        self._actions.labels(pool, action, "ok" if ok else "failed").inc()

    def set_registrations(self, states: Mapping[str, int], waiting: int) -> None:
        self._registrations.clear()
        for state, count in states.items():
            self._registrations.labels(state).set(count)
        self._waiting_mails.set(waiting)

    def count_mail(self, outcome: str) -> None:
        """Count a mail that was `sent`, `put off` or `given up`."""
        self._mails.labels(outcome).inc()

    def exposition(self, accept: str = "") -> tuple[bytes, str]:
        """All metrics for a scraper with that Accept header: the text and its content type."""
        encode, content_type = choose_encoder(accept)
        return encode(self.registry), content_type
