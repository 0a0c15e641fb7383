"""Metrics of API keys. There may be thousands, so only a fixed number of them get a label of their own."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from heapq import nlargest

from nodegate.keys.views.keys import KeyRow
from nodegate.monitoring.telemetry.catalog import Family, family

MAX_LABELLED_KEYS = 50
OTHER_KEYS = "(other)"
"""The label for the sum of all remaining keys. No key can have this name."""


def key_metrics(rows: Sequence[KeyRow]) -> Iterator[Family]:
    """Yield the metrics of these keys; nothing if there are none."""
    if not rows:
        return
    counts = Counter(row.status for row in rows)
    states = {state: counts[state] for state in ("active", "exhausted", "expired", "revoked")}
    yield family("nodegate_api_keys", states)

    calls = {}
    for period, field in (("day", "calls_today"), ("month", "calls_this_month")):
        by_name = Counter({row.name: getattr(row, field) for row in rows})
        busiest = (+by_name).most_common(MAX_LABELLED_KEYS)
        for name, count in (*busiest, (OTHER_KEYS, by_name.total() - sum(count for _, count in busiest))):
            calls[name, period] = count
    yield family("nodegate_api_key_calls", calls)

    shares = (
        (used, row.name) for row in rows if row.state == "active" and (used := row.quota_used) is not None
    )
    closest = {name: share for share, name in nlargest(MAX_LABELLED_KEYS, shares)}
    yield family("nodegate_api_key_quota_used_ratio", closest)
