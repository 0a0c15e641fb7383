"""Autoscaling decisions: how many nodes a pool needs, and the next action. Pure; the daemon executes them.

- **facts**: the pool as of the latest reconciliation.
- **ledger**: the managed nodes (those that nodegate started) and the last action; stored on disk.
- **decision**: start, drain or stop one node, or do nothing, with a reason.
"""
