"""Outlier ejection: takes a node out of service for a while if too many calls to it fail or time out.

A malicious client could send calls that only some nodes fail. So a suspected node is ejected only if it also fails the
daemon's own test calls (`nodegate.daemon.outliers`). An ejected node counts as down, so safety checks such as
the panic threshold can still keep it in service.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from nodegate.base.doubling import doubled
from nodegate.health.facts import ReconcileFacts
from nodegate.model import Instant, NodeHealth, Seconds, Status
from nodegate.model.call_stats import CallCount, CallOutcome, CallStats, MethodStats

RULE = "errors"

DECAY_SECONDS = 60.0
"""Seconds in which a call's weight in a node's recent error rates decays to 1/e."""

MIN_DEFECTS = 2.5
"""The number of recent failures of one method that a node must reach before the daemon tests it for ejection. Each
failure counts less as it ages, so 2.5 means three in short succession. Failures that the node's configuration explains,
such as pruned data, do not count."""
MIN_DEFECT_RATE = 0.05
"""The minimum share of a method's recent calls that a node must fail before the daemon tests it."""

BASE_EJECTION = Seconds(10.0)
"""Seconds until a node is tested again after its first ejection. The time doubles with each relapse."""
MAX_EJECTION = Seconds(300.0)
"""The maximum seconds until an ejected node is tested again, however often it has relapsed."""

RAMP = (0.1, 0.25, 0.5)
"""The successive shares of its normal weight that a node gets when it returns from an ejection (slow start)."""
RAMP_STEP = Seconds(10.0)
"""Seconds that each step of the slow start lasts after a node returns from an ejection."""

FORGET_AFTER = Seconds(600.0)
"""Seconds after a node's return from which a new ejection starts at the base duration again, instead of doubling."""


def with_counts(stats: CallStats, counts: Iterable[CallCount], now: Instant) -> CallStats:
    """Return the statistics by node and method, updated with the counts of newly finished calls."""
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
    """Return the methods that fail too often, by node id. A method is included only if it has a new failure in
    `counts`."""
    found: dict[str, set[str]] = {}
    for each in counts:
        method = stats[each.node_id][each.method]
        limit = max(MIN_DEFECTS, MIN_DEFECT_RATE * method.recent_calls)
        if each.outcome.is_defect and method.recent_defects >= limit:
            found.setdefault(each.node_id, set()).add(each.method)
    return found


def symptoms(stats: Mapping[str, MethodStats], methods: Iterable[str]) -> tuple[set[str], set[str]]:
    """Return two subsets of `methods`: the ones for which a node has returned errors, and the ones that have timed
    out."""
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
    """A node's removal from service for failing calls. The record outlives the node's return, to recognise a
    relapse."""

    methods: frozenset[str]
    """The RPC methods that the node was suspected of failing, and that the daemon tests with calls of its own."""
    reason: str
    since: Instant
    """The time at which the node was ejected."""
    until: Instant
    """The time at which the daemon next tests the ejected node."""
    duration: Seconds
    """Seconds between two tests of the ejected node."""
    returned_at: Instant | None = None
    """The time at which the node passed a test and returned to service; None while it is ejected."""

    @property
    def is_active(self) -> bool:
        return self.returned_at is None


def after_test(last: Ejection | None, methods: Iterable[str], failure: str, now: Instant) -> Ejection | None:
    """Start, extend or end a node's ejection after the daemon has tested it with its own calls.

    - `last`: the node's current or most recent ejection, if any.
    - `failure`: how the node failed the test; empty if it passed.
    """
    if not failure:
        if last is not None and last.is_active:
            return replace(last, returned_at=now)
        return last
    duration = BASE_EJECTION
    if last is not None:
        if last.returned_at is None:
            return replace(last, reason=failure, until=Instant(now + last.duration))
        if now - last.returned_at < FORGET_AFTER:
            duration = doubled(last.duration, limit=MAX_EJECTION)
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
        # The count of failed probes is reset so that the node leaves service at once. With a count between 0 and
        # `fall`, the daemon would take it for a new node that has failed its first probe, and keep it in HAProxy.
        failures=0,
    )
