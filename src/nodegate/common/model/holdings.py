"""How much a node has of the chain's past, compared with the other nodes of its pool."""

from __future__ import annotations

from dataclasses import dataclass

LAST_RANK = 3
"""Nodes below the first three ranks are not told apart, so that their pruning changes nothing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Holdings:
    """A node's rank by the age of its oldest index entry, block and version of an object. No trusted node has more than
    one of rank 0. `features` are those that say nothing about its history. The default is an unknown node's."""

    indexes: int = LAST_RANK
    blocks: int = LAST_RANK
    objects: int = LAST_RANK
    features: frozenset[str] = frozenset()

    @property
    def ranks(self) -> tuple[int, int, int]:
        """The best node has the least. Indexes come first, because their gaps cannot be seen."""
        return self.indexes, self.blocks, self.objects

    def exceeds(self, other: Holdings) -> bool:
        """True if the node has anything of the past that the other one lacks."""
        return any(own < theirs for own, theirs in zip(self.ranks, other.ranks, strict=True))
