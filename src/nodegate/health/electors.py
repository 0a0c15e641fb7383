"""Chooses the nodes whose heights determine the height of a pool with third parties.

The trusted nodes decide while they keep up with the chain. Third parties must not be able to take over by claiming a
greater height, so only a trusted node's own probe results can show that it has stalled.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from operator import attrgetter
from statistics import median_low
from typing import NamedTuple

from nodegate.health.rules import FRESH_HEAD_AGE
from nodegate.health.samples import Sample
from nodegate.model import PoolView, Seconds

_HEIGHT = attrgetter("height")


class Electors(NamedTuple):
    """The nodes that vote on a pool's height."""

    votes: Mapping[str, Sample]
    """The height samples that count as votes, by node id."""
    total: int
    """The number of eligible voters, including those without a usable sample."""
    unprobed: int
    """The number of eligible voters that still await their first probe."""
    by_owners: bool = False
    """True if third parties vote, one node per owner, because no trusted node keeps up with the chain."""
    confirmed: int | None = None
    """The height that a majority of the third parties' owners has reached; None if too few owners have voted."""


def electors_of(
    view: PoolView, votes: Mapping[str, Sample], unprobed: Collection[str], spread: int, max_stall: Seconds
) -> Electors:
    """Choose the votes that determine the height of a pool with third parties.

    - `unprobed`: the ids of the nodes that await their first probe.
    - `spread`: the number of blocks by which correct nodes may differ.
    - `max_stall`: the seconds without progress after which a trusted node loses its vote, if it is behind the third
      parties.
    """
    trust = view.trust
    trusted = {name: vote for name, vote in votes.items() if trust.is_trusted(name)}
    delegates = trust.delegates(votes, _HEIGHT)
    electors = Electors(trusted, len(trust.trusted), sum(map(trust.is_trusted, unprobed)))
    if not delegates:
        return electors
    confirmed = median_low(map(_HEIGHT, delegates.values()))
    current = {
        name: vote
        for name, vote in trusted.items()
        if vote.height + spread >= confirmed or _keeps_up(vote, view, max_stall)
    }
    if not current and not electors.unprobed:
        waiting = trust.by_owner(unprobed).keys() - trust.by_owner(delegates).keys()
        total = len(trust.by_owner(trust.voters))
        return Electors(delegates, total, len(waiting), by_owners=True, confirmed=confirmed)
    total = electors.total
    # With exactly two trusted voters, one third party is added as a tie-breaker. It can do no harm, because the median
    # of the three heights stays between the two trusted ones.
    if len(current) == 2:
        tie_breaker = next(vote for vote in delegates.values() if vote.height == confirmed)
        current[tie_breaker.node_id] = tie_breaker
        total += 1
    return electors._replace(votes=current, total=total, confirmed=confirmed)


def _keeps_up(vote: Sample, view: PoolView, max_stall: Seconds) -> bool:
    """Whether a trusted node's own probe results show it at the chain's tip, although third parties claim a greater
    height."""
    if vote.tip is None or vote.tip - vote.height > (view.criteria.max_lag or 0):
        return False
    if vote.at - vote.since > max_stall:
        return False
    # Without block timestamps, a trusted node that advances may be at the tip or merely catching up. So keep the
    # current state: the node counts as keeping up, unless third parties already determine the pool's height.
    if vote.head_time is None:
        return not view.by_owners
    return vote.at - vote.head_time <= (max_stall if view.by_owners else max(max_stall, FRESH_HEAD_AGE))
