"""Handlers for JSON-RPC batches that may have to be split."""
