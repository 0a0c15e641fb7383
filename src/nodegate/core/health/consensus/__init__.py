"""Fork detection and spot checks: compares the data that a pool's nodes return. Pure; see docs/concepts/health-checks.md.

The daemon runs *rounds*. `schedule` chooses a round's nodes and heights, and `votes` compares their blocks. `samples`
chooses the blocks whose data `spot_checks` compares. `disputes` decides when a failure has lasted too long for a reorg,
`doubts` keeps differences that prove nothing, and `history` tracks the finalized chain. `pool` combines them.

Between rounds, `capabilities` learns how far back EVM nodes have logs (`log_retention`), and whether they honour the block
parameter (`block_parameter`).

On IOTA Rebased, `object_state` is the spot check, and `owner_indexes` learns between rounds which nodes list old objects.

A round fetches the blocks itself, instead of using the probes'. Results of different ages would show a fork after every reorg.
"""
