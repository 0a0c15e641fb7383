"""The quorum of a pool: the height that a majority of its nodes supports.

The quorum height is the largest height that a majority of the voters has reached, and it is sticky: it
moves only as far as a majority forces it, up or down. With three voters or more, one liar is never part of
what decides: the height stays between the lowest and the highest honest one. docs/health.md has the
theory and what pools of one, two and three can know.

With the highest height one wrong node would take out the whole pool, with the average it would move it. Heights are not
projected into the present: a projected chain would go on when the real one halts.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from nodegate.common.model import (
    Criteria,
    Failure,
    Instant,
    Intent,
    Node,
    Observation,
    PoolView,
    Seconds,
    Verdict,
)
from nodegate.core.facts import PassFacts
from nodegate.core.health.chain import PoolChain, chain_of
from nodegate.core.health.rules import FUTURE_SLACK, plausible_height

SLACK = Seconds(300.0)
"""How far the times of blocks may be off: clocks differ, and blocks come in bursts."""

UNTIMED = Seconds(3600.0)
"""How long the node behind may have stood still where blocks have no time."""

PATIENCE = Seconds(60.0)
"""How much longer than the other the one ahead may stand still, until the pool's pace is known."""


class Sample(NamedTuple):
    """One reading with its height: what the node serves, what it knows of (its tip; None if it admits not to know), its chain,
    when it said so, since when it is at that height, and the time of its newest block."""

    node_id: str
    height: int
    tip: int | None
    chain: str | None
    at: Instant
    since: Instant
    head_time: Instant | None


def sample_of(observation: Observation, old: Verdict | None) -> Sample | None:
    """What an observation says of its node's height, None where that is nothing. `old` is the last verdict on the node."""
    reading = observation.outcome
    if isinstance(reading, Failure) or (height := plausible_height(reading.height)) is None:
        return None
    tip = plausible_height(reading.claimed_tip)
    if tip is None or tip <= height:
        tip = None if reading.syncing else height
    since = old.height_at if old is not None and old.height == height else None
    at = observation.at
    return Sample(
        observation.node_id, height, tip, reading.chain, at, at if since is None else since, reading.head_time
    )


def is_outdated(head_time: Instant | None, others: Iterable[Sample]) -> bool:
    """Whether another node has blocks that are so much newer than this node's newest, from `head_time`, that no burst of
    blocks and no clock explains it."""
    return head_time is not None and any(
        other.head_time is not None and head_time + SLACK < other.head_time <= other.at + FUTURE_SLACK
        for other in others
    )


UNLEARNED_STEP = Seconds(0.1)
"""Until a pool's step is known, heights may have moved this fast between two readings: about the fastest
chains known. A node that lags by more than that explains is still found at its first probe."""

HASTE = 2.0
"""Between two readings a chain may have moved at this many times its usual pace before it counts as a
difference: block times scatter, and the step is an estimate."""

STALL_STEPS = 5
"""A height that stands for this many usual steps while the pool moved on is frozen: the pool is the witness."""

STALL_HEIGHTS = 2
"""How far the pool must have moved on: one height is the block that is on its way just now."""

STALL_FLOOR = Seconds(10.0)
"""No stall is shorter than this, however fast the chain: a few probes must have a chance to see it move."""

LEARN_FROM = 4
"""Advances that must have been timed before the step is believed, besides two for each height that honest
nodes may be apart: over so many a liar can hurry the quorum, by siding with the slowest and then the fastest."""

USUAL_SPREAD = 5
"""Heights that honest nodes may be apart where no `max_lag` says so."""

MEMORY = 10
"""The step is a running mean over about this many advances, so that it follows a chain that changes pace."""

OUTLIER = 3.0
"""An advance counts at most this many times longer or shorter than the step: a halt is not a pace."""

FAR_BEHIND = 10
"""Heights behind its own tip from which on a node is catching up, rather than waiting for the newest block."""

SHORTEST_STEP = Seconds(0.001)
"""Keeps arithmetic finite; no chain is faster."""

