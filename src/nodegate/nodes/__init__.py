"""Node registries, service discovery, kinds of node, and probes."""
