"""Fork detection and spot checks: compares the data that a pool's nodes return. Pure; see
docs/concepts/health-checks.md.

In a *round*, the daemon fetches the same blocks from a pool's nodes. A *spot check* also compares their logs, receipts
and state. `schedule` chooses a round's nodes, and `votes` compares their blocks. `samples` chooses the
blocks whose data `spot_checks` compares. `disputes` decides when a failure has lasted too long for a reorg, `doubts`
keeps differences that prove nothing, and `history` tracks the finalized chain. `pool` combines them.

Between rounds, `capabilities` learns how far back EVM nodes have logs (`log_retention`), and whether they honour the
block parameter (`block_parameter`).

On IOTA Rebased, `object_state` is the spot check, and `owner_indexes` learns between rounds which nodes list old
objects.

A round fetches the blocks itself, instead of reusing probe results. Results of different ages would show a fork after
every reorg.
"""
