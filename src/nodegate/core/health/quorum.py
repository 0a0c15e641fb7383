"""A pool's quorum: the height that a majority of its nodes supports.

The quorum height is the largest height that a majority of the voters has reached. It is sticky: it moves up or down
only as far as a majority forces it. With three or more voters one lying node never decides, and the height stays
between the lowest and highest honest one. docs/concepts/health-checks.md explains the limits in small pools.

Using the maximum would let one faulty node take out the whole pool, and using the mean would let it shift the height.
Heights are not extrapolated to the present, because an extrapolated chain would continue when the real one halts.
The vote of a rarely probed backup is, but only as far as another node has come.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from nodegate.common.model import (
    Criteria,
    Instant,
    Node,
    PoolView,
    Seconds,
)
from nodegate.core.facts import ReconcileFacts
from nodegate.core.health.chain import PoolChain, chain_of
from nodegate.core.health.electors import Electors, electors_of
from nodegate.core.health.lag_limit import with_lag_limit
from nodegate.core.health.rules import MAX_CLOCK_SKEW
from nodegate.core.health.samples import BLOCK_TIMESTAMP_TOLERANCE, Sample, is_outdated, sample_of

MAX_UNTIMED_STALL = Seconds(3600.0)
"""How long the lagging node of two may have been stalled, if blocks have no timestamps."""

DEFAULT_LEADER_STALL = Seconds(60.0)
"""How much longer than the other node a leader may be stalled, until the block time is known."""


DEFAULT_BLOCK_TIME = Seconds(0.1)
"""Block time assumed until the pool's is learned: about that of the fastest known chains. A node that lags by more
than this explains is still detected at its first probe."""

DRIFT_FACTOR = 2.0
"""Between two readings a chain may advance this many times faster than usual: block times vary and are estimated."""

STALL_STEPS = 5
"""Block times without progress, while the pool advances, after which a node is stalled."""

STALL_HEIGHTS = 2
"""How far the pool must have advanced for a stall: one height may be a block that is still propagating."""

MIN_TIMED_ADVANCES = 4
"""Timed advances needed to trust the block time, plus two per height of allowed spread: a lying node can speed up the
quorum over that range by siding first with the slowest node and then with the fastest."""

DEFAULT_SPREAD_HEIGHTS = 5
"""Heights by which honest nodes may differ if `max_lag` is not set."""

AVERAGED_ADVANCES = 10
"""The block time is a moving average over about this many advances, so that it follows a changing chain."""

OUTLIER_FACTOR = 3.0
"""A sample is clamped to within this factor of the block time, so that a halt does not distort it."""

CATCH_UP_HEIGHTS = 10
"""Lag behind its own tip beyond which a node is catching up, rather than waiting for the latest block."""

MIN_REWIND_HEIGHTS = 10
"""A smaller fall of the pool's height may be a lying node's doing, and makes no other node seem ahead."""

MIN_BLOCK_TIME = Seconds(0.001)
"""Keeps arithmetic finite; no chain is faster."""

OLD_VOTE_PROBES = 2
"""Probe intervals after which a vote is older than those of regularly probed nodes."""

FULL_QUORUM = 3
"""With three voters a majority shows which node is wrong; two only show that one of them is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Quorum:
    """The current consensus of one pool's voters, and the `criteria` for its nodes.

    `view.height` is None until enough nodes have reported once, and then stays known. `ceiling` is the largest height
    that a majority does not contradict (None if unknown), `informed` the number of voters behind it, and `oldest` the
    time of the oldest vote. `leader` is the one of two voters that is ahead and trusted.
    """

    criteria: Criteria
    view: PoolView
    votes: Mapping[str, Sample]
    min_advances: int
    chain: PoolChain
    ceiling: int | None = None
    informed: int = 0
    oldest: Instant | None = None
    leader: Sample | None = None

    @property
    def step(self) -> Seconds | None:
        """The block time (seconds per height); None until it can be trusted."""
        if self.view.advances >= self.min_advances:
            return self.view.step
        return None

    def drift(self, span: float) -> int:
        """Heights by which two readings taken `span` seconds apart may differ."""
        return math.ceil(DRIFT_FACTOR * max(0.0, span) / (self.step or DEFAULT_BLOCK_TIME))

    def stall_limit(self, steps: int) -> Seconds | None:
        """Seconds that a height may stay unchanged; None while unknown."""
        if self.criteria.max_stall is not None:
            return Seconds(self.criteria.max_stall)
        if self.step is None:
            return None
        return Seconds(max(self.criteria.min_stall, steps * self.step))


