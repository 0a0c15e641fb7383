"""Node probes: scheduling, connections, timeouts and response size limits."""
