"""The parts of `nodegate neighbours` that run on a node's host: edits of its files, the watch loop and its metrics."""
