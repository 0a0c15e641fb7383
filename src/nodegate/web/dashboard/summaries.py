"""What the pages summarise, and in which order: nodes' traffic, the most urgent pools and nodes, and events. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from nodegate.base.text.formats import plural
from nodegate.model import Intent, Status
from nodegate.monitoring.alerting.rules import Rule
from nodegate.monitoring.node_traffic import Traffic
from nodegate.monitoring.telemetry.events import Event, Kind
from nodegate.views.cache import PoolCacheRow
from nodegate.views.models import PoolRow

Row = Mapping[str, Any]
"""A node, with the fields of NodeRow."""

GROUPS = ("down", "degraded", "unknown", "draining", "up", "standby")
"""The states by which a pool's nodes are counted, the most urgent first."""
HIGH_ERROR_RATE = 0.1
"""The error rate at which a node is highlighted, and listed before others in the same state.

A slow read that is also sent to a second node (hedged) counts as an error of the first. This threshold is above the
share of reads that may be hedged, so that hedging alone does not reach it.
"""


def with_traffic(rows: Sequence[dict[str, Any]], traffic: Mapping[str, Traffic]) -> dict[str, dict[str, Any]]:
    """The rows by id, each with its recent `error_rate` and its `share` of the pool's requests; None without requests."""
    idle = Traffic(0, 0)
    totals = Counter[str]()
    for row in rows:
        totals[row["pool"]] += traffic.get(row["id"], idle).requests
    for row in rows:
        (requests, errors) = traffic.get(row["id"], idle)
        total = totals[row["pool"]]
        row["error_rate"] = errors / requests if requests else None
        row["share"] = requests / total if total else None
    return {row["id"]: row for row in rows}


def group_of(row: Row) -> str:
    """One of `GROUPS`. A node that is drained or being removed counts as draining, whatever its health."""
    if row["intent"] is not Intent.SERVE:
        return "draining"
    if row["standby"] and row["status"] is Status.UP:
        return "standby"
    return str(row["status"].value)


def has_many_errors(row: Row) -> bool:
    return bool((row["error_rate"] or 0) >= HIGH_ERROR_RATE)


def urgency(row: Row) -> tuple[int, bool]:
    """A sort key that puts the nodes that need attention first."""
    return GROUPS.index(group_of(row)), not has_many_errors(row)


def urgent_pools(pools: Iterable[PoolRow], rows: Iterable[Row]) -> list[tuple[PoolRow, list[Row]]]:
    """The pools with their nodes: first those in which no node serves, then by their most urgent node, then by name."""
    members: defaultdict[str, list[Row]] = defaultdict(list)
    for row in rows:
        members[row["pool"]].append(row)
    healthy = GROUPS.index("up"), True

    def key(pool: PoolRow) -> tuple[bool, tuple[int, bool], str]:
        is_out = pool.nodes > 0 and pool.serving == 0
        return not is_out, min([healthy, *map(urgency, members[pool.name])]), pool.name

    return [(pool, members[pool.name]) for pool in sorted(pools, key=key)]


def drain_effect(node: Row, rows: Iterable[Row]) -> tuple[str, bool]:
    """A sentence on what serves the pool once `node` is drained, and whether any node does."""
    pool = node["pool"]
    others = [row for row in rows if row["pool"] == pool and row["id"] != node["id"]]
    if serving := sum(bool(row["serving"]) and not row["standby"] for row in others):
        verb = "is" if serving == 1 else "are"
        return (
            f"{plural(serving, 'other node')} of the pool {pool} {verb} serving.",
            True,
        )
    if any(group_of(row) == "standby" for row in others):
        return f"No other node of the pool {pool} is serving: a standby node will take over.", True
    return f"No other node of the pool {pool} is serving: its clients would get errors.", False


def hit_rate(caches: Iterable[PoolCacheRow]) -> float | None:
    """The share of lookups in these caches that were hits; None without lookups."""
    counts = [(cache.hits, cache.hits + cache.misses) for cache in caches]
    lookups = sum(total for _, total in counts)
    if not lookups:
        return None
    return sum(hits for hits, _ in counts) / lookups


_EVENT_OF_SIGNAL = {
    "node-neighbours": Kind.NEIGHBOURS_LOST.value,
    "certificate-days": Kind.CERTIFICATE_ENDING.value,
    "policy-faults": Kind.POLICY_FAULT.value,
}
"""The event kind for each alert signal whose name differs from it."""


def merge_alerts(events: Sequence[Event], rules: Iterable[Rule]) -> list[Event]:
    """Return the events with each alert merged into the event that caused it, so that it is not listed twice.

    That event gets the alert's severity, if higher, and the rule's name under `alert` in its data. An alert without a
    causing event is kept as it is.
    """
    kinds = {rule.name: [_EVENT_OF_SIGNAL.get(name, name) for name in rule.on] for rule in rules}
    indexes: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
    for index, event in enumerate(events):
        indexes[event.kind.value, event.subject].append(index)
    merged = dict(enumerate(events))
    for index, alert in enumerate(events):
        if alert.kind not in {Kind.ALERT_FIRING, Kind.ALERT_RESOLVED}:
            continue
        rule = str(alert.data.get("rule"))
        causes = [each for kind in kinds.get(rule, ()) for each in indexes[kind, alert.subject]]
        if not causes:
            continue
        del merged[index]
        if alert.kind is Kind.ALERT_FIRING:
            # Allow one second of slack: an alert that fires without delay can be logged just before the event that
            # caused it.
            nearest = max((each for each in causes if events[each].at <= alert.at + 1), default=min(causes))
            cause = merged[nearest]
            severity = max(cause.severity, alert.severity, key=lambda each: each.rank)
            merged[nearest] = replace(cause, severity=severity, data={**cause.data, "alert": rule})
    return list(merged.values())
