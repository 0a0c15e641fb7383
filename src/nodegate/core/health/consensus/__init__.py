"""Fork detection and spot checks: compares the data that a pool's nodes return. Pure; see docs/concepts/fork-detection.md.

The daemon runs *rounds*. `schedule` chooses a round's nodes and heights, `votes` compares their responses, `disputes`
decides when a difference has lasted too long for a reorg, and `history` tracks the finalized chain. `pool` combines them.
"""
