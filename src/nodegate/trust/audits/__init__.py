"""Audits: repeats a sample of the calls that third parties have served on other nodes. See docs/concepts/trust.md.

The audited node is the *suspect*, its result for one call is a *claim*, and a node that repeats the call is a
*witness*.

- `auditor`: receives samples from HAProxy, and keeps audits within their limits. Start reading here.
- `samples`: parses a sample into claims.
- `audit`: asks the witnesses about one claim, and reaches a verdict.
- `witnesses`: chooses them.
- `examination`: checks a claim against one witness, using `items` to read results.
- `pruning`: recognises differences that a node's pruning may explain.
- `retries`: the second attempt at an inconclusive audit.
- `submissions`: turns a call that executes a transaction into a lookup, which is safe to repeat.
- `backlog`: keeps undecided submissions until a trusted node is available.
- `messages`: the data that the relay and the daemon exchange."""
