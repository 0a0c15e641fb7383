"""A pool's finalized history: the latest finalized block, and an identity that changes when that block is replaced.

The persistent cache relies on this invariant: under one identity, a finalized block never changes. When the nodes
contradict it, the pool gets a new identity, under which no earlier entry is found. While it is unclear whether they
lag or were reset, the history is not current, and the pool publishes neither an identity nor a finalized block.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, replace

from nodegate.common.model import BlockRef

ORIGIN_HEIGHTS = (0, 1)
"""The blocks that distinguish chains with one chain id. Development chains often share their genesis block."""

MAX_SUSPENSIONS = 3
"""Rounds in which the nodes may be below the finalized block before that counts as a reset."""


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """The `identity` belongs to the chain that has the `origin` hashes and the `finalized` block. `is_current` is False
    until the nodes have confirmed that, as after a restart. While it `is_doubted`, rounds query the origin.
    `suspensions` counts the consecutive rounds in which the nodes were below `finalized`."""

    identity: str | None = None
    origin: tuple[BlockRef, ...] = ()
    finalized: BlockRef | None = None
    safe: BlockRef | None = None
    is_current: bool = False
    is_doubted: bool = True
    suspensions: int = 0

    @property
    def heights(self) -> tuple[int, ...]:
        """The heights that the next round must query."""
        origin = ORIGIN_HEIGHTS if self.is_doubted else ()
        if self.finalized is None:
            return origin
        return (*origin, self.finalized.height)

    def checked(self, chain: str, agreed: Mapping[int, str], head: BlockRef) -> History:
        """The history after a round that queried `heights`, and in which the nodes of `chain` `agreed` on these hashes."""
        origin = tuple(
            BlockRef(height=height, hash=agreed[height]) for height in ORIGIN_HEIGHTS if height in agreed
        )
        is_before_origin = head.height < max(ORIGIN_HEIGHTS)
        if self.identity is None:
            return self if is_before_origin else _new(origin, chain)
        if any(agreed.get(block.height, block.hash) != block.hash for block in self.origin):
            return self._suspended() if is_before_origin else _new(origin, self.identity)
        final = self.finalized
        if final is None or agreed.get(final.height) == final.hash:
            return replace(self, is_current=True, is_doubted=False, suspensions=0)
        if head.height < final.height:  # the nodes lag, or were reset to an earlier block
            if self.suspensions < MAX_SUSPENSIONS:
                return self._suspended()
            return _new(origin, self.identity, head.hash)
        if not self.is_doubted:  # look at the first blocks before deciding
            return replace(self, is_doubted=True, is_current=self.is_current and final.height not in agreed)
        if final.height in agreed:
            return _new(origin, self.identity, head.hash)
        return replace(self, is_current=True, is_doubted=False, suspensions=0)  # the nodes have pruned it

    def _suspended(self) -> History:
        return replace(self, is_current=False, is_doubted=True, suspensions=self.suspensions + 1)

    def advanced(self, safe: BlockRef | None, finalized: BlockRef | None) -> History:
        """The history with the pool's latest tagged blocks, which never go back."""
        if not self.is_current or self.is_doubted:
            return self
        return replace(self, safe=_later(self.safe, safe), finalized=_later(self.finalized, finalized))


def _later(old: BlockRef | None, new: BlockRef | None) -> BlockRef | None:
    if old is None or (new is not None and new.height >= old.height):
        return new
    return old


def _new(origin: tuple[BlockRef, ...], *parts: str) -> History:
    """A history whose identity is the same on all gateways that have seen the same."""
    text = "\0".join((*parts, *(block.hash for block in origin)))
    identity = hashlib.blake2b(text.encode(), digest_size=8).hexdigest()
    return History(identity=identity, origin=origin, is_current=True, is_doubted=False)
