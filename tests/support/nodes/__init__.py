"""Real nodes, and simulated ones that the lab does not have."""
