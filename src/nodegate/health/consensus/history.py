"""Tracks a pool's finalized chain, and detects when it is replaced, as by the reset of a development network.

The persistent cache stores its entries under an *identity*, a digest that names the finalized chain. If the nodes
contradict a finalized block, the pool gets a new identity, so that no earlier entry is found. While it is unclear
whether the nodes were reset or merely lag, the daemon publishes neither an identity nor a finalized block.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, replace

from nodegate.model import BlockRef

ORIGIN_HEIGHTS = (0, 1)
"""The heights of the blocks whose hashes distinguish chains with the same chain id. Development chains often share
their genesis block."""

MAX_SUSPENSIONS = 3
"""Consecutive comparison rounds in which a pool's head may be below its known finalized block before the chain counts
as reset."""


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """A pool's finalized chain, with the identity under which the persistent cache stores its data."""

    identity: str | None = None
    """A digest that names the finalized chain, and changes when a finalized block is replaced; None until known."""
    origin: tuple[BlockRef, ...] = ()
    """The chain's first blocks, whose hashes reveal a reset."""
    finalized: BlockRef | None = None
    safe: BlockRef | None = None
    is_current: bool = False
    """True while the nodes' block hashes match the remembered finalized chain. It is False after the daemon restarts,
    until the nodes have been compared."""
    is_doubted: bool = True
    """True if the chain may have been reset, so that the next comparison round must query its first blocks."""
    suspensions: int = 0
    """The number of consecutive comparison rounds in which the pool's head was below the recorded finalized block."""

    @property
    def heights(self) -> tuple[int, ...]:
        """The heights that the next comparison round must query to confirm that the finalized chain is unchanged."""
        origin = ORIGIN_HEIGHTS if self.is_doubted else ()
        if self.finalized is None:
            return origin
        return (*origin, self.finalized.height)

    def checked(self, chain: str, agreed: Mapping[int, str], head: BlockRef) -> History:
        """Compare the remembered first and finalized blocks with the nodes' current hashes, and return the updated
        history.

        If the hashes match, the history is confirmed. If the chain was reset, the history gets a new identity, which
        invalidates the persistent cache. If the nodes are below the finalized block, they may merely lag, so the
        history is left unconfirmed for a few comparison rounds before a reset is assumed.

        - `chain`: the pool's chain id, from which the first identity is derived.
        - `agreed`: the majority's hash by height, from a round that has queried `self.heights`.
        """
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
        # A head below the finalized block means that the nodes lag, or were reset to an earlier block.
        if head.height < final.height:
            if self.suspensions < MAX_SUSPENSIONS:
                return self._suspended()
            return _new(origin, self.identity, head.hash)
        # The nodes lack the remembered finalized block, or have another hash for it. Whether the chain was reset is
        # decided in the next comparison round, which also fetches blocks 0 and 1.
        if not self.is_doubted:
            return replace(self, is_doubted=True, is_current=self.is_current and final.height not in agreed)
        if final.height in agreed:
            return _new(origin, self.identity, head.hash)
        # The nodes do not return the remembered finalized block, but no hash suggests a reset of the chain. They are
        # assumed to have pruned that block, so the remembered chain stays valid.
        return replace(self, is_current=True, is_doubted=False, suspensions=0)

    def _suspended(self) -> History:
        return replace(self, is_current=False, is_doubted=True, suspensions=self.suspensions + 1)

    def advanced(self, safe: BlockRef | None, finalized: BlockRef | None) -> History:
        """Return the history with newer safe and finalized blocks. Older blocks are ignored, and so is any update while
        a reset of the chain is suspected."""
        if not self.is_current or self.is_doubted:
            return self
        return replace(self, safe=_later(self.safe, safe), finalized=_later(self.finalized, finalized))


def _later(old: BlockRef | None, new: BlockRef | None) -> BlockRef | None:
    if old is None or (new is not None and new.height >= old.height):
        return new
    return old


def _new(origin: tuple[BlockRef, ...], *parts: str) -> History:
    """Start the history of a new or reset chain. Its identity, under which the persistent cache stores data, is a hash
    of the arguments, so that gateways which have seen the same blocks agree on it."""
    text = "\0".join((*parts, *(block.hash for block in origin)))
    identity = hashlib.blake2b(text.encode(), digest_size=8).hexdigest()
    return History(identity=identity, origin=origin, is_current=True, is_doubted=False)
