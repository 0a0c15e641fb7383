"""The daemon: the reconciliation loop, the tasks that feed it, and the cluster. `wiring` connects them."""
