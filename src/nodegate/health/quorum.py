"""A pool's quorum: the height that a majority of its nodes supports.

The quorum height is the largest height that a majority of the voters has reached. It is sticky: it moves up or down
only as far as a majority forces it. With three or more voters one lying node never decides, and the height stays
between the lowest and highest honest one. docs/concepts/health-checks.md explains the limits in small pools.

Using the maximum would let one faulty node take out the whole pool, and using the mean would let it shift the height.
Heights are not extrapolated to the present, because an extrapolated chain would continue when the real one halts.
Only the height of a rarely probed backup is extrapolated, and never beyond a height that another node has reached.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, replace

from nodegate.health.chain import PoolChain, chain_of
from nodegate.health.electors import Electors, electors_of
from nodegate.health.facts import ReconcileFacts
from nodegate.health.lag_limit import with_lag_limit
from nodegate.health.rules import FRESH_HEAD_AGE, MAX_CLOCK_SKEW
from nodegate.health.samples import BLOCK_TIMESTAMP_TOLERANCE, Sample, is_outdated, sample_of
from nodegate.model import (
    Criteria,
    Instant,
    Intent,
    Node,
    PoolView,
    Seconds,
)

MAX_UNTIMED_STALL = Seconds(3600.0)
"""The longest stall, in seconds, that may explain the height gap between a pool's two voting nodes if blocks have no
timestamps. The higher node is not believed if it leads by more blocks than the chain can add in this time."""

DEFAULT_LEADER_STALL = Seconds(60.0)
"""Seconds without a new block after which a node that sets its pool's height counts as stalled. This default applies
while the block time is unknown.

A stall has two effects. The higher of two nodes no longer sets the height alone, and a trusted node that third parties
have overtaken loses its vote.
"""


DEFAULT_BLOCK_TIME = Seconds(0.1)
"""Seconds per block assumed until the pool's block time is learned. It is about that of the fastest known chains, so
that blocks added between two nodes' probes are not mistaken for lag."""

DRIFT_FACTOR = 2.0
"""The safety factor on the number of blocks expected between two probes, since block times vary and are estimated."""

STALL_STEPS = 5
"""The number of block times without progress after which a node counts as stalled, if its pool has advanced."""

STALL_HEIGHTS = 2
"""Blocks that a node must be behind its pool to count as stalled. A single block may still be propagating."""

MIN_TIMED_ADVANCES = 4
"""The base number of increases of a pool's height that must be observed before the estimated block time is used.

Two more are required for each block of allowed lag, to dilute false measurements. A lying node can move the pool's
height from the slowest honest node's to the fastest one's, which looks like a series of quick blocks.
"""

DEFAULT_SPREAD_HEIGHTS = 5
"""Blocks by which honest nodes' heights may differ if `max_lag` is not set."""

AVERAGED_ADVANCES = 10
"""The approximate number of measurements in the moving average of the block time, which follows a changing chain."""

OUTLIER_FACTOR = 3.0
"""The factor by which one measured block interval may differ from the estimated block time. A measurement beyond that
is clamped, so that a halt of the chain does not distort the estimate."""

CATCH_UP_HEIGHTS = 10
"""Blocks behind its own reported tip beyond which a node is catching up, rather than waiting for the latest block."""

MIN_REWIND_HEIGHTS = 10
"""The number of blocks by which a pool's height must fall for the chain to count as rewound. Smaller falls are ignored,
because a lying node can cause them."""

MIN_BLOCK_TIME = Seconds(0.001)
"""The lower bound of the estimated block time in seconds, which keeps divisions finite. No chain is faster."""

OLD_VOTE_PROBES = 2
"""The age, in probe intervals, beyond which the height of a rarely probed backup provider is extrapolated."""

FULL_QUORUM = 3
"""The number of voters needed for a majority to show which node is wrong. Two only show that one of them is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Quorum:
    """The result of a pool's vote on its height, against which each of its nodes is checked."""

    criteria: Criteria
    view: PoolView
    """The pool's state after the vote. Its height is None until enough nodes have reported once, and then stays
    known."""
    votes: Mapping[str, Sample]
    """The height samples of the nodes that have a vote, by node id."""
    min_advances: int
    """The number of increases of the pool's height that must be observed before the estimated block time is used."""
    chain: PoolChain
    frozen: Set[str] = frozenset()
    """The nodes that have lost their vote, because they have stalled while a trusted one adds fresh blocks."""
    ceiling: int | None = None
    """The median of the chain tips that the voters know of; None if too few know one. A node that claims a height far
    above it is reported as ahead of its pool."""
    informed: int = 0
    """The number of voters that know the chain's tip, which a syncing node may not."""
    oldest: Instant | None = None
    """The probe time of the oldest vote."""
    leader: Sample | None = None
    """The height sample of the higher node in a pool with exactly two voters, which may set the pool's height alone.
    None in other pools, or if its lead is implausible."""

    @property
    def step(self) -> Seconds | None:
        """The estimated block time in seconds; None until enough blocks have been timed."""
        if self.view.advances >= self.min_advances:
            return self.view.step
        return None

    def drift(self, span: float) -> int:
        """Return the number of blocks that the chain may plausibly add in `span` seconds."""
        return math.ceil(DRIFT_FACTOR * max(0.0, span) / (self.step or DEFAULT_BLOCK_TIME))

    def stall_limit(self, steps: int) -> Seconds | None:
        """Return the seconds for which a height may stay unchanged, or None while the limit is unknown.

        - `steps`: the limit in block times, which applies unless `max_stall` is set.
        """
        if self.criteria.max_stall is not None:
            return Seconds(self.criteria.max_stall)
        if self.step is None:
            return None
        return Seconds(max(self.criteria.min_stall, steps * self.step))