FULL_QUORUM = 3
"""From three on a majority shows who is wrong; two only show that somebody is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Quorum:
    """What the voters of one pool support now, and the `criteria` that its nodes must meet.

    `view.height` is None until enough have been heard once; later it stays known. `ceiling` is the largest height that a majority does
    not contradict (None: nobody could), `informed` how many voters that rests on, `oldest` the time of the
    oldest vote. `leader` is the one of a pool of two that is ahead and believed. `chain` is the pool's, or why it has
    none.
    """

    criteria: Criteria
    view: PoolView
    votes: Mapping[str, Sample]
    believed_after: int
    chain: PoolChain
    ceiling: int | None = None
    informed: int = 0
    oldest: Instant | None = None
    leader: Sample | None = None

    @property
    def step(self) -> Seconds | None:
        """The pool's usual seconds for one height, None until it can be believed."""
        return self.view.step if self.view.advances >= self.believed_after else None

    def drift(self, span: float) -> int:
        """How many heights readings may differ that were taken `span` seconds apart."""
        return math.ceil(HASTE * max(0.0, span) / (self.step or UNLEARNED_STEP))

    def stall_limit(self, steps: int) -> Seconds | None:
        """Seconds a height may stand still, None while that is not known."""
        if self.criteria.max_stall is not None:
            return Seconds(self.criteria.max_stall)
        return None if self.step is None else Seconds(max(STALL_FLOOR, steps * self.step))


def quorum_of(pool: str, nodes: Sequence[Node], facts: PassFacts) -> Quorum:
    """The quorum of `pool` from its nodes' latest readings that are not too old. Nodes that are not asked have no say, because the
    others go on."""
    criteria, before = facts.criteria.get(pool, Criteria()), facts.judgement
    observations, ages = facts.observations, facts.ages
    spread = USUAL_SPREAD if criteria.max_lag is None else criteria.max_lag
    chain, view = chain_of(pool, nodes, facts), before.pools.get(pool)
    if view is None or view.chain not in {None, chain.name}:  # the heights of another chain mean nothing
        view = PoolView(pool=pool)
    electors = [node.id for node in nodes if node.intent is not Intent.REMOVE]
    asked = [observations.get(name) for name in electors if ages.get(name) != math.inf]
    # Once the pool is known, newcomers may not unsettle it.
    missing = asked.count(None) if view.height is None else 0
    oldest = facts.now - facts.settings.health.max_age
    seen = [each for each in asked if each is not None and each.at >= oldest]
    samples = [
        one for each in seen if (one := sample_of(each, before.verdicts.get(each.node_id))) is not None
    ]
    known = Quorum(
        criteria=criteria, view=replace(view, chain=chain.name), votes={}, believed_after=LEARN_FROM + 2 * spread,
        chain=chain,
    )  # fmt: skip
    if not chain.tied and not chain.pending:
        votes = {one.node_id: one for one in samples if _has_vote(one, known)}
        known = replace(known, votes=votes)
    known = replace(known, view=replace(known.view, voters=len(known.votes)))
    known = replace(known, leader=_leader(known, len(electors)))
    counted = _counted(known, len(electors), missing, spread)
    stood_at, stall_after = _stood_at(counted.view, samples), counted.stall_limit(STALL_STEPS)
    return replace(counted, view=replace(counted.view, stood_at=stood_at, stall_after=stall_after))


def _has_vote(sample: Sample, known: Quorum) -> bool:
    """Whether the node is on the right chain, and not frozen: left behind by the pool for too long."""
    view = known.view
    if view.chain is not None and sample.chain != view.chain and (sample.chain or known.criteria.chain):
        return False
    if view.height is None or view.height - sample.height < STALL_HEIGHTS:
        return True
    limit = known.stall_limit(STALL_STEPS)
    return limit is None or sample.at - sample.since <= limit


