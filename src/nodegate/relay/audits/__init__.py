"""Audits: repeats a sample of third parties' real responses on other nodes. See docs/concepts/trust.md.

- `auditor` takes the `samples`, and keeps audits within their limits. `retries` decides about a second attempt.
- `submissions` turns an execution into a lookup, and the `backlog` keeps it until a trusted node can judge it.
- `audit` asks the witnesses about one claim, and reaches a verdict.
- `examination` checks a claim against one witness. It reads results with `items`, and compares them with `comparison`.
- `messages` are exchanged with the daemon.
"""
