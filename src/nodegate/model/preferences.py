"""The outcomes of preferred calls, which go to a trusted node first (`prefer_trusted`)."""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.base.times import Instant
from nodegate.model.call_stats import RetryReason


@dataclass(frozen=True, slots=True, kw_only=True)
class ServedCalls:
    """The number of calls of one class that a trusted node has served, among the calls that the policy sends to trusted
    nodes first (`prefer_trusted`)."""

    node_id: str
    call_class: str
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedCall:
    """A call that the policy sent to a trusted node first (`prefer_trusted`), and that this node failed or kept waiting
    for too long."""

    node_id: str
    call_class: str
    reason: RetryReason
    client: str
    """A hash of the client's address. A few clients may share one."""
    witness: str | None
    """The id of the node that promptly served the failed call on a retry; None if the call could not be retried."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OverdueCall:
    """A preferred call that has waited unusually long at a trusted node, which may still serve it."""

    node_id: str
    call_class: str
    client: str
    """A hash of the client's address. A few clients may share one."""


PreferredOutcome = ServedCalls | FailedCall | OverdueCall


@dataclass(frozen=True, slots=True, kw_only=True)
class LostPreference:
    """A period in which calls of one class no longer go to a trusted node first, although the policy sets
    `prefer_trusted` for them. The period may have ended recently."""

    node_id: str
    pool: str
    call_class: str
    reason: str
    since: Instant
    trial_at: Instant
    """From this time on, the node is tested with one `prefer_trusted` call at a time, to see whether it has
    recovered."""
    expires_at: Instant
    """The time at which calls go to this trusted node first again. Further failures of the node postpone it."""
    regained_at: Instant | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Strain:
    """Marks a trusted node that has recently failed or stalled some `prefer_trusted` calls of one class.

    Two precautions apply before the time `until`. A call that waits unusually long at this node goes to another node
    too. A call that cannot be repeated avoids this node from the start."""

    node_id: str
    pool: str
    call_class: str
    until: Instant
