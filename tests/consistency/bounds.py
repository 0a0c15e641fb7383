"""What the consistency suite permits in one run of its fixed seeds. Pure.

A row without a bound must be zero, so no violation is permitted. The bounds are near the counts on an idle machine. They
leave room for timing, because one event often affects several calls.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from consistency.history import Exemption, Harm
from consistency.report import ERRORS, OPERATIONS, count_findings
from consistency.runner import Result

Bounds = Mapping[str, int]

ONE_GATEWAY: Bounds = {
    Harm.WRONG_TO_OWN: 400,
    Harm.WRONG_TO_OTHERS: 30,
    Harm.AVOIDABLE_ERROR: 15,
    Harm.LOST_WITH_RELAY: 30,
    Harm.UNNOTICED_REORG: 3,
    ERRORS: 150,
    **dict.fromkeys(Exemption, 8),
}
"""For about 43,000 calls."""

THREE_GATEWAYS: Bounds = {
    **ONE_GATEWAY,
    Harm.AVOIDABLE_ERROR: 40,
    Harm.LOST_WITH_GATEWAY: 60,
    Exemption.LOST_WRITE: 15,
}
"""For as many. A killed gateway takes its requests in flight and its filters with it."""

DISTANT_NODES: Bounds = {**ONE_GATEWAY, Harm.AVOIDABLE_ERROR: 25, Harm.LOST_WITH_RELAY: 120, ERRORS: 200}
"""For about 22,000 calls. They take longer, so more are in flight when the relay is killed. Five seeds kill it, and each
time a WebSocket may have a batch of up to 27 calls."""

LAST_GOOD_NODE: Bounds = {**ONE_GATEWAY, Harm.WRONG_TO_OWN: 800, ERRORS: 10_000}
"""For about 42,000 calls. In each seed, no node may serve for up to ten seconds."""


def exceeded(results: Sequence[Result], bounds: Bounds) -> list[str]:
    """The rows of the checker's table that are above their bounds."""
    counts = count_findings(results)
    return [row for row, count in counts.items() if row != OPERATIONS and count > bounds.get(row, 0)]


def format_bounds(results: Sequence[Result], bounds: Bounds) -> str:
    counts = count_findings(results)
    lines = [f"{counts.pop(OPERATIONS):>8,}  {OPERATIONS}"]
    lines += (f"{count:>8,}  {row} (at most {bounds.get(row, 0)})" for row, count in counts.items())
    return "\n".join(lines)
