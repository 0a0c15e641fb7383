"""The planner: the desired HAProxy routing, the diff to the running one, and safety checks. Pure.

`steps` calls the stages in order, each a function of `ReconcileFacts`. docs/concepts/health-checks.md has the safety rules.

Every stage keeps these invariants:

- A plan depends only on the facts, which include the routing that HAProxy runs now. No plan is remembered, so the next
  one repairs whatever was applied only in part.
- Unknown health changes nothing: such a node keeps its server, and gets none if it has none.
- A node is decided on once, in its pool's lane for ordinary reads (the main lane). The other lanes mirror the result
  after the safety checks, so a withheld change is withheld in all of them.
- A removed node's server is drained first, and deleted when it has no requests in flight.
- Among the state changes, servers are enabled before others are drained or disabled.
"""
