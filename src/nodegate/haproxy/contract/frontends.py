"""The names of the frontends through which the relay sends requests."""

READS = "reads"
EVIDENCE = "evidence"
CALLS = "calls"
GRPC = "grpc"

OF_OWN_CALLS = (READS, EVIDENCE)
"""Those for the gateway's own calls to nodes. The others carry clients' calls."""

OF_RELAY = (*OF_OWN_CALLS, CALLS, GRPC)
