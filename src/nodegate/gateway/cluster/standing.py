"""Decides which other gateways may serve as clients' home gateways. Pure.

A home gateway serves its clients with its own copy of the nodes, keys and suspensions. So a gateway *excludes* a peer
that is *behind* it: one that is dead, or has a worse connection to the registry. The comparison is relative, so an
outage of the whole registry excludes nobody, and a gateway that is cut off itself excludes no working one."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum

from nodegate.common.model import Instant
from nodegate.gateway.cluster.members import Member
from nodegate.haproxy.config.cluster.standings import GRACE, Heartbeat

SILENT_AFTER = 4.0
"""Seconds without a heartbeat after which a daemon counts as dead."""

READMIT_AFTER = 2.0
"""Seconds that a returning gateway stays excluded, so that it can apply the changes that it has missed."""


class Standing(IntEnum):
    """Whether the cluster's changes reach a gateway's HAProxy. Other releases read the numbers, so they must not
    change."""

    CUT_OFF = 1
    HALF = 2
    """With `gateways://`: the gateway reaches exactly half of all gateways, including itself."""
    CONNECTED = 3


@dataclass(frozen=True, slots=True)
class Verdict:
    """The decision whether another gateway is excluded. `contradicted_at` is the time since which all evidence has
    contradicted the decision; None if the latest evidence does not."""

    is_excluded: bool = False
    contradicted_at: Instant | None = None


def standing_among(heard: int, expected: int) -> Standing:
    """With `gateways://`: the standing of a gateway that reaches `heard` of the `expected` gateways, counting
    itself."""
    if 2 * heard == expected:
        return Standing.HALF
    return Standing.CONNECTED if 2 * heard > expected else Standing.CUT_OFF


def is_behind(own: Standing, other: Member, heartbeat: Heartbeat | None) -> bool | None:
    """Whether the `other` gateway misses changes that this one gets. None if that is unknown."""
    if heartbeat is not None and heartbeat.age < SILENT_AFTER:
        if heartbeat.standing != own:
            return heartbeat.standing < own
        if own is Standing.CUT_OFF:
            return None
        # In an even split, both halves accept changes, so each misses those of the other.
        return own is Standing.HALF and not other.alive
    if _is_from(other, heartbeat):
        return True
    # Release 0.6.0 writes no heartbeats. The list of members is reliable only if this gateway is not cut off.
    if other.alive:
        return False
    return None if own is Standing.CUT_OFF else True


def judge(
    before: Verdict, own: Standing, other: Member, heartbeat: Heartbeat | None, now: Instant
) -> Verdict:
    """Update the verdict on the `other` gateway. It changes only after the evidence has contradicted it for long
    enough."""
    if is_behind(own, other, heartbeat) in {None, before.is_excluded}:
        return Verdict(before.is_excluded)
    since = now if before.contradicted_at is None else before.contradicted_at
    if heartbeat is not None and _is_from(other, heartbeat):  # it may have died before this daemon started
        since = min(since, Instant(now - heartbeat.age + SILENT_AFTER))
    if now - since >= (READMIT_AFTER if before.is_excluded else GRACE):
        return Verdict(not before.is_excluded)
    return Verdict(before.is_excluded, since)


def keeps_lease(own: Standing, heartbeats: Iterable[Heartbeat]) -> bool:
    """Whether gateways of release 0.6.0 may forward clients to this one. That release ignores standings, and goes by a
    lease entry instead. So a gateway that is cut off renews its lease only if the others' `heartbeats` show a general
    outage."""
    standings = {each.standing for each in heartbeats if each.age < SILENT_AFTER}
    return own is not Standing.CUT_OFF or standings == {Standing.CUT_OFF}


def _is_from(member: Member, heartbeat: Heartbeat | None) -> bool:
    """Whether the heartbeat is from the member's current daemon. A rollback to a release without heartbeats leaves an
    earlier daemon's behind."""
    return heartbeat is not None and heartbeat.started == int(member.started_at or 0)
