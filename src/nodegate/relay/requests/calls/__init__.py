"""Handlers that rewrite a single call: long block ranges, the block tags `safe` and `finalized`, and calls in a URL."""
