"""Health evaluation: derives each node's status from the results of probes. Pure. docs/concepts/health-checks.md
explains the limits.

There are single-node rules (`rules`) and pool rules (`pool`). `assess` applies the single-node rules; `evaluate_health`
adds the pool rules and the hysteresis (rise, fall). Findings from other sources than probes are in `overrides`.

Responses to clients' calls cannot replace probes, because they show neither a node's chain nor its sync flag.
"""

from nodegate.health.evaluation import evaluate_health, restore_since, with_latest_since
from nodegate.health.formats import parse_version
from nodegate.health.rules import Finding, assess, criteria_of, format_reasons

__all__ = [
    "Finding",
    "assess",
    "criteria_of",
    "evaluate_health",
    "format_reasons",
    "parse_version",
    "restore_since",
    "with_latest_since",
]
