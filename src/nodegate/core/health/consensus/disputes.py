"""Hysteresis for failed checks: a difference counts only once it has outlasted an ordinary reorg or a slow index."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from math import inf
from statistics import median_low

from nodegate.common.model import Check, Instant, Mismatch, Seconds
from nodegate.common.model.trust import Trust
from nodegate.core.health.consensus.votes import Result

RECHECK_DELAY = Seconds(3.0)
"""Seconds until a failed check is repeated, and the least that it must last: blocks take time to reach all nodes."""

REPEATED_RECHECK_DELAY = Seconds(1.0)
"""The same for a node that has failed the spot check of the previous block too. Otherwise each reorg of the checked
block would give it the whole delay again."""

INDEX_GRACE = Seconds(15.0)
"""Seconds that a node may take to index a new block's logs and receipts."""

FORK_DEPTH = 3
"""A node is out by the time its fork has this many blocks. Shallower forks are ordinary reorgs."""

DEFAULT_FORK_GRACE = Seconds(6.0)
"""Seconds that a shallower fork may last while the block time is unknown."""

MAX_PROPAGATION = Seconds(6.0)
"""Seconds in which a reorg reaches all nodes of equal height. Heights cannot show a delay of less than a block time."""

MAX_LEAD_GRACE = Seconds(6.0)
"""Further seconds for a node that is ahead of the majority. Limited, since a fork may also grow faster."""

MIN_EJECTION = Seconds(5.0)
MAX_EJECTION = Seconds(600.0)
"""A node returns once it passes the check and has not failed it for a time, which doubles with each relapse. After the
longest time without a failure its record is forgotten."""

MAX_UNCONFIRMED_AGE = Seconds(30.0)
"""Seconds after which a failure that could not be checked again is dropped."""

