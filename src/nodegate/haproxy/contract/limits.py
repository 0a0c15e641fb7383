"""Sizes, prices and timeouts on which HAProxy and the relay must agree."""

MAX_BUFFERED_BODY_BYTES = 8192
"""A body up to this size always fits into HAProxy's buffer."""

HITS_PER_UNIT = 10
"""Cache hits that cost a client one unit."""

EVIDENCE_TIMEOUT = 30
"""Seconds that a node may take for one of the cache's own requests."""
