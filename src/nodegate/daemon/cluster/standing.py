"""Decides which other gateways may serve as clients' home gateways. Pure.

A home gateway serves its clients with its own copy of the nodes, API keys and suspensions, so that copy must be
current. A gateway therefore excludes a peer (forwards no clients to it) if the peer is dead, or has a worse connection
to the registry than the gateway itself. So an outage of the whole registry excludes nobody, and a gateway that is cut
off excludes no working peer."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum

from nodegate.daemon.cluster.members import Member
from nodegate.haproxy.config.cluster.standings import GRACE, Heartbeat
from nodegate.model import Instant

SILENT_AFTER = 4.0
"""Seconds without a heartbeat after which a daemon counts as dead."""

READMIT_AFTER = 2.0
"""Seconds that a returning gateway stays excluded, so that it can apply the changes that it has missed."""


class Standing(IntEnum):
    """Whether the cluster's changes reach a gateway's HAProxy. Other releases read the numbers, so they must not
    change."""

    CUT_OFF = 1
    CONNECTED = 3


@dataclass(frozen=True, slots=True)
class Verdict:
    """Whether this gateway has stopped forwarding clients to another gateway. `contradicted_at` is the time since which
    every check has suggested the opposite; None if the latest check did not."""

    is_excluded: bool = False
    contradicted_at: Instant | None = None


def is_behind(own: Standing, other: Member, heartbeat: Heartbeat | None) -> bool | None:
    """Whether the `other` gateway misses changes that this one gets. None if that is unknown."""
    if heartbeat is not None and heartbeat.age < SILENT_AFTER:
        if heartbeat.standing != own:
            return heartbeat.standing < own
        return None if own is Standing.CUT_OFF else False
    if _is_from(other, heartbeat):
        return True
    # No heartbeat of the other gateway's daemon has arrived, so go by the member list. That list proves a gateway dead
    # only if this gateway is not cut off itself.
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


def _is_from(member: Member, heartbeat: Heartbeat | None) -> bool:
    """Whether the heartbeat comes from the daemon that the `member` gateway runs now. After a restart, the last
    heartbeat of the replaced daemon stays visible until the new one sends its own."""
    return heartbeat is not None and heartbeat.started == int(member.started_at or 0)