Key = tuple[str, Check]
"""(node id, check)"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Dispute:
    """A check that a node has failed at `height` without interruption from `since` to `failed_at`.
    See `Result` for `expected`, `actual` and `may_be_late`. `head` was the node's head at the first failure.
    `is_repeated`: it has replaced a dispute about another block. It is confirmed if it still fails at `due_at`, as far as
    that is known now."""

    mismatch: Mismatch
    height: int
    since: Instant
    failed_at: Instant
    expected: str | None = None
    actual: str | None = None
    head: int = 0
    may_be_late: bool = False
    is_repeated: bool = False
    due_at: float = inf
    confirmed: bool = False

    @property
    def ejects(self) -> bool:
        return self.confirmed and self.mismatch.decided


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """The chain in one round: each node's head, the pool's `finalized` height, the block time, and when the pool's
    height last changed."""

    heads: Mapping[str, int]
    finalized: int | None = None
    block_time: Seconds | None = None
    trust: Trust = field(default_factory=Trust)
    advanced_at: float = inf
    is_conclusive: bool = False
    """As in `BlockReport`."""

    def grace(self, node_id: str, dispute: Dispute) -> float:
        """Seconds after which the dispute has lasted too long to be harmless."""
        if dispute.mismatch.check is Check.FORK:
            return self._fork_grace(node_id, dispute)
        if dispute.mismatch.check is Check.FINALITY and self.heads[node_id] <= dispute.head:
            return inf  # on an idle chain, finality reaches the head
        if dispute.may_be_late:
            return INDEX_GRACE
        if dispute.is_repeated:
            return REPEATED_RECHECK_DELAY
        return RECHECK_DELAY

    def _fork_grace(self, node_id: str, dispute: Dispute) -> float:
        head = median_low((self.trust.deciding(self.heads, float) or self.heads).values())
        own = self.heads[node_id]
        may_have_stalled = own > head and self.advanced_at < dispute.since + RECHECK_DELAY
        if may_have_stalled and not self.trust.is_trusted(node_id) and not self._is_finalized(dispute.height):
            return inf  # the few trusted nodes may be stuck on an orphan
        if dispute.mismatch.decided and self.is_conclusive:
            return 0.0
        grace = self._depth_grace(dispute.height, head)
        # A lagging node learns of a reorg after the majority, and a leading one before it. A tie may last until a
        # lagging node has the block.
        block_time = self.block_time or RECHECK_DELAY
        if dispute.mismatch.decided:
            lag = head - own
        else:
            lag = max(self.heads.values()) - min(self.heads.values())
        lead = 0 if self._is_finalized(dispute.height) else own - head  # no reorg replaces such a block
        return grace + max(0, lag) * block_time + min(max(0, lead) * block_time, MAX_LEAD_GRACE)

    def _is_finalized(self, height: int) -> bool:
        return self.finalized is not None and height <= self.finalized

    def _depth_grace(self, height: int, head: int) -> float:
        """Seconds for which nodes with the same `head` may differ at `height`."""
        if self._is_finalized(height):
            return RECHECK_DELAY
        is_shallow = head - height < FORK_DEPTH - 1
        if self.block_time is None:
            return DEFAULT_FORK_GRACE if is_shallow else RECHECK_DELAY
        grace = max(RECHECK_DELAY, min(self.block_time, MAX_PROPAGATION))
        if is_shallow:
            # Two seconds less, which a probe takes to notice the fork.
            return max(grace, (FORK_DEPTH - 1) * self.block_time - 2)
        return grace


@dataclass(frozen=True, slots=True, kw_only=True)
class Disputes:
    """A pool's `open` disputes, and for nodes that have returned the number and time of their `ejections`.

    A dispute is about one node and one check. It opens with a failure, and is confirmed once failures have continued for
    its grace period; until then it does not affect the node's health. A round without a failure need not close it: see
    `_hold`. In particular, an ejected node cannot return by not responding, and each relapse doubles its ejection.
    """

    open: Mapping[Key, Dispute] = field(default_factory=dict)
    ejections: Mapping[str, tuple[int, Instant]] = field(default_factory=dict)

    @property
    def ejected(self) -> frozenset[str]:
        return frozenset(name for (name, _), dispute in self.open.items() if dispute.ejects)

    @property
    def pending(self) -> dict[Key, Dispute]:
        return {key: dispute for key, dispute in self.open.items() if not dispute.confirmed}

    def without(self, node_ids: Collection[str]) -> Disputes:
        return Disputes(
            open={key: each for key, each in self.open.items() if key[0] not in node_ids},
            ejections={name: each for name, each in self.ejections.items() if name not in node_ids},
        )

    def after(
        self, results: Iterable[Result], responded: Collection[str], progress: Progress, now: Instant
    ) -> Disputes:
        """The disputes after a round in which the nodes `responded` and the checks had these `results`."""
        by_key: dict[Key, list[Result]] = {}
        for result in results:
            by_key.setdefault((result.node_id, result.check), []).append(result)
        disputes = {}
        for key in {**self.open, **by_key}:
            name = key[0]
            old = self.open.get(key)
            dispute = _continued(old, by_key.get(key, ()), progress.heads.get(name, 0), now)
            if dispute is not None:
                disputes[key] = _confirmed_if_due(name, dispute, progress)
            elif old is not None:
                hold = self._hold(name, old, passed=key in by_key, responded=name in responded)
                if now - old.failed_at < hold:
                    disputes[key] = old
        ejections = {name: each for name, each in self.ejections.items() if now - each[1] < MAX_EJECTION}
        for name in self.ejected - Disputes(open=disputes).ejected:
            ejections[name] = self.ejections.get(name, (0, now))[0] + 1, now
        return Disputes(open=disputes, ejections=ejections)

    def _hold(self, name: str, dispute: Dispute, passed: bool, responded: bool) -> float:
        """Seconds after its last failure for which a dispute stays open."""
        if not dispute.ejects:
            if passed:
                return 0.0
            if responded or not dispute.confirmed:
                return MAX_UNCONFIRMED_AGE
            return MAX_EJECTION
        if passed:
            relapses = self.ejections.get(name, (0, 0.0))[0]
            return min(MAX_EJECTION, MIN_EJECTION * 2.0 ** min(relapses, 10))
        if responded:
            return MAX_EJECTION
        return inf


def _confirmed_if_due(name: str, dispute: Dispute, progress: Progress) -> Dispute:
    if dispute.confirmed:
        return dispute
    grace = progress.grace(name, dispute)
    is_due = dispute.failed_at - dispute.since >= grace
    return replace(dispute, due_at=dispute.since + grace, confirmed=is_due)


def _continued(old: Dispute | None, results: Collection[Result], head: int, now: Instant) -> Dispute | None:
    """The dispute after one round's results for a node and check; None if none of them failed."""
    failures = {each.height: each.mismatch for each in results if each.mismatch is not None}
    if not failures:
        return None
    decided = {height: each for height, each in failures.items() if each.decided}
    candidates = decided or failures
    by_height = {each.height: each for each in results}
    height = min(candidates)
    if old is not None and old.height in candidates:
        height = old.height
    fresh = Dispute(
        mismatch=candidates[height],
        height=height,
        since=now,
        failed_at=now,
        expected=by_height[height].expected,
        actual=by_height[height].actual,
        head=head,
        may_be_late=any(each.may_be_late for each in results),
    )
    if old is None:
        return fresh
    if old.ejects:  # keeps its reason, which an alert has quoted
        return replace(old, failed_at=now)
    if old.confirmed and not (fresh.may_be_late and fresh.mismatch.decided):
        return replace(fresh, since=old.since, confirmed=True)
    if fresh.mismatch.decided and not old.mismatch.decided:
        # The grace is measured from the majority, which a reorg or an index has reached only now.
        return fresh
    if not _persists(old, by_height):
        return replace(fresh, is_repeated=True)
    return replace(fresh, since=old.since, head=old.head, is_repeated=old.is_repeated)


def _persists(old: Dispute, results: Mapping[int, Result]) -> bool:
    """Whether a round's `results` by height, of which some have failed, show the same difference again."""
    result = results.get(old.height)
    if result is None:
        # Some kinds show a fork at a greater height each time. But a reorg or a rewind may have removed the height.
        higher = [each for height, each in results.items() if height > old.height]
        return old.mismatch.check is Check.FORK and bool(higher) and all(each.mismatch for each in higher)
    if result.mismatch is None:
        return False
    # Further reorgs of the others excuse only a node that follows them.
    has_stayed = result.actual is not None and result.actual == old.actual
    return has_stayed or result.expected == old.expected
