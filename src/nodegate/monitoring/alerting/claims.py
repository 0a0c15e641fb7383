"""Prevents duplicate events: a change that is reported where it is made would be found again by event detection.
Pure."""

from __future__ import annotations

from collections import Counter, deque

from nodegate.common.model import Instant
from nodegate.monitoring.telemetry.events import Event, Kind

CLAIM_TTL = 30.0
"""Seconds after which an unused claim expires. A claim stays unused if its change failed, or was undone before
detection saw it."""


class Claims:
    """Each claim suppresses one detected event of its kind and subject."""

    def __init__(self) -> None:
        self._by_age: deque[tuple[Instant, tuple[Kind, str]]] = deque()
        self._total: Counter[tuple[Kind, str]] = Counter()
        self._used: Counter[tuple[Kind, str]] = Counter()

    def add(self, kind: Kind, subject: str, now: Instant) -> None:
        self._expire(now)
        self._by_age.append((now, (kind, subject)))
        self._total[kind, subject] += 1

    def use(self, detected: Event) -> bool:
        """Use up the oldest claim on this event; False if there is none."""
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
