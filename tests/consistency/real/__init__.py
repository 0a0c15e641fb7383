"""The EVM workload on real geth and anvil nodes.

A node outside the pool, the *builder*, makes the blocks. What it returns about each block is recorded as the right result.
The pool's nodes import these blocks, each with its own delay. The clients and checks are those of the simulated chain.
"""
