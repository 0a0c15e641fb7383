"""API documents about calls: a node's error rates by method, successful retries, and errors that the error table
lacks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from pydantic import Field

from nodegate.base.text.formats import iso
from nodegate.base.text.redaction import without_secrets
from nodegate.model import ServerTraffic
from nodegate.model.call_stats import CallOutcome, MethodStats, RetryReason
from nodegate.model.node_errors import UnmatchedErrors
from nodegate.views.models import FailedAttempts, MethodErrors, RescuesView, View


class UnmatchedErrorRow(View):
    """An error that a node has returned, and that has no entry in the error table."""

    node: str
    code: int | None
    message: str = Field(description="a pattern in lower case, with placeholders for numbers and hashes")
    data: str = Field(description="the same for the error's data; empty: none")
    count: int = Field(description="since the daemon started")
    last_at: str


class UnmatchedErrorsDocument(View):
    """The errors of this gateway's nodes that have no entry in the error table, most frequent first."""

    errors: tuple[UnmatchedErrorRow, ...]


def unmatched_errors_document(errors: UnmatchedErrors, node_ids: Collection[str]) -> UnmatchedErrorsDocument:
    rows = (
        UnmatchedErrorRow(
            node=error.node_id,
            code=error.code,
            message=without_secrets(error.message),
            data=without_secrets(error.data),
            count=seen.count,
            last_at=iso(seen.last) or "",
        )
        for error, seen in errors.items()
        if error.node_id in node_ids
    )
    return UnmatchedErrorsDocument(errors=tuple(rows))


def failed_attempts(traffic: Mapping[tuple[str, str], ServerTraffic], *, limit: int = 3) -> FailedAttempts:
    """Sum HAProxy's error counters for each node over all lanes, and name the nodes with the most.

    The guard's error counters are not used, because the guard never sees a connection that a node refuses.
    """
    counts = Counter[str]()
    for (_, node_id), counters in traffic.items():
        if counters.errors:
            counts[node_id] += counters.errors
    return FailedAttempts(total=counts.total(), nodes=dict(counts.most_common(limit)))


def rescues_view(counts: Mapping[RetryReason, int]) -> RescuesView:
    ranked = sorted(counts, key=lambda reason: (-counts[reason], reason))
    return RescuesView(total=sum(counts.values()), reasons={each.value: counts[each] for each in ranked})


def method_errors(methods: Mapping[str, MethodStats]) -> tuple[MethodErrors, ...]:
    """Build a node's error statistics for each recently called method, the worst method first."""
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
