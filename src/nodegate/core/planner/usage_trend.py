"""How fast providers' calls have been used lately, for a projection to the end of the month. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

from nodegate.common.model import Instant, Usage

WINDOW = 86_400.0
"""Seconds: a whole day evens out its busy hours."""

SAMPLE_INTERVAL = 600.0

MIN_SPAN = 30.0
"""Seconds. A shorter time gives no rate."""


class UsageTrend:
    def __init__(self) -> None:
        self._samples: dict[str, deque[tuple[Instant, int]]] = {}  # by key: times, and the month's calls then

    def rates(self, usage: Mapping[str, Usage], now: Instant) -> dict[str, float]:
        """Record the `usage`, and return its calls per second by the same keys."""
        self._samples = {key: self._samples.get(key) or deque() for key in usage}
        rates = {}
        for key, samples in self._samples.items():
            calls = usage[key].at(now).this_month
            if samples and (
                calls < samples[-1][1] or now < samples[-1][0]
            ):  # a new month, or the clock was set
                samples.clear()
            if not samples or now - samples[-1][0] >= SAMPLE_INTERVAL:
                samples.append((now, calls))
            while now - samples[0][0] > WINDOW:
                samples.popleft()
            since, before = samples[0]
            if now - since >= MIN_SPAN:
                rates[key] = (calls - before) / (now - since)
        return rates
