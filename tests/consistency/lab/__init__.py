"""Workloads on the lab's simulated nodes: IOTA Rebased, HORNET, IRI, beacon, Bitcoin and CometBFT.

`workload` has the nodes and faults that these kinds share, and `client` the HTTP client. Each kind's module has its calls,
and translates their responses into operations.
"""
