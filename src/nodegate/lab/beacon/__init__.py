"""A simulated beacon node, with its API for validators."""