def quorum_of(pool: str, nodes: Sequence[Node], facts: ReconcileFacts) -> Quorum:
    """Determine a pool's height and block time by a vote among its nodes' unexpired probe results.

    Drained nodes have no vote, which lets an operator overrule a wrong majority. Nodes whose probes are suspended have
    none either, because their last heights fall behind.
    """
    criteria = facts.criteria.get(pool, Criteria())
    before = facts.health
    observations = facts.observations
    ages = facts.ages
    spread = DEFAULT_SPREAD_HEIGHTS if criteria.max_lag is None else criteria.max_lag
    chain = chain_of(pool, nodes, facts)
    view = before.pools.get(pool)
    # The pool's remembered height and block time are discarded when its chain changes, because heights on different
    # chains are not comparable.
    if view is None or view.chain not in {None, chain.name}:
        view = PoolView(pool=pool)
    serving = facts.index.readers[pool]
    probed = [name for name in serving if ages.get(name) != math.inf] if ages else serving
    # Only the first vote waits for unprobed nodes, so that adding nodes later does not hold up the pool's height.
    unprobed = [name for name in probed if name not in observations] if view.height is None else []
    samples = _recent_samples(probed, facts)
    quorum = Quorum(
        criteria=criteria,
        view=replace(view, chain=chain.name, trust=facts.index.trust[pool]),
        votes={},
        min_advances=MIN_TIMED_ADVANCES + 2 * spread,
        chain=chain,
    )
    if not chain.tied and not chain.pending:
        eligible = {one.node_id: one for one in samples if _has_vote(one, quorum)}
        votes = _without_frozen(eligible, quorum, facts)
        if len(serving) < len(nodes):
            votes = _with_drained_witnesses(votes, nodes, quorum, facts)
        frozen = eligible.keys() - votes.keys()
        quorum = replace(quorum, votes=_with_backups_advanced(votes, nodes, view, facts), frozen=frozen)
    if criteria.lag_seconds is not None and view.criteria.max_lag is not None:
        spread = min(spread, view.criteria.max_lag)
    electors = Electors(quorum.votes, len(serving), len(unprobed))
    if quorum.view.trust.owners:
        electors = electors_of(quorum.view, quorum.votes, unprobed, spread, _max_trusted_stall(quorum))
        samples = list(electors.votes.values())
    counted = _count_votes(_with_electors(quorum, electors), electors.total, electors.unprobed, spread)
    if counted.ceiling is not None and electors.confirmed is not None:
        counted = replace(counted, ceiling=max(counted.ceiling, electors.confirmed))
    view = with_lag_limit(counted.view, criteria, counted.votes.values())
    stood_at = _stalled_at(view, samples)
    stall_after = counted.stall_limit(STALL_STEPS)
    return replace(
        counted, criteria=view.criteria, view=replace(view, stood_at=stood_at, stall_after=stall_after)
    )


def _recent_samples(node_ids: Sequence[str], facts: ReconcileFacts) -> list[Sample]:
    oldest = facts.now - facts.settings.health.max_age
    before = facts.health.nodes
    return [
        sample
        for each in map(facts.observations.get, node_ids)
        if each is not None
        and each.at >= oldest
        and (sample := sample_of(each, before.get(each.node_id), facts.clock_error))
    ]


def _max_trusted_stall(quorum: Quorum) -> Seconds:
    """Return the seconds for which trusted nodes may stall before third parties determine the pool's height.

    Unless `max_stall` is set, the limit is a multiple of the block time. A rough estimate of that suffices, so it is
    used after fewer measurements than other health checks require.
    """
    return replace(quorum, min_advances=MIN_TIMED_ADVANCES).stall_limit(STALL_STEPS) or Seconds(
        max(DEFAULT_LEADER_STALL, quorum.criteria.min_stall)
    )


