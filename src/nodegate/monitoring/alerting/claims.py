"""Prevents duplicate events. Pure.

Code that makes a change may report the event itself, and the periodic comparison of states would then report it again.
So that code first registers a "claim", which suppresses the second event.
"""

from __future__ import annotations

from collections import Counter, deque

from nodegate.model import Instant
from nodegate.monitoring.telemetry.events import Event, Kind

CLAIM_TTL = 30.0
"""Seconds for which a claim (a request to suppress one duplicate event) stays valid. A claim is never used if its
change failed, or was undone before the next comparison of states."""


class Claims:
    """Tracks the events that their originators report themselves. Each such "claim" suppresses one event with the same
    kind and subject when the periodic comparison of states finds the change again."""

    def __init__(self) -> None:
        self._by_age: deque[tuple[Instant, tuple[Kind, str]]] = deque()
        self._total: Counter[tuple[Kind, str]] = Counter()
        self._used: Counter[tuple[Kind, str]] = Counter()

    def add(self, kind: Kind, subject: str, now: Instant) -> None:
        self._expire(now)
        self._by_age.append((now, (kind, subject)))
        self._total[kind, subject] += 1

    def use(self, detected: Event) -> bool:
        """Return True if `detected` is a duplicate, because its kind and subject were announced with `add`. Each
        announcement matches only one event, and the oldest is used first."""
        self._expire(detected.at)
        key = detected.kind, detected.subject
        if self._used[key] == self._total[key]:
            return False
        self._used[key] += 1
        return True

    def _expire(self, now: Instant) -> None:
        while self._by_age and self._by_age[0][0] < now - CLAIM_TTL:
            _, key = self._by_age.popleft()
            for counts in (self._total, self._used):
                if (left := counts.pop(key, 0) - 1) > 0:
                    counts[key] = left
