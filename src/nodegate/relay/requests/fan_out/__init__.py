"""Handlers that send one call to several nodes: broadcasts, quorum reads and IRI's transaction lookups."""