def _with_electors(quorum: Quorum, electors: Electors) -> Quorum:
    view = replace(quorum.view, voters=len(electors.votes), by_owners=electors.by_owners)
    quorum = replace(quorum, votes=electors.votes, view=view)
    # Of two voters, the higher one may normally set the pool's height alone. That does not apply if third parties vote,
    # because one owner's lead proves nothing.
    if electors.by_owners:
        return quorum
    return replace(quorum, leader=_leader(quorum, electors.total))


def _with_backups_advanced(
    votes: Mapping[str, Sample], nodes: Sequence[Node], view: PoolView, facts: ReconcileFacts
) -> Mapping[str, Sample]:
    """Return the votes with the outdated heights of rarely probed backup providers extrapolated by the block time.

    An outdated vote would hold the pool's height back, and side with a lagging node. The extrapolation never exceeds
    the height of the highest trusted node.
    """
    if not facts.index.backups or view.step is None:
        return votes
    backups = {node.id for node in nodes if node.tier > 1 and node.is_provider} & votes.keys()
    if not backups:
        return votes
    others = [votes[node.id] for node in nodes if node.id in votes and not node.is_third_party]
    best = max(others, key=lambda vote: vote.height, default=None)
    if best is None:
        return votes
    advanced = dict(votes)
    for name in backups:
        vote = votes[name]
        age = best.at - vote.at
        if age > OLD_VOTE_PROBES * facts.settings.probe.interval and vote.tip == vote.height < best.height:
            height = min(best.height, vote.height + math.ceil(age / view.step))
            advanced[name] = vote._replace(height=height, tip=height)
    return advanced


def _has_vote(sample: Sample, quorum: Quorum) -> bool:
    """True if a node may vote on its pool's height: it is on the right chain, and has not stalled behind the pool."""
    view = quorum.view
    if view.chain is not None and sample.chain != view.chain and (sample.chain or quorum.criteria.chain):
        return False
    if view.height is None or view.height - sample.height < STALL_HEIGHTS:
        return True
    limit = quorum.stall_limit(STALL_STEPS)
    return limit is None or sample.at - sample.since <= limit


def _without_frozen(
    votes: Mapping[str, Sample], quorum: Quorum, facts: ReconcileFacts
) -> Mapping[str, Sample]:
    """Return the votes of the nodes that have not stopped while a trusted one went on with fresh blocks.

    A frozen majority would otherwise hold the pool's height, and never be behind it."""
    fresh = [
        vote
        for vote in votes.values()
        if vote.head_time is not None
        and -MAX_CLOCK_SKEW <= vote.at - vote.head_time <= FRESH_HEAD_AGE
        and quorum.view.trust.is_trusted(vote.node_id)
    ]
    best = max(fresh, key=lambda vote: vote.height, default=None)
    if best is None:
        return votes
    limit = quorum.stall_limit(STALL_STEPS) or quorum.criteria.min_stall

    def is_frozen(vote: Sample) -> bool:
        if vote.head_time is None or not is_outdated(vote.head_time, [best], limit):
            return False
        # Just after the daemon's start, only a stored verdict or the timestamps show that a node has stalled.
        old = facts.health.nodes.get(vote.node_id)
        was_behind = old is not None and old.missed is not None
        has_stopped = was_behind or best.since - vote.since > limit or is_outdated(vote.head_time, [best])
        return has_stopped and STALL_STEPS <= best.height - vote.height <= quorum.drift(
            best.at - vote.head_time
        )

    return {name: vote for name, vote in votes.items() if not is_frozen(vote)}


def _with_drained_witnesses(
    votes: Mapping[str, Sample], nodes: Sequence[Node], quorum: Quorum, facts: ReconcileFacts
) -> Mapping[str, Sample]:
    """Return the votes of the drained nodes instead, if these show that all voters are frozen. The pool would otherwise
    seem to be on a halted chain."""
    samples = _recent_samples([node.id for node in nodes if node.intent is Intent.DRAIN], facts)
    drained = {one.node_id: one for one in samples if _has_vote(one, quorum)}
    moving = _without_frozen({**votes, **drained}, quorum, facts)
    return moving if moving.keys().isdisjoint(votes) else votes


