"""Sizes, prices and timeouts on which HAProxy and the relay must agree."""

MAX_BUFFERED_BODY_BYTES = 8192
"""A body up to this size always fits into HAProxy's buffer."""

INSPECTED_BYTES = 12_288
"""A lane always sees this much of a response before it accepts it."""

ERROR_SCAN_BYTES = 512
"""How much of the beginning of a provider's response is searched for a throttling error."""

FULL_BUFFER_FREE_BYTES = 1536
"""HAProxy stops reading before its buffer has less room than this: it reserves 1,024 bytes for rewriting headers."""

MAX_INDEXING_BLOCKS = 128
"""The logs of older blocks count as indexed."""

MAX_PART_CALLS = 100
"""What nearly every node takes in one batch. The relay sends a longer one, and splits it if the node refuses."""

MAX_WHOLE_CALLS = 1000
"""No node gets a longer batch. The relay validates and serves a longer one in slices of this size."""

HITS_PER_UNIT = 10
"""Cache hits that cost a client one unit."""

OVER_LIMIT_RULE = "cost-over-limit"
"""Refuses a request that costs more than a whole rate limit. That refusal is free: it would use up so small a limit."""

EVIDENCE_TIMEOUT = 30
"""Seconds that a node may take for one of the cache's own requests."""

CALLS_PER_SAMPLE = 28
"""One call in this many is audited. Of 200 lies, all escape with a probability of 0.07%."""

MAX_SAMPLE_BYTES = 16 * 2**20
"""Audits cannot read a larger request and response."""
