"""Decides which other gateways may serve as clients' home gateways. Pure.

A home gateway serves its clients with its own copy of the nodes, API keys and suspensions, so that copy must be
current. A gateway therefore excludes a peer (forwards no clients to it) if the peer is dead, or has a worse connection
to the registry than the gateway itself. So an outage of the whole registry excludes nobody, and a gateway that is cut
off excludes no working peer."""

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
    """The gateway reaches exactly half of all gateways, counting itself. This occurs only with the registry that the
    gateways replicate (`gateways://`)."""
    CONNECTED = 3


@dataclass(frozen=True, slots=True)
class Verdict:
    """Whether this gateway has stopped forwarding clients to another gateway. `contradicted_at` is the time since which
    every check has suggested the opposite; None if the latest check did not."""

    is_excluded: bool = False
    contradicted_at: Instant | None = None


def standing_among(heard: int, expected: int) -> Standing:
    """Rate a gateway's connection to the replicated registry (`gateways://`) by whether it reaches a majority. It
    reaches `heard` of the `expected` gateways, counting itself."""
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
        # When a partition splits the cluster evenly, both halves accept changes. So a gateway in the other half misses
        # this half's changes.
        return own is Standing.HALF and not other.alive
    if _is_from(other, heartbeat):
        return True
    # The other gateway sends no heartbeats, as in release 0.6.0, so go by the member list. That list proves a gateway
    # dead only if this gateway is not cut off itself.
    if other.alive:
        return False
    return None if own is Standing.CUT_OFF else True


def judge(
    before: Verdict, own: Standing, other: Member, heartbeat: Heartbeat | None, now: Instant
) -> Verdict:
    """Decide again whether clients may be forwarded to the `other` gateway. The previous decision (`before`) is
    reversed only after every check has contradicted it for a grace period."""
    if is_behind(own, other, heartbeat) in {None, before.is_excluded}:
        return Verdict(before.is_excluded)
    since = now if before.contradicted_at is None else before.contradicted_at
    if heartbeat is not None and _is_from(other, heartbeat):
        # Count the grace period from when the other gateway's heartbeats became overdue, which may be before this
        # daemon started.
        since = min(since, Instant(now - heartbeat.age + SILENT_AFTER))
    if now - since >= (READMIT_AFTER if before.is_excluded else GRACE):
        return Verdict(not before.is_excluded)
    return Verdict(before.is_excluded, since)


def keeps_lease(own: Standing, heartbeats: Iterable[Heartbeat]) -> bool:
    """Whether this gateway should renew its lease, the table entry that lets gateways of release 0.6.0 forward clients
    to it. A gateway that is cut off from the registry renews it only if the `heartbeats` show that all others are cut
    off too."""
    standings = {each.standing for each in heartbeats if each.age < SILENT_AFTER}
    return own is not Standing.CUT_OFF or standings == {Standing.CUT_OFF}


def _is_from(member: Member, heartbeat: Heartbeat | None) -> bool:
    """Whether the heartbeat comes from the daemon that the `member` gateway runs now. After a downgrade to a release
    without heartbeats, the last heartbeat of the replaced daemon stays visible."""
    return heartbeat is not None and heartbeat.started == int(member.started_at or 0)