def _leader(known: Quorum, electors: int) -> Sample | None:
    """Of two voters the one that is ahead, where they are the whole pool or blocks show who is right; None if it looks like a
    liar."""
    votes = known.votes.values()
    if len(votes) != FULL_QUORUM - 1:
        return None
    if electors != len(votes) and not any(is_outdated(vote.head_time, votes) for vote in votes):
        return None
    behind, ahead = sorted(votes, key=lambda vote: vote.height)
    if ahead.height == behind.height or ahead.tip is None:
        return None
    limit = known.stall_limit(STALL_STEPS)
    if behind.since - ahead.since > (PATIENCE if limit is None else limit):
        return None
    span = UNTIMED
    if ahead.head_time is not None and behind.head_time is not None:
        if not behind.head_time - SLACK <= ahead.head_time <= ahead.at + FUTURE_SLACK:
            return None
        span = Seconds(max(0.0, ahead.at - behind.head_time) + SLACK)
    return ahead if ahead.height - behind.height <= known.drift(span) else None


def _stood_at(view: PoolView, samples: Sequence[Sample]) -> Instant | None:
    """When half of the nodes were last seen to stand at the pool's height, or below it; as before if fewer do. Of a node that
    is asked seldom nobody knows that it still stands."""
    standing = sorted(
        one.at
        for one in samples
        if view.height is not None and one.height <= view.height
        and view.height_at is not None and one.since <= view.height_at
    )  # fmt: skip
    half = (len(samples) + 1) // 2
    return standing[-half] if 0 < half <= len(standing) else view.stood_at


def _counted(known: Quorum, electors: int, missing: int, spread: int) -> Quorum:
    """The votes counted. Without a majority of voters the last known height stays in force.

    Voters who are a minority of the pool may raise the height (the others may be dead for good), but not
    lower it: what a majority has once reached is not undone by the few that are left. Of two that are more than `spread`
    apart the leader counts alone, and without one, if they are the whole pool, the lower.
    """
    view, votes = known.view, known.votes
    count = len(votes)
    majority = (count + missing) // 2 + 1
    if majority > count or (missing and count < FULL_QUORUM):
        return known
    heights = sorted(vote.height for vote in votes.values())
    times = [vote.at for vote in votes.values()]
    tips = sorted(vote.tip for vote in votes.values() if vote.tip is not None)
    informed_majority = (len(tips) + missing) // 2 + 1
    height = heights[count - majority]
    apart = count == FULL_QUORUM - 1 and heights[-1] - heights[0] > spread
    if apart and known.leader is not None:
        height, times = known.leader.height, [known.leader.at]
    elif view.height is not None and not (apart and electors == count):
        highest = heights[majority - 1] if 2 * count > electors else view.height
        height = max(height, min(view.height, highest))
    far_behind = sum(vote.tip is None or vote.tip - vote.height > FAR_BEHIND for vote in votes.values())
    return replace(
        known,
        view=_advanced(view, height, max(times), catching_up=2 * far_behind > count),
        ceiling=tips[informed_majority - 1] if informed_majority <= len(tips) else None,
        informed=len(tips),
        oldest=min(vote.at for vote in votes.values()),
    )


def _advanced(view: PoolView, height: int, at: Instant, *, catching_up: bool) -> PoolView:
    """The view with the quorum at `height`, and what its step teaches.

    Only new peaks are timed: a liar can push the quorum to and fro between the lowest and the highest honest
    height, but not beyond. The first advance is not timed, as nobody knows when the height before it had
    begun, and nothing is learned while most voters are catching up: their pace is not the chain's.
    """
    if height == view.height:
        return view
    at = Instant(max(at, view.height_at or at))
    moved = replace(view, height=height, height_at=at)
    if view.peak is None or view.peak_at is None:
        return replace(moved, peak=height, peak_at=at)
    if height <= view.peak:
        return moved
    span, heights = at - view.peak_at, height - view.peak
    moved = replace(moved, peak=height, peak_at=at)
    if span <= 0 or catching_up:
        return moved
    if view.advances == 0:
        return replace(moved, advances=1)
    sample = span / heights
    if view.step is None:
        step = sample
    else:
        sample = min(max(sample, view.step / OUTLIER), view.step * OUTLIER)
        step = view.step + (sample - view.step) / min(view.advances, MEMORY)
    return replace(moved, step=Seconds(max(step, SHORTEST_STEP)), advances=view.advances + 1)
