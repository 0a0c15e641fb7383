"""The single-machine registry: one SQLite file, and a backup from which lost nodes are recovered."""
