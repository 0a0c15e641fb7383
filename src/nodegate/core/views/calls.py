"""A node's error rates by method, as documents."""

from __future__ import annotations

from collections.abc import Mapping

from nodegate.common.model.call_stats import CallOutcome, MethodStats
from nodegate.core.views.models import MethodErrors


def method_errors(methods: Mapping[str, MethodStats]) -> tuple[MethodErrors, ...]:
    """The methods with the most errors first."""
    rows = (_row(name, stats) for name, stats in methods.items() if stats.recent_calls)
    return tuple(sorted(rows, key=lambda row: (-row.faults, -row.errors, -row.calls, row.method)))


def _row(name: str, stats: MethodStats) -> MethodErrors:
    causes = {
        outcome.value: count for outcome, count in stats.outcomes.items() if outcome is not CallOutcome.OK
    }
    return MethodErrors(
        method=name,
        calls=sum(stats.outcomes.values()),
        errors=sum(causes.values()),
        causes=causes,
        faults=stats.faults,
        error_rate=round(stats.recent_errors / stats.recent_calls, 4),
    )
