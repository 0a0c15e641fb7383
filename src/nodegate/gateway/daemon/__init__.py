"""The daemon: the reconciliation loop, and the tasks that feed it."""