def _leader(quorum: Quorum, electors: int) -> Sample | None:
    """Return the higher of exactly two voters if its lead is plausible, so that it may set the pool's height alone.
    Otherwise return None.

    If the pool has further nodes that are not voting at present, block timestamps must also prove that the lower voter
    is outdated.

    - `electors`: the number of eligible voters.
    """
    votes = quorum.votes.values()
    if len(votes) != FULL_QUORUM - 1:
        return None
    if electors != len(votes) and not any(is_outdated(vote.head_time, votes) for vote in votes):
        return None
    behind, ahead = sorted(votes, key=lambda vote: vote.height)
    if ahead.height == behind.height or ahead.tip is None:
        return None
    limit = quorum.stall_limit(STALL_STEPS)
    if limit is None:
        limit = DEFAULT_LEADER_STALL
    if behind.since - ahead.since > limit:
        return None
    span = MAX_UNTIMED_STALL
    if ahead.head_time is not None and behind.head_time is not None:
        if not behind.head_time - BLOCK_TIMESTAMP_TOLERANCE <= ahead.head_time <= ahead.at + MAX_CLOCK_SKEW:
            return None
        span = Seconds(max(0.0, ahead.at - behind.head_time) + BLOCK_TIMESTAMP_TOLERANCE)
    if ahead.height - behind.height <= quorum.drift(span):
        return ahead
    return None


def _stalled_at(view: PoolView, samples: Sequence[Sample]) -> Instant | None:
    """Return the latest time at which probes confirmed that the pool was not advancing: at least half of its nodes had
    no new block since the pool's height last changed. If `samples` do not confirm that, return the time stored in
    `view`.

    The result is a probe's time rather than the present, because a rarely probed node may have advanced since its last
    probe.
    """
    if view.height is None or view.height_at is None:
        return view.stood_at
    times = sorted(one.at for one in samples if one.height <= view.height and one.since <= view.height_at)
    half = (len(samples) + 1) // 2
    if 0 < half <= len(times):
        return times[-half]
    return view.stood_at


def _count_votes(quorum: Quorum, electors: int, missing: int, spread: int) -> Quorum:
    """Return the quorum with the height that a majority of the votes supports. With too few votes, the height is kept.

    Voters that are a minority of the pool may raise the height (the others may be gone for good) but not lower it: the
    few nodes left cannot undo what a majority has reached.

    If exactly two nodes vote and their heights are far apart, the higher height counts if that lead is plausible.
    Otherwise the lower height counts, provided that the pool has no other eligible voters.

    - `electors`: the number of eligible voters.
    - `missing`: the number of voters that await their first probe.
    - `spread`: the number of blocks by which correct nodes may differ.
    """
    view = quorum.view
    votes = quorum.votes
    count = len(votes)
    majority = (count + missing) // 2 + 1
    if majority > count or (missing and count < FULL_QUORUM):
        return quorum
    heights = sorted(vote.height for vote in votes.values())
    times = [vote.at for vote in votes.values()]
    oldest = min(times)
    tips = sorted(vote.tip for vote in votes.values() if vote.tip is not None)
    informed_majority = (len(tips) + missing) // 2 + 1
    height = heights[count - majority]
    apart = count == FULL_QUORUM - 1 and heights[-1] - heights[0] > spread
    if apart and quorum.leader is not None:
        height = quorum.leader.height
        times = [quorum.leader.at]
    elif view.height is not None and not (apart and electors == count):
        highest = heights[majority - 1] if 2 * count > electors else view.height
        height = max(height, min(view.height, highest))
    far_behind = sum(vote.tip is None or vote.tip - vote.height > CATCH_UP_HEIGHTS for vote in votes.values())
    ceiling = None
    if informed_majority <= len(tips):
        ceiling = tips[informed_majority - 1]
    return replace(
        quorum,
        view=_advance(view, height, max(times), catching_up=2 * far_behind > count),
        ceiling=ceiling,
        informed=len(tips),
        oldest=oldest,
    )


def _advance(view: PoolView, height: int, at: Instant, *, catching_up: bool) -> PoolView:
    """Return the pool's state with its height set to `height`, and its estimated block time updated.

    The block time is measured between increases of the height. These increases are not measured:

    - A return to a height reached before, because a lying node can push the pool's height back and forth.
    - The first increase, because it is unknown when the previous block arrived.
    - Increases while most voters are catching up, because they advance faster than the chain.
    """
    if height == view.height:
        return view
    at = Instant(max(at, view.height_at or at))
    moved = replace(view, height=height, height_at=at)
    if view.height is None or view.height - height > MIN_REWIND_HEIGHTS:
        moved = replace(moved, reset_at=at)
    if view.peak is None or view.peak_at is None:
        return replace(moved, peak=height, peak_at=at)
    if height <= view.peak:
        return moved
    span = at - view.peak_at
    heights = height - view.peak
    moved = replace(moved, peak=height, peak_at=at)
    if span <= 0 or catching_up:
        return moved
    if view.advances == 0:
        return replace(moved, advances=1)
    sample = span / heights
    if view.step is None:
        step = sample
    else:
        sample = min(max(sample, view.step / OUTLIER_FACTOR), view.step * OUTLIER_FACTOR)
        step = view.step + (sample - view.step) / min(view.advances, AVERAGED_ADVANCES)
    return replace(moved, step=Seconds(max(step, MIN_BLOCK_TIME)), advances=view.advances + 1)
