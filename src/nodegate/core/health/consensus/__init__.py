"""Fork detection and spot checks: compares the data that a pool's nodes return. Pure; see
docs/concepts/health-checks.md.

In a *round*, the daemon fetches the same blocks from a pool's nodes. It does not reuse the results of health probes,
whose different ages would look like a fork after every reorg. A *spot check* also compares logs, receipts and state.

- `pool`: plans and evaluates the rounds
- `schedule`: chooses a round's nodes
- `votes`: compares block hashes
- `samples`, `spot_checks`: choose the blocks of a spot check, and compare their data
- `object_state`: the spot check for IOTA Rebased
- `disputes`: decides when a node has differed for longer than a reorg can explain
- `doubts`: tracks differences that prove no node wrong
- `history`: tracks the finalized chain

Other tests run between rounds:

- `capabilities`: schedules the next two tests for EVM nodes
- `log_retention`: how far back a node has logs
- `block_parameter`: whether a node honours the block parameter
- `owner_indexes`: whether an IOTA Rebased node can list old objects by owner
"""
