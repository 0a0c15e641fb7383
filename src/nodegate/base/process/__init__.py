"""A long-running process's event loop, heap, limits and error output, and the programs that it starts."""
