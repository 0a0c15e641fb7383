"""Hysteresis for comparisons between nodes. A node whose data differs from the others' is ejected only once the
difference has lasted longer than an ordinary reorg or slow indexing can explain."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from math import inf
from statistics import median_low

from nodegate.base.doubling import doubled
from nodegate.health.consensus.votes import Result
from nodegate.model import Check, Instant, Mismatch, Seconds
from nodegate.model.trust import Trust

RECHECK_DELAY = Seconds(3.0)
"""Seconds until the daemon compares a pool's nodes again after one has returned different data. By default, a node must
also differ for this long before its health is affected, because blocks take time to reach all nodes."""

REPEATED_RECHECK_DELAY = Seconds(1.0)
"""The shortened grace period in seconds before a node is ejected for wrong data, if it has just failed the same check
for another block. With the full period, frequent reorgs of the checked block could postpone the ejection forever."""

INDEX_GRACE = Seconds(15.0)
"""Seconds that a node may take to index a new block's logs and receipts."""

FORK_DEPTH = 3
"""The number of blocks that a node may follow a minority fork before it should be ejected. Shorter forks are treated as
ordinary reorgs."""

DEFAULT_FORK_GRACE = Seconds(6.0)
"""Seconds for which a node may stay on a fork shorter than `FORK_DEPTH` while the block time is unknown."""

MAX_PROPAGATION = Seconds(6.0)
"""The most seconds that a reorg is assumed to take to reach all nodes. Even nodes of equal height may disagree on a
block for one block time, up to this cap, without being ejected."""

MAX_LEAD_GRACE = Seconds(6.0)
"""The most seconds by which a forked node's ejection is postponed because the node is ahead of the majority, and so may
merely have seen a reorg first. The delay is capped because a node on a wrong fork can be ahead too."""

MIN_EJECTION = Seconds(5.0)
"""Seconds for which a node stays ejected after it last returned wrong data. It must also pass the check that it had
failed. The time doubles with each of the node's recent earlier ejections."""
MAX_EJECTION = Seconds(600.0)
"""The most seconds that a responding node stays ejected after its last failed check. Once a node has been back in
service for this long, its earlier ejections no longer lengthen the next one."""

MAX_UNCONFIRMED_AGE = Seconds(30.0)
"""Seconds after which a node's failure in a data comparison is forgotten. This applies only if the failure has not led
to an ejection, and no later comparison has confirmed or refuted it."""

Key = tuple[str, Check]
"""A node's id and a type of check, which together identify a series of comparison results."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Dispute:
    """One node's uninterrupted series of failures of one comparison with other nodes."""

    mismatch: Mismatch
    height: int
    """The height of the block at which the node's data differs."""
    since: Instant
    """The time of the first failure, at which the grace period starts."""
    failed_at: Instant
    """The time of the latest failure."""
    expected: str | None = None
    """The value that the node should have returned, usually the other nodes' block hash. If it changes between two
    comparisons, the other nodes have probably had a reorg."""
    actual: str | None = None
    """The block hash that the node returned; set only by fork checks."""
    head: int = 0
    """The height of the node's latest block at the first failure."""
    may_be_late: bool = False
    """True if the node may merely be slow to index a new block's data. It then gets more time before it is ejected."""
    is_repeated: bool = False
    """True if the node failed the same check for another block just before. It may then be ejected sooner."""
    due_at: float = inf
    """The time at which the grace period ends, as estimated at the latest failure. A failure from then on affects the
    node's health."""
    confirmed: bool = False
    """True once the failures have outlasted the grace period, and so affect the node's health."""

    @property
    def ejects(self) -> bool:
        return self.confirmed and self.mismatch.decided


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """The chain's state in one comparison round, which determines how long nodes may differ."""

    heads: Mapping[str, int]
    """The height that each responding node has reached, by node id."""
    finalized: int | None = None
    """The pool's finalized height, if known."""
    block_time: Seconds | None = None
    trust: Trust = field(default_factory=Trust)
    advanced_at: float = inf
    """The time at which the pool's height last changed; infinity if unknown."""
    is_conclusive: bool = False
    """True if all compared blocks are final and were read by height, so that no reorg can explain a different hash."""

    def grace(self, node_id: str, dispute: Dispute) -> float:
        """Return the seconds for which a node may keep failing a check before the failure affects its health."""
        if dispute.mismatch.check is Check.FORK:
            return self._fork_grace(node_id, dispute)
        if dispute.mismatch.check is Check.FINALITY and self.heads[node_id] <= dispute.head:
            # The node is suspected of returning its head for the `finalized` tag. On an idle chain, the head may really
            # be finalized. So the node is not ejected until it repeats the fault at a greater height.
            return inf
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
            # A third party that is ahead of a stalled pool is not ejected for a fork, because the trusted nodes may be
            # the ones that are stuck on an orphaned block.
            return inf
        if dispute.mismatch.decided and self.is_conclusive:
            return 0.0
        grace = self._depth_grace(dispute.height, head)
        # A node that is N blocks behind or ahead of the majority sees a reorg about N block times later or earlier, so
        # it may differ for that much longer. If no block hash has a majority, the height gap between the highest and
        # the lowest node is used as the lag.
        block_time = self.block_time or RECHECK_DELAY
        if dispute.mismatch.decided:
            lag = head - own
        else:
            lag = max(self.heads.values()) - min(self.heads.values())
        # A node that is ahead normally gets extra time before its ejection, because it may have seen a reorg first. It
        # gets none if it differs on a finalized block, which no reorg can replace.
        lead = 0 if self._is_finalized(dispute.height) else own - head
        return grace + max(0, lag) * block_time + min(max(0, lead) * block_time, MAX_LEAD_GRACE)

    def _is_finalized(self, height: int) -> bool:
        return self.finalized is not None and height <= self.finalized

    def _depth_grace(self, height: int, head: int) -> float:
        """Return the seconds for which nodes may disagree on the block at `height`, given its depth below their
        head."""
        if self._is_finalized(height):
            return RECHECK_DELAY
        is_shallow = head - height < FORK_DEPTH - 1
        if self.block_time is None:
            return DEFAULT_FORK_GRACE if is_shallow else RECHECK_DELAY
        grace = max(RECHECK_DELAY, min(self.block_time, MAX_PROPAGATION))
        if is_shallow:
            # A node should be ejected by the time its fork is `FORK_DEPTH` blocks long. Two seconds are subtracted
            # because the grace period starts late: only when a probe notices the fork.
            return max(grace, (FORK_DEPTH - 1) * self.block_time - 2)
        return grace


