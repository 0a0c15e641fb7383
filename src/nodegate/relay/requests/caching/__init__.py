"""Handlers that serve calls about finalized blocks from the persistent cache. Start at `handler`."""
