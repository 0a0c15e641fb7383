"""The outcomes of preferred calls, which go to a trusted node first (`prefer_trusted`)."""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.common.model.call_stats import RetryReason
from nodegate.common.model.times import Instant


@dataclass(frozen=True, slots=True, kw_only=True)
class ServedCalls:
    """A number of preferred calls of one class that a trusted node has served."""

    node_id: str
    call_class: str
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedCall:
    """A preferred call that a trusted node has failed, or has kept waiting for too long."""

    node_id: str
    call_class: str
    reason: RetryReason
    client: str
    """A hash of the client's address. A few clients may share one."""
    witness: str | None
    """The node that then served the call promptly; None if the call could not be retried."""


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
    """A period, current or recent, in which a trusted node is not preferred for one class of calls."""

    node_id: str
    pool: str
    call_class: str
    reason: str
    since: Instant
    trial_at: Instant
    """From this time on, the node gets one preferred call at a time."""
    expires_at: Instant
    """At this time the node regains the preference, unless its failures have extended the loss."""
    regained_at: Instant | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Strain:
    """A trusted node that has recently failed or stalled some preferred calls of one class. Before the time `until`,
    overdue calls move to another node at once, and calls that could not be moved avoid this node from the start."""

    node_id: str
    pool: str
    call_class: str
    until: Instant
