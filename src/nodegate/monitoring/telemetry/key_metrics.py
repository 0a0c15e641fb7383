"""Metrics of API keys. There may be thousands, so only a fixed number of them get a label of their own."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from heapq import nlargest

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from nodegate.core.views.api_keys import KeyRow

MAX_LABELLED_KEYS = 50
OTHER_KEYS = "(other)"
"""The label for the sum of all remaining keys. No key can have this name."""


class KeyCollector(Collector):
    """Collects from `rows`, which are set before each scrape. Without keys there are no metrics."""

    def __init__(self) -> None:
        self.rows: Sequence[KeyRow] = ()

    def collect(self) -> Iterator[GaugeMetricFamily]:
        if not (rows := self.rows):
            return
        states = GaugeMetricFamily("nodegate_api_keys", "API keys by state.", labels=("state",))
        counts = Counter(row.status for row in rows)
        for state in ("active", "exhausted", "expired", "revoked"):
            states.add_metric((state,), counts[state])
        yield states

        text = "Calls of the busiest API keys in the whole cluster, today and in this month."
        calls = GaugeMetricFamily("nodegate_api_key_calls", text, labels=("key", "period"))
        for period, field in (("day", "calls_today"), ("month", "calls_this_month")):
            by_name = Counter({row.name: getattr(row, field) for row in rows})
            busiest = (+by_name).most_common(MAX_LABELLED_KEYS)
            for name, count in (*busiest, (OTHER_KEYS, by_name.total() - sum(count for _, count in busiest))):
                calls.add_metric((name, period), count)
        yield calls

        text = "Used share of the daily or monthly quota, for the active API keys that are closest to it."
        quotas = GaugeMetricFamily("nodegate_api_key_quota_used_ratio", text, labels=("key",))
        shares = (
            (used, row.name) for row in rows if row.state == "active" and (used := row.quota_used) is not None
        )
        for share, name in nlargest(MAX_LABELLED_KEYS, shares):
            quotas.add_metric((name,), share)
        yield quotas
