"""Health evaluation: derives each node's status from the results of probes. Pure. docs/concepts/health-checks.md
explains the limits.

There are single-node rules (`rules`) and pool rules (`pool`). `assess` applies the single-node rules; `evaluate_health`
adds the pool rules and the hysteresis (rise, fall). Findings from other sources than probes are in `overrides`.

Responses to clients' calls cannot replace probes, because they show neither a node's chain nor its sync flag.
"""
