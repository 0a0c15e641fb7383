"""Decides when a subscription has been silent for so long that the relay tests whether another node has events.
Pure."""

from __future__ import annotations

MIN_SECONDS = 20.0
"""The minimum seconds without an event before the relay tests whether another node has events for a subscription."""

MAX_SECONDS = 600.0
"""The most seconds without an event before the relay tests whether another node has events, even for a subscription
whose events are rare. It also limits how long one such test lasts."""

DECAY = 0.9
"""The factor by which each event shortens the silence that counts as normal for a subscription. So once a subscription
gets busy, a node that stops delivering is soon noticed."""


class Silence:
    """Tracks the time since a subscription's last event. A silence becomes suspicious once it lasts twice as long as
    the usual pause between events."""

    def __init__(self, now: float) -> None:
        self._since = now
        self._tolerated = MIN_SECONDS

    def end(self, now: float) -> None:
        """Record an event, which ends the current silence, and adapt how long a silence may last before it is
        suspicious."""
        self._tolerated = _bounded(max(2 * (now - self._since), DECAY * self._tolerated))
        self._since = now

    def is_suspicious(self, now: float) -> bool:
        return now - self._since >= self._tolerated

    def is_recent(self, now: float) -> bool:
        """True if the subscription has been silent for less than eight times its tolerated pause. After a longer
        silence, probably no node has events for it."""
        return now - self._since < 8 * self._tolerated

    def comparison_seconds(self, now: float) -> float:
        """Return how many seconds to listen at a second node for events that the silent node may be missing. The test
        lasts as long as the silence so far, so that a subscription that is quiet on all nodes costs ever fewer
        calls."""
        return _bounded(now - self._since)


def _bounded(seconds: float) -> float:
    return min(max(seconds, MIN_SECONDS), MAX_SECONDS)
