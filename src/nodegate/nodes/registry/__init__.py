"""The registry, in which nodes are declared."""
