"""Whose heights count in a pool with third parties.

The trusted nodes decide while they keep up with the chain. Owners must not be able to end that by claiming a greater
height, so only a trusted node's own readings can show that it has stalled."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from operator import attrgetter
from statistics import median_low
from typing import NamedTuple

from nodegate.common.model import PoolView, Seconds
from nodegate.core.health.rules import FRESH_HEAD_AGE
from nodegate.core.health.samples import Sample

_HEIGHT = attrgetter("height")


class Electors(NamedTuple):
    """The `votes` that count, out of `total` possible ones, of which `unprobed` are still to come. `by_owners`: they
    are those of third parties. `confirmed` is the height that a majority of the owners has reached, if any."""

    votes: Mapping[str, Sample]
    total: int
    unprobed: int
    by_owners: bool = False
    confirmed: int | None = None


def electors_of(
    view: PoolView, votes: Mapping[str, Sample], unprobed: Collection[str], spread: int, max_stall: Seconds
) -> Electors:
    """Choose among the `votes` of a pool with third parties. Correct nodes may differ by `spread` heights."""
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
    if len(current) == 2:  # the median of three is still between their heights
        tie_breaker = next(vote for vote in delegates.values() if vote.height == confirmed)
        current[tie_breaker.node_id] = tie_breaker
        total += 1
    return electors._replace(votes=current, total=total, confirmed=confirmed)


def _keeps_up(vote: Sample, view: PoolView, max_stall: Seconds) -> bool:
    """Whether a trusted node is at the chain's tip by its own account, although the owners claim more."""
    if vote.tip is None or vote.tip - vote.height > (view.criteria.max_lag or 0):
        return False
    if vote.at - vote.since > max_stall:
        return False
    if vote.head_time is None:  # once it has lost the lead, it may be catching up
        return not view.by_owners
    return vote.at - vote.head_time <= (max_stall if view.by_owners else max(max_stall, FRESH_HEAD_AGE))
