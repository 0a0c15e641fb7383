"""The planner: the desired HAProxy routing, the diff to the running one, and safety checks. Pure.

`steps` calls the stages in order, each a function of `ReconcileFacts`. docs/concepts/health-checks.md has the safety
rules.

Every stage keeps these invariants:

- A plan depends only on the current state of the nodes and on the routing that HAProxy runs now. No plan is remembered,
  so the next one repairs whatever was applied only in part.
- A node whose health is unknown is left alone: its HAProxy server is neither added nor disabled.
- Each node's server is planned once, in its pool's lane for ordinary reads (the main lane). It is copied to the other
  lanes after the safety checks, so a withheld change is withheld in all lanes.
- A removed node's server is drained first, and deleted when it has no requests in flight.
- Among the state changes, servers are enabled before others are drained or disabled.
"""
