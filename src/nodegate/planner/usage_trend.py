"""How fast providers' calls have been used lately, for a projection to the end of the month. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

from nodegate.model import Instant, Usage

WINDOW = 86_400.0
"""Seconds over which a provider's call rate is averaged. A whole day evens out the busy hours."""

SAMPLE_INTERVAL = 600.0
"""Minimum seconds between two stored samples of a call count."""

MIN_SPAN = 30.0
"""Seconds that the samples must cover before a call rate is reported."""


class UsageTrend:
    def __init__(self) -> None:
        # Each sample is a time and the month's call count at that time.
        self._samples: dict[str, deque[tuple[Instant, int]]] = {}

    def rates(self, usage: Mapping[str, Usage], now: Instant) -> dict[str, float]:
        """Record the current call counts, and return the recent calls per second under the same keys."""
        self._samples = {key: self._samples.get(key) or deque() for key in usage}
        rates = {}
        for key, samples in self._samples.items():
            calls = usage[key].at(now).this_month
            if samples and (
                calls < samples[-1][1] or now < samples[-1][0]
            ):  # A new month has begun, or the clock was set back, so the old samples no longer apply.
                samples.clear()
            if not samples or now - samples[-1][0] >= SAMPLE_INTERVAL:
                samples.append((now, calls))
            while now - samples[0][0] > WINDOW:
                samples.popleft()
            since, before = samples[0]
            if now - since >= MIN_SPAN:
                rates[key] = (calls - before) / (now - since)
        return rates
