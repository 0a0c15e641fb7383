"""Sizes, prices and timeouts on which HAProxy and the relay must agree."""

MAX_BUFFERED_BODY_BYTES = 8192
"""A body up to this size always fits into HAProxy's buffer."""

INSPECTED_BYTES = 12_288
"""Bytes at the start of a response that HAProxy can always inspect before it accepts the response."""

ERROR_SCAN_BYTES = 512
"""How much of the beginning of a provider's response is searched for a throttling error."""

FULL_BUFFER_FREE_BYTES = 1536
"""A response buffer with fewer free bytes than this counts as full. HAProxy never fills it completely: it reserves
1,024 bytes for rewriting headers."""

MAX_INDEXING_BLOCKS = 128
"""Number of blocks below the head whose logs a node may still be indexing. The logs of older blocks count as
indexed."""

MAX_PART_CALLS = 100
"""Number of calls in a batch that nearly every node accepts. A longer batch goes through the relay, which splits it if
the node refuses."""

MAX_WHOLE_CALLS = 1000
"""Maximum number of calls in a batch to a node. The relay validates and serves a longer batch in slices of this
size."""

MAX_PREFERRED_IN_RELAY = 256
"""The most calls with `prefer_trusted` that HAProxy hands to the relay at a time, per policy, and for all gRPC pools
together. Further ones go straight to the trusted nodes."""

HITS_PER_UNIT = 10
"""Number of cache hits that together cost a client one compute unit."""

OVER_LIMIT_RULE = "cost-over-limit"
"""The name of the rule that refuses a request which alone costs more than the client's rate limit. The refusal itself
costs the client nothing: with so low a rate limit, even the usual charge for a refusal could exhaust it."""

EVIDENCE_TIMEOUT = 30
"""Seconds that a node may take to respond to one of the persistent cache's own requests."""

CALLS_PER_SAMPLE = 28
"""One in this many calls is sampled for an audit of third parties' responses. A node that falsifies 200 responses goes
unnoticed with a probability of 0.07%."""

MAX_SAMPLE_BYTES = 16 * 2**20
"""Maximum size of a request and its response that an audit can read."""
