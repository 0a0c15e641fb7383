"""Decides when a feed has been silent for so long that another node's is compared with it. Pure."""

from __future__ import annotations

MIN_SECONDS = 20.0
"""The minimum seconds of silence after which a feed is compared with another node's."""

MAX_SECONDS = 600.0
"""Seconds of silence after which even a feed of rare events is compared, and the longest comparison with one node."""

DECAY = 0.9
"""The factor by which each event lowers the tolerated silence, so that a feed that gets busy is soon watched closely."""


class Silence:
    """The time since a feed's last event. Twice the feed's usual pause is tolerated."""

    def __init__(self, now: float) -> None:
        self._since = now
        self._tolerated = MIN_SECONDS

    def end(self, now: float) -> None:
        """Record an event."""
        self._tolerated = _bounded(max(2 * (now - self._since), DECAY * self._tolerated))
        self._since = now

    def is_suspicious(self, now: float) -> bool:
        return now - self._since >= self._tolerated

    def is_recent(self, now: float) -> bool:
        """True in the first few comparisons of a silence. After those, the feed is probably quiet on all nodes."""
        return now - self._since < 8 * self._tolerated

    def comparison_seconds(self, now: float) -> float:
        """How long a comparison with one node lasts if it starts now. Each is as long as the silence before it, so
        that a feed that is quiet on all nodes costs ever fewer calls."""
        return _bounded(now - self._since)


def _bounded(seconds: float) -> float:
    return min(max(seconds, MIN_SECONDS), MAX_SECONDS)
