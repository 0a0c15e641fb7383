"""The rules that compare a node with the quorum of its pool.

A majority of at least three takes a node out (DOWN); fewer can only make it the second choice (DEGRADED), unless the
age of its newest block shows that it is behind.
"""

from __future__ import annotations

from nodegate.core.health.formats import number, seconds
from nodegate.core.health.quorum import FULL_QUORUM, STALL_HEIGHTS, STALL_STEPS, Quorum, Sample, is_outdated
from nodegate.core.health.rules import Finding, degraded, down

AHEAD_SLACK = 10
"""Heights by which a node may be ahead of what the quorum knows: the best connected node of a pool sees
new blocks first. A small lead does no harm, as it moves neither the quorum nor anybody's lag."""

HALT_STEPS = 10
"""A height that stands for this many steps together with the pool. Twice the patience, as there is no
witness: where blocks come at random (exponential gaps) one gap in 20,000 is that long."""


def pool_findings(sample: Sample | None, quorum: Quorum) -> tuple[Finding, ...]:
    """What the pool says against the height of one reading, in the order of its rules."""
    if sample is None or quorum.view.height is None:
        return ()
    has_vote = sample.node_id in quorum.votes
    reached = max(sample.height, quorum.view.height)
    ahead = (vote for vote in quorum.votes.values() if vote.height >= reached)
    certain = _full(len(quorum.votes), has_vote) or is_outdated(sample.head_time, ahead)
    found: tuple[Finding | None, ...]
    if has_vote and len(quorum.votes) == FULL_QUORUM - 1 and quorum.leader is None:
        found = (_disagreement(sample, quorum),)
    else:
        informed = _full(quorum.informed, has_vote)
        found = (
            _behind(sample, quorum, certain=certain),
            _ahead(sample, quorum, certain=informed),
        )
    found = (*found, _standing(sample, quorum, certain=certain))
    return tuple(finding for finding in found if finding is not None)


def stands_with_the_pool(sample: Sample, quorum: Quorum) -> bool:
    """Whether a node is where a majority of those stand who know how far the chain is. One that calls itself syncing
    there fetches something else than new blocks. This speaks for a node, so nothing is allowed for the time between
    two readings until the pool's pace is known."""
    if quorum.ceiling is None or quorum.oldest is None:
        return False
    moved = 0 if quorum.step is None else quorum.drift(abs(sample.at - quorum.oldest))
    return abs(quorum.ceiling - sample.height) <= (quorum.criteria.max_lag or 0) + moved


def _full(voters: int, has_vote: bool) -> bool:
    """Whether the voters, and the node itself if it has no vote, are enough to say who is wrong."""
    return voters + (not has_vote) >= FULL_QUORUM


def _behind(sample: Sample, quorum: Quorum, *, certain: bool) -> Finding | None:
    """Lag. A node that was asked before the quorum got where it is may be behind by what the chain moved."""
    reached, reached_at = quorum.view.height, quorum.view.height_at
    if quorum.criteria.max_lag is None or reached is None or reached_at is None:
        return None
    lag = reached - sample.height
    if lag <= quorum.criteria.max_lag + quorum.drift(reached_at - sample.at):
        return None
    text = f"{number(lag)} heights behind the pool's {number(reached)} (at most {quorum.criteria.max_lag})"
    return (down if certain else degraded)("lag", text)


def _ahead(sample: Sample, quorum: Quorum, *, certain: bool) -> Finding | None:
    """A lead that a majority contradicts. While the pool stands still the majority may be what is frozen."""
    ceiling, at = quorum.ceiling, sample.at
    if ceiling is None or quorum.oldest is None:
        return None
    lead = sample.height - ceiling
    if lead <= AHEAD_SLACK + (quorum.criteria.max_lag or 0) + quorum.drift(at - quorum.oldest):
        return None
    text = f"{number(lead)} heights ahead of {number(ceiling)}, all that a majority of the pool knows of"
    limit = quorum.stall_limit(HALT_STEPS)
    moving = limit is None or quorum.view.height_at is None or at - quorum.view.height_at <= limit
    return (down if certain and moving else degraded)("ahead", text)


def _disagreement(sample: Sample, quorum: Quorum) -> Finding | None:
    """Two voters, and the one ahead is not believed: that they differ is visible, who is right is not. One who admits to
    be behind (its tip is what it knows of) does not disagree."""
    mine = quorum.votes[sample.node_id]
    other = next(vote for vote in quorum.votes.values() if vote is not mine)
    if quorum.criteria.max_lag is None or mine.tip is None or other.tip is None:
        return None
    if abs(mine.tip - other.tip) <= quorum.criteria.max_lag + quorum.drift(abs(mine.at - other.at)):
        return None
    text = f"at {number(sample.height)}, the only other node to compare at {number(other.height)}: who is right cannot be known"
    return degraded("disagreement", text)


def _standing(sample: Sample, quorum: Quorum, *, certain: bool) -> Finding | None:
    """Freshness: frozen while the pool moves on, or standing still together with it."""
    reached, stood = quorum.view.height, sample.at - sample.since
    if reached is None:
        return None
    left_behind = reached - sample.height >= STALL_HEIGHTS
    limit = quorum.stall_limit(STALL_STEPS if left_behind else HALT_STEPS)
    if limit is None or stood <= limit:
        return None
    stands = f"stands at {number(sample.height)} for {seconds(stood)} (at most {seconds(limit)})"
    if left_behind:
        return (down if certain else degraded)(
            "stall", f"{stands} while the pool moved on to {number(reached)}"
        )
    return degraded(
        "halt", f"{stands} like the whole pool: a network halt and frozen nodes cannot be told apart"
    )