def quorum_of(pool: str, nodes: Sequence[Node], facts: ReconcileFacts) -> Quorum:
    """The quorum of unexpired readings. Drained nodes have no vote, which lets an operator overrule a wrong majority.
    Nor have nodes with suspended probes, as the others keep advancing."""
    criteria = facts.criteria.get(pool, Criteria())
    before = facts.health
    observations = facts.observations
    ages = facts.ages
    spread = DEFAULT_SPREAD_HEIGHTS if criteria.max_lag is None else criteria.max_lag
    chain = chain_of(pool, nodes, facts)
    view = before.pools.get(pool)
    if view is None or view.chain not in {None, chain.name}:  # the heights of another chain mean nothing
        view = PoolView(pool=pool)
    serving = facts.index.readers[pool]
    probed = [name for name in serving if ages.get(name) != math.inf] if ages else serving
    # Once the pool's height is known, new nodes must not unsettle it.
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
        votes = {one.node_id: one for one in samples if _has_vote(one, quorum)}
        quorum = replace(quorum, votes=_with_backups_advanced(votes, nodes, view, facts))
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
    """How long the trusted nodes may stall before the owners take over. A rough block time suffices for that."""
    return replace(quorum, min_advances=MIN_TIMED_ADVANCES).stall_limit(STALL_STEPS) or Seconds(
        max(DEFAULT_LEADER_STALL, quorum.criteria.min_stall)
    )


def _with_electors(quorum: Quorum, electors: Electors) -> Quorum:
    view = replace(quorum.view, voters=len(electors.votes), by_owners=electors.by_owners)
    quorum = replace(quorum, votes=electors.votes, view=view)
    if electors.by_owners:  # one owner's lead proves nothing
        return quorum
    return replace(quorum, leader=_leader(quorum, electors.total))


def _with_backups_advanced(
    votes: Mapping[str, Sample], nodes: Sequence[Node], view: PoolView, facts: ReconcileFacts
) -> Mapping[str, Sample]:
    """The old vote of a provider on standby would hold the pool's height back, and side with a lagging node. Instead it
    supports the best of the operator's other nodes, as far as the block time explains that node's lead."""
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
    """True if the node is on the right chain and has not stalled behind the pool."""
    view = quorum.view
    if view.chain is not None and sample.chain != view.chain and (sample.chain or quorum.criteria.chain):
        return False
    if view.height is None or view.height - sample.height < STALL_HEIGHTS:
        return True
    limit = quorum.stall_limit(STALL_STEPS)
    return limit is None or sample.at - sample.since <= limit


def _leader(quorum: Quorum, electors: int) -> Sample | None:
    """The leader of two voters, if they are the whole pool or timestamps confirm it. None for an implausible lead."""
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
    """When half of the nodes were last seen unmoved at or below the pool's height; the previous value if fewer are.
    A rarely probed node may have advanced since its last probe."""
    if view.height is None or view.height_at is None:
        return view.stood_at
    times = sorted(one.at for one in samples if one.height <= view.height and one.since <= view.height_at)
    half = (len(samples) + 1) // 2
    if 0 < half <= len(times):
        return times[-half]
    return view.stood_at


def _count_votes(quorum: Quorum, electors: int, missing: int, spread: int) -> Quorum:
    """Count the votes. Without a majority of voters, the last known height is kept.

    Voters that are a minority of the pool may raise the height (the others may be gone for good) but not lower it:
    the few nodes left cannot undo what a majority has reached. If two voters differ by more than `spread`, only the
    leader counts; without a leader, and if they are the whole pool, the lower one does.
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
    """Move the view to `height` and update the block time estimate.

    Only new peaks are timed: a lying node can push the quorum back and forth between the lowest and highest honest
    height, but not beyond. The first advance is not timed, because the start of the previous height is unknown.
    Nothing is learned while most voters are catching up, since their pace is not the chain's.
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