@dataclass(frozen=True, slots=True, kw_only=True)
class Disputes:
    """The comparisons that a pool's nodes are failing, and the nodes' recent ejections.

    A *dispute* is one node's series of failures of one check, such as the comparison of block hashes. It affects the
    node's health only once it has lasted for a grace period. It can outlive the last failure (see `_hold`), so that an
    ejected node cannot return to service simply by not responding.
    """

    open: Mapping[Key, Dispute] = field(default_factory=dict)
    ejections: Mapping[str, tuple[int, Instant]] = field(default_factory=dict)
    """For each node that has recently returned from an ejection: its number of ejections, and the time of its
    return."""

    @property
    def ejected(self) -> frozenset[str]:
        return frozenset(name for (name, _), dispute in self.open.items() if dispute.ejects)

    @property
    def pending(self) -> dict[Key, Dispute]:
        """The failed checks that are still within their grace period."""
        return {key: dispute for key, dispute in self.open.items() if not dispute.confirmed}

    def without(self, node_ids: Collection[str]) -> Disputes:
        return Disputes(
            open={key: each for key, each in self.open.items() if key[0] not in node_ids},
            ejections={name: each for name, each in self.ejections.items() if name not in node_ids},
        )

    def after(
        self, results: Iterable[Result], responded: Collection[str], progress: Progress, now: Instant
    ) -> Disputes:
        """Return the nodes' series of failed checks (disputes), updated with one comparison round: new failures start a
        series, lasting ones begin to affect health, and resolved ones are dropped.

        - `responded`: the ids of the nodes that returned blocks in the round.
        """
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
        """Return the seconds for which a node's failure of a check stays on record after the node last failed that
        check. An ejected node stays ejected for that time.

        - `passed`: whether the node passed the disputed check in the latest round.
        - `responded`: whether the node responded at all in the latest round.
        """
        if not dispute.ejects:
            if passed:
                return 0.0
            if responded or not dispute.confirmed:
                return MAX_UNCONFIRMED_AGE
            return MAX_EJECTION
        if passed:
            relapses = self.ejections.get(name, (0, 0.0))[0]
            return doubled(MIN_EJECTION, relapses, limit=MAX_EJECTION)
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
    """Return a node's series of failures of one check, started or extended with the latest comparison's results. Return
    None if no result is a failure."""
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
    # If the node is already ejected, only the time of its latest failure is updated. The description of its fault stays
    # the same, because an alert has already quoted it.
    if old.ejects:
        return replace(old, failed_at=now)
    if old.confirmed and not (fresh.may_be_late and fresh.mismatch.decided):
        return replace(fresh, since=old.since, confirmed=True)
    if fresh.mismatch.decided and not old.mismatch.decided:
        # The nodes' vote was tied, and a majority against this node has just formed. The grace period restarts, because
        # most nodes have only just seen the reorg or indexed the disputed block.
        return fresh
    if not _persists(old, by_height):
        return replace(fresh, is_repeated=True)
    return replace(fresh, since=old.since, head=old.head, is_repeated=old.is_repeated)


def _persists(old: Dispute, results: Mapping[int, Result]) -> bool:
    """Whether a node's new failures continue the difference recorded in `old`, rather than show an unrelated one.

    - `results`: the node's results in the latest round, by height.
    """
    result = results.get(old.height)
    if result is None:
        # The height at which the node differed was not compared again, for example because a reorg has removed that
        # block. The node then counts as still on the same fork only if all higher compared blocks differ too.
        higher = [each for height, each in results.items() if height > old.height]
        return old.mismatch.check is Check.FORK and bool(higher) and all(each.mismatch for each in higher)
    if result.mismatch is None:
        return False
    # A node is ejected only if one disagreement lasts. It counts as the same disagreement if either this node or the
    # other nodes still return the same block hash as in the previous comparison.
    has_stayed = result.actual is not None and result.actual == old.actual
    return has_stayed or result.expected == old.expected
