"""Metrics of the outcomes of clients' calls, by node and method."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator

from prometheus_client.core import CounterMetricFamily
from prometheus_client.registry import Collector

from nodegate.common.model import Snapshot

MAX_NODES_BY_METHOD = 100
"""With more nodes than this, all methods have the label `*`, which bounds the number of series."""


class CallCollector(Collector):
    def __init__(self, snapshot: Callable[[], Snapshot | None]) -> None:
        self._snapshot = snapshot

    def collect(self) -> Iterator[CounterMetricFamily]:
        snapshot = self._snapshot()
        stats = {} if snapshot is None else snapshot.calls
        calls, faults = Counter[tuple[str, ...]](), Counter[tuple[str, ...]]()
        for node_id, methods in stats.items():
            for name, method in methods.items():
                labels = (node_id, name if len(stats) <= MAX_NODES_BY_METHOD else "*")
                faults[labels] += method.faults
                calls.update({(*labels, outcome.value): count for outcome, count in method.outcomes.items()})
        for name, text, label_names, counts in (
            ("nodegate_node_calls", "JSON-RPC requests by their outcome at a node.", ("outcome",), calls),
            ("nodegate_node_faults", "Requests that failed at a node and succeeded at another.", (), faults),
        ):
            family = CounterMetricFamily(name, text, labels=("node", "method", *label_names))
            for values, count in counts.items():
                family.add_metric(values, count)
            yield family
