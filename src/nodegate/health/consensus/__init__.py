"""Fork detection and spot checks: compares the data that a pool's nodes return. Pure; see
docs/concepts/health-checks.md.

In a *round*, the daemon fetches the same blocks from a pool's nodes. It does not reuse the results of health probes,
whose different ages would look like a fork after every reorg. A *spot check* also compares the blocks' data. The pool's
kind implements the spot check, and also the tests of single nodes between rounds (`nodegate.kinds.data_checks`).

- `pool`: plans and evaluates the rounds
- `schedule`: chooses a round's nodes
- `votes`: compares block hashes
- `disputes`: decides when a node has differed for longer than a reorg can explain
- `doubts`: tracks differences that prove no node wrong
- `history`: tracks the finalized chain
"""
