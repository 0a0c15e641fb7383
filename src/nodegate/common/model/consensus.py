"""What a pool's nodes agree on: the blocks of their common chain, and which nodes return correct data."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class BlockRef:
    """A block, beacon block, checkpoint or milestone: its height (beacon: slot), and its hash, root or digest."""

    height: int
    hash: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Consensus:
    """The result of comparing a pool's nodes; empty until the first comparison, and for kinds without block hashes.

    `head`, `safe` and `finalized` are the latest blocks that a majority agrees on. On a chain without a `finalized`
    tag, `finalized` is the pool's `finality_depth` below the head. `safe` and `finalized` never go back while
    `identity` stays the same.

    `identity` names the chain's finalized history, in 16 hex digits, and is None while that is unknown or disputed. It
    survives restarts, and changes when the chain is reset or a finalized block is replaced.

    `verified` are the ids of the nodes whose data may be cached: they are on the majority's chain, and no check of
    theirs is failing. `conflict` describes a disagreement that no majority resolves."""

    head: BlockRef | None = None
    safe: BlockRef | None = None
    finalized: BlockRef | None = None
    identity: str | None = None
    verified: frozenset[str] = frozenset()
    conflict: str = ""
