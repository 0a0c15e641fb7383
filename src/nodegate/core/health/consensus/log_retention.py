"""The search for the oldest block whose logs an EVM node returns. Some nodes return `[]` before their retention limit.

The search bisects the chain. It reports a limit only with proof that the node omits the logs of some block, since the early
blocks of most chains have none. Afterwards two blocks are watched: the oldest with logs, and the newest without."""

from __future__ import annotations

from dataclasses import dataclass, replace

from nodegate.common.model import LogAbsence, LogWitness

MOVING_MARGIN_BLOCKS = 32
"""Added to a limit that may move: the node prunes between two probes, and its head is ahead of the known one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogLimit:
    """A node had logs from block `first` on (0: no gap was found) while its head was `head`. If the limit `moves`, it is
    assumed to keep its distance from the head."""

    first: int = 0
    head: int = 0
    moves: bool = False

    @classmethod
    def at_floor(cls, floor: int) -> LogLimit:
        """The limit of a node without a gap above `floor`, its first block with receipts."""
        if floor <= 1:
            return cls()
        return cls(first=floor)

    def at(self, head: int) -> int:
        """The block from which the node can be relied on for logs at this `head`."""
        if not self.moves:
            return self.first
        margin = min(MOVING_MARGIN_BLOCKS, max(0, self.head - self.first) // 2)
        return self.first + max(0, head - self.head) + margin


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSearch:
    """One node's search, and the `limit` that it last found.

    `witness` is the oldest block for which the node has returned logs, and `missing` the newest whose logs it omits.
    `checks` are blocks to look at first. Then the blocks from `low` to before `high` remain to be searched, at most
    `stride` blocks above `low`. `floor` is the first block that the node claims to have, and `head` its head.
    `has_moved`: the node has lost logs that it had."""

    limit: LogLimit | None = None
    witness: LogWitness | None = None
    missing: int | None = None
    checks: tuple[LogWitness | int, ...] = ()
    low: int = 0
    high: int = 0
    stride: int = 0
    floor: int = 1
    head: int = 0
    has_moved: bool = False

    @property
    def target(self) -> LogWitness | int | None:
        """The block to look at next, or its height; None if the search is finished."""
        if self.checks:
            return self.checks[0]
        if self.low >= self.high:
            return None
        return min(self.low + self.stride, (self.low + self.high) // 2)

    def restarted(self, floor: int, head: int) -> LogSearch:
        """A search of the whole chain. The old limit applies meanwhile."""
        return LogSearch(limit=self.limit, low=floor, high=head, floor=floor, head=head)._concluded()

    def watching(self, empty: int | None, witness: LogWitness | None, floor: int, head: int) -> LogSearch:
        """Check the result of a search: the node should have the logs of `witness`, but none from `empty` up to there."""
        checks = tuple(each for each in (empty, witness) if each is not None)
        return replace(self, checks=checks, low=0, high=0, floor=floor, head=head)

    def after(self, found: LogWitness | LogAbsence) -> LogSearch:
        """The search after a look at `target`."""
        target = self.target
        assert target is not None
        if isinstance(target, LogWitness):
            search = self._after_witness(target, found)
        elif self.checks:
            search = self._after_empty(found)
        else:
            search = self._after_step(target, found)
        return search._concluded()

    def _after_empty(self, found: LogWitness | LogAbsence) -> LogSearch:
        rest = self.checks[1:]
        known = [each.block.height for each in rest if isinstance(each, LogWitness)]
        if isinstance(found, LogWitness) and all(found.block.height < height for height in known):
            return self.restarted(self.floor, self.head)
        return replace(self, checks=rest)

    def _after_witness(self, witness: LogWitness, found: LogWitness | LogAbsence) -> LogSearch:
        if isinstance(found, LogWitness):
            return replace(self, checks=(), witness=found)
        height = witness.block.height
        if found is LogAbsence.MISSING:
            # A limit that moves is still near, so the search begins with small steps.
            has_moved = self.witness == witness
            return replace(
                self,
                checks=(),
                witness=None,
                missing=height,
                low=height + 1,
                high=self.head,
                stride=1 if has_moved else self.head,
                has_moved=has_moved,
            )
        if self.witness is not None and self.witness != witness:  # another node's block, which this one lacks
            return replace(self, checks=(self.witness,))
        if self.witness is None and self.limit is not None:  # it has been searched in vain
            return replace(self, checks=())
        return self.restarted(self.floor, self.head)

    def _after_step(self, height: int, found: LogWitness | LogAbsence) -> LogSearch:
        if isinstance(found, LogWitness):
            return replace(self, witness=found, high=height)
        missing = height if found is LogAbsence.MISSING else self.missing
        return replace(self, missing=missing, low=height + 1, stride=2 * self.stride or self.head)

    def _concluded(self) -> LogSearch:
        """With the new limit, if the search is finished."""
        if self.target is not None:
            return self
        if self.missing is None:
            return replace(self, limit=LogLimit.at_floor(self.floor))
        if self.witness is None:
            first = self.missing + 1
        else:
            first = self.witness.block.height
        old = self.limit
        has_stayed = old is not None and old.first == first and (old.head < self.head or not old.moves)
        if has_stayed and not self.has_moved:
            return replace(self, limit=LogLimit(first=first))
        return replace(self, limit=LogLimit(first=first, head=self.head, moves=True))
