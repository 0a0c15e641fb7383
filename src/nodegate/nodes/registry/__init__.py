"""Node registries, and the document formats in which nodes are declared."""
