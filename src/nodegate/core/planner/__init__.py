"""The planner: the desired HAProxy routing, the diff to the running one, and safety checks. Pure.

`steps` calls the stages in order, each a function of `ReconcileFacts`. docs/concepts/health-checks.md has the safety rules.
"""
