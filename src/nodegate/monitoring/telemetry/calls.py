"""Metrics of the outcomes of clients' calls, by node and method, and of rescued calls."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator

from prometheus_client.registry import Collector

from nodegate.model import Snapshot
from nodegate.model.call_stats import RetryReason
from nodegate.monitoring.telemetry.catalog import Family, family

MAX_NODES_BY_METHOD = 100
"""The maximum number of nodes for which call metrics are broken down by method. With more nodes, the `method` label is
always `*`, which bounds the number of series."""


class CallCollector(Collector):
    def __init__(self, snapshot: Callable[[], Snapshot | None]) -> None:
        self._snapshot = snapshot

    def collect(self) -> Iterator[Family]:
        snapshot = self._snapshot()
        stats = {} if snapshot is None else snapshot.calls
        calls = Counter[tuple[str, ...]]()
        faults = Counter[tuple[str, ...]]()
        for node_id, methods in stats.items():
            for name, method in methods.items():
                labels = (node_id, name if len(stats) <= MAX_NODES_BY_METHOD else "*")
                faults[labels] += method.faults
                calls.update({(*labels, outcome.value): count for outcome, count in method.outcomes.items()})
        yield family("nodegate_node_calls_total", calls)
        yield family("nodegate_node_faults_total", faults)
        if snapshot is not None:
            yield from _rescues(snapshot)


def _rescues(snapshot: Snapshot) -> Iterator[Family]:
    rescues = snapshot.rescues
    # Export zeros too, because Prometheus does not count a series' first value as an increase.
    yield family(
        "nodegate_rescued_total",
        {
            (pool, reason.value): rescues.by_pool.get(pool, {}).get(reason, 0)
            for pool in snapshot.health.pools
            for reason in RetryReason
        },
    )
    yield family(
        "nodegate_node_rescued_total",
        {
            (node_id, reason.value): count
            for node_id, counts in rescues.by_node.items()
            for reason, count in counts.items()
        },
    )
