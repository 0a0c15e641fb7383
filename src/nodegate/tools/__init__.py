"""Tools around the gateway: host tools, simulated nodes, test clouds and config generators for other programs."""
