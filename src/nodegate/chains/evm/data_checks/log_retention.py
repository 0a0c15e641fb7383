"""Finds the oldest block whose logs an EVM node returns. Some nodes silently return `[]` for logs they have pruned.

The method is a binary search over the chain. An empty result alone does not count as pruning, since the early blocks of
most chains have no logs: the node must omit logs that are known to exist. Once the boundary is found, later probes
recheck only one block on each side of it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from nodegate.model import LogAbsence, LogWitness

MOVING_MARGIN_BLOCKS = 32
"""The number of a continuously pruning node's oldest blocks that are treated as having lost their logs already. The
margin covers what the node prunes between two probes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogLimit:
    """A node's retention limit for logs: the oldest block for which it returns them."""

    first: int = 0
    """The height from which the node had logs when it was probed; 0 if no logs were found missing."""
    head: int = 0
    """The node's height when its oldest logs were found. It is set only for a node that prunes continuously, to
    estimate how much it has pruned since."""
    moves: bool = False
    """True if the node is assumed to prune continuously, so that its oldest logs stay a fixed number of blocks below
    its head."""

    @classmethod
    def at_floor(cls, floor: int) -> LogLimit:
        """Return the log retention limit of a node that has all logs from the height `floor` on. A height of 0 or 1
        means that it has pruned nothing."""
        if floor <= 1:
            return cls()
        return cls(first=floor)

    def at(self, head: int) -> int:
        """Return the oldest block for which the node can be relied on for logs when the chain's height is `head`."""
        if not self.moves:
            return self.first
        margin = min(MOVING_MARGIN_BLOCKS, max(0, self.head - self.first) // 2)
        return self.first + max(0, head - self.head) + margin


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSearch:
    """The state of the binary search for the oldest block whose logs one node returns."""

    limit: LogLimit | None = None
    """The retention limit that the last finished search has found; None until a search finishes."""
    witness: LogWitness | None = None
    """The oldest block for which the node has returned logs."""
    missing: int | None = None
    """The height of the newest block whose logs the node provably omits."""
    checks: tuple[LogWitness | int, ...] = ()
    """The blocks still to query in order to verify, without a full search, that the node's logs begin where they did
    before. A plain height should yield no logs. A `LogWitness` is a block whose logs the node should return."""
    low: int = 0
    """The first height of the range that remains to be searched."""
    high: int = 0
    """The exclusive end of the range of heights that remains to be searched."""
    stride: int = 0
    """The maximum distance, in blocks, of the next query from the low end of the range being searched. If the node's
    oldest logs are expected near that end, it starts small and doubles, which is faster than bisection."""
    floor: int = 1
    """The height of the oldest block that the node claims to have."""
    head: int = 0
    """The node's height when the current search for its oldest logs, or the recheck of an earlier result, began."""
    has_moved: bool = False
    """True if the node has lost logs that it returned earlier, which shows that it keeps pruning."""

    @property
    def target(self) -> LogWitness | int | None:
        """The block whose logs to query next, or its height; None if the search is finished."""
        if self.checks:
            return self.checks[0]
        if self.low >= self.high:
            return None
        return min(self.low + self.stride, (self.low + self.high) // 2)

    def restarted(self, floor: int, head: int) -> LogSearch:
        """Start a new search for the node's oldest logs between the heights `floor` and `head`. The old retention limit
        applies until the search finishes."""
        return LogSearch(limit=self.limit, low=floor, high=head, floor=floor, head=head)._concluded()

    def watching(self, empty: int | None, witness: LogWitness | None, floor: int, head: int) -> LogSearch:
        """Start a check that a known retention limit still holds, which is cheaper than a full search.

        - `empty`: a height below the limit, where the node should return no logs.
        - `witness`: the oldest block known to have logs, which the node should return.
        """
        checks = tuple(each for each in (empty, witness) if each is not None)
        return replace(self, checks=checks, low=0, high=0, floor=floor, head=head)

    def after(self, found: LogWitness | LogAbsence) -> LogSearch:
        """Return the search advanced by one step. `found` is the outcome of asking the node for the logs of the block
        `self.target`."""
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
            # If the node has lost logs that it returned earlier, it prunes continuously. Its oldest logs are then only
            # slightly newer than before, so the search for them begins with small steps.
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
        # The node's response about another node's old logs was inconclusive. So ask next for the oldest logs that this
        # node has returned itself.
        if self.witness is not None and self.witness != witness:
            return replace(self, checks=(self.witness,))
        # If an earlier full search found no logs at all on this node, its result is kept instead of searching again.
        if self.witness is None and self.limit is not None:
            return replace(self, checks=())
        return self.restarted(self.floor, self.head)

    def _after_step(self, height: int, found: LogWitness | LogAbsence) -> LogSearch:
        if isinstance(found, LogWitness):
            return replace(self, witness=found, high=height)
        missing = height if found is LogAbsence.MISSING else self.missing
        return replace(self, missing=missing, low=height + 1, stride=2 * self.stride or self.head)

    def _concluded(self) -> LogSearch:
        """Return the search with its resulting retention limit set, or unchanged if blocks remain to be queried."""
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
