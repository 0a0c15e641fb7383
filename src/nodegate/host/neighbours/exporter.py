"""Prometheus metrics for neighbours."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from nodegate.host.neighbours.watch import Watch
from nodegate.nodes.neighbours.tracks import State, cut_off

METRICS: Mapping[str, str] = {
    "nodegate_neighbours_up": "1 if the node responded to the last poll, else 0.",
    "nodegate_neighbours_look_age_seconds": "Time since the node last responded.",
    "nodegate_neighbours": "Neighbours by state: live, quiet or dead.",
    "nodegate_neighbours_cut_off": "1 if no neighbour has had anything new for the grace period.",
    "nodegate_neighbours_removed": "Dead neighbours that were removed since the watch began.",
    "nodegate_neighbour_connected": "1 if the neighbour is connected, else 0; absent if not reported.",
    "nodegate_neighbour_quiet_seconds": "Time since the neighbour last delivered a new transaction.",
    "nodegate_neighbour_dead": "1 if the neighbour is dead: silent, or behind the others, for the grace period.",
    "nodegate_neighbour_transactions": (
        "Transactions (messages, blocks) since it connected, by what: all, new, invalid, stale, known, sent, "
        "requested, dropped."
    ),
}
"""Help text by metric name; counters get the suffix `_total`."""


class NeighbourCollector(Collector):
    """Exports the latest poll. Neighbours are omitted while the node is down, so stale counters never look current."""

    def __init__(self, watch: Watch) -> None:
        self._watch = watch

    def collect(self) -> Iterator[Metric]:
        watch = self._watch
        yield _gauge("nodegate_neighbours_up", [((), watch.up)])
        if (age := watch.age()) is not None:
            yield _gauge("nodegate_neighbours_look_age_seconds", [((), age)])
        name = "nodegate_neighbours_removed"
        yield CounterMetricFamily(name, METRICS[name], value=watch.removed)
        if not watch.up:
            return
        rows = watch.rows
        states = [((state.value,), sum(row.state is state for row in rows)) for state in State]
        yield _gauge("nodegate_neighbours", states, "state")
        yield _gauge("nodegate_neighbours_cut_off", [((), cut_off(rows))])
        named = [((row.neighbour.uri,), row) for row in rows]
        connected = [(key, row.neighbour.connected) for key, row in named]
        known = [(key, value) for key, value in connected if value is not None]
        yield _gauge("nodegate_neighbour_connected", known, "neighbour")
        quiet = [(key, row.quiet) for key, row in named]
        yield _gauge("nodegate_neighbour_quiet_seconds", quiet, "neighbour")
        dead = [(key, row.state is State.DEAD) for key, row in named]
        yield _gauge("nodegate_neighbour_dead", dead, "neighbour")
        name = "nodegate_neighbour_transactions"
        counters = CounterMetricFamily(name, METRICS[name], labels=("neighbour", "what"))
        for key, row in named:
            for what, count in row.neighbour.counters.items():
                counters.add_metric((*key, what), count)
        yield counters


def _gauge(name: str, values: Iterable[tuple[tuple[str, ...], float]], *labels: str) -> GaugeMetricFamily:
    family = GaugeMetricFamily(name, METRICS[name], labels=labels)
    for key, value in values:
        family.add_metric(key, float(value))
    return family
