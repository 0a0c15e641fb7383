"""Outlier ejection: errors and timeouts of clients' calls make a node a suspect, and an `Ejection` takes it out for a while.

Clients choose their calls, and could choose ones that only some nodes fail. So a suspect is ejected only if it also fails
the daemon's own calls (`nodegate.gateway.daemon.outliers`). An ejected node is down, so the planner's safety checks apply.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from nodegate.common.model import Instant, NodeHealth, Seconds, Status
from nodegate.common.model.call_stats import CallCount, CallOutcome, CallStats, MethodStats
from nodegate.core.facts import ReconcileFacts

RULE = "errors"

DECAY_SECONDS = 60.0
"""After this long, a call weighs 1/e in the recent rates."""

MIN_DEFECTS = 2.5
MIN_DEFECT_RATE = 0.05
"""The recent defects of one method that make a node a suspect: three in short succession, and this share of its calls."""

BASE_EJECTION = Seconds(10.0)
MAX_EJECTION = Seconds(300.0)
"""How long a node is out before it is tested again. The time doubles with each relapse."""

RAMP = (0.1, 0.25, 0.5)
RAMP_STEP = Seconds(10.0)
"""The shares of its weight that a returning node has, each for this long."""

FORGET_AFTER = Seconds(600.0)
"""An ejection this long after a node's return is no relapse."""


def with_counts(stats: CallStats, counts: Iterable[CallCount], now: Instant) -> CallStats:
    """Add calls that have ended by `now`."""
    changed: dict[str, dict[str, MethodStats]] = {}
    for each in counts:
        if each.node_id not in changed:
            changed[each.node_id] = dict(stats.get(each.node_id, {}))
        methods = changed[each.node_id]
        methods[each.method] = _added(methods.get(each.method) or MethodStats(at=now), each, now)
    if not changed:
        return stats
    return {**stats, **changed}


def _added(stats: MethodStats, calls: CallCount, now: Instant) -> MethodStats:
    count = calls.count
    outcome = calls.outcome
    if calls.confirmed:
        return replace(stats, faults=stats.faults + count)
    weight = math.exp(min(0.0, stats.at - now) / DECAY_SECONDS)
    return MethodStats(
        at=now,
        outcomes={**stats.outcomes, outcome: stats.outcomes.get(outcome, 0) + count},
        faults=stats.faults,
        recent_calls=stats.recent_calls * weight + count,
        recent_errors=stats.recent_errors * weight + count * (outcome is not CallOutcome.OK),
        recent_defects=stats.recent_defects * weight + count * outcome.is_defect,
    )


def suspects(stats: CallStats, counts: Iterable[CallCount]) -> dict[str, set[str]]:
    """The nodes that have too many defects, including some among the latest `counts`, each with the failing methods."""
    found: dict[str, set[str]] = {}
    for each in counts:
        method = stats[each.node_id][each.method]
        limit = max(MIN_DEFECTS, MIN_DEFECT_RATE * method.recent_calls)
        if each.outcome.is_defect and method.recent_defects >= limit:
            found.setdefault(each.node_id, set()).add(each.method)
    return found


def symptoms(stats: Mapping[str, MethodStats], methods: Iterable[str]) -> tuple[set[str], set[str]]:
    """Those of a suspect's `methods` that have returned errors, and those that have timed out."""
    failing = set()
    hanging = set()
    for method in methods:
        for outcome in stats[method].outcomes if method in stats else ():
            if outcome is CallOutcome.TIMEOUT:
                hanging.add(method)
            elif outcome.is_defect:
                failing.add(method)
    return failing, hanging


@dataclass(frozen=True, slots=True, kw_only=True)
class Ejection:
    """A node is out `since` then for failing `methods`, and is tested again at `until`, unless it has `returned_at` some
    time. `duration` is the time between these tests."""

    methods: frozenset[str]
    reason: str
    since: Instant
    until: Instant
    duration: Seconds
    returned_at: Instant | None = None

    @property
    def is_active(self) -> bool:
        return self.returned_at is None


def after_test(last: Ejection | None, methods: Iterable[str], failure: str, now: Instant) -> Ejection | None:
    """A node's ejection after a test of `methods`. `failure` describes how it failed, and is empty if it passed."""
    if not failure:
        if last is not None and last.is_active:
            return replace(last, returned_at=now)
        return last
    duration = BASE_EJECTION
    if last is not None:
        if last.returned_at is None:
            return replace(last, reason=failure, until=Instant(now + last.duration))
        if now - last.returned_at < FORGET_AFTER:
            duration = Seconds(min(MAX_EJECTION, 2 * last.duration))
    until = Instant(now + duration)
    return Ejection(methods=frozenset(methods), reason=failure, since=now, until=until, duration=duration)


def with_ejections(facts: ReconcileFacts, ejections: Mapping[str, Ejection]) -> ReconcileFacts:
    """Mark ejected nodes as down, and reduce the weight of those that have just returned."""
    changed: dict[str, NodeHealth] = {}
    for node_id, ejection in ejections.items():
        health = facts.health.nodes.get(node_id)
        if health is None:
            continue
        if ejection.returned_at is None:
            changed[node_id] = _ejected(health, ejection)
        elif health.status.is_healthy and (step := (facts.now - ejection.returned_at) // RAMP_STEP) < len(
            RAMP
        ):
            share = RAMP[max(0, int(step))]
            reason = f"returning after an ejection, with {share:.0%} of its weight"
            changed[node_id] = replace(health, ramp=share, reasons=(*health.reasons, reason))
    return facts.with_health(changed)


def _ejected(health: NodeHealth, ejection: Ejection) -> NodeHealth:
    since = ejection.since
    if health.status is Status.DOWN:
        since = min(health.since, since)
    return replace(
        health,
        status=Status.DOWN,
        since=since,
        reasons=(ejection.reason, *health.reasons),
        rules=(RULE, *health.rules),
        failures=0,  # or the planner takes this for a new node's first failed probe
    )
