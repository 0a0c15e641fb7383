"""CPU budget: a token bucket that limits the CPU time of an event-driven loop. Pure."""

from __future__ import annotations

from nodegate.common.model import Instant, Seconds

CPU_SHARE = 0.25
"""The long-run share of wall time that a loop watching Consul may use. Its reads cost Consul about as much."""
BURST_SECONDS = Seconds(3.0)
"""Seconds of work that can accumulate, so that a change after a quiet period never waits."""
MIN_COST_SECONDS = Seconds(0.01)
"""Minimum cost of an iteration. Without it a constantly changing index would spin; this allows 25 a second."""
MAX_DELAY = Seconds(1.0)
"""The cap on the delay between iterations. Without it, one expensive iteration would hold up changes for several times
its own duration."""


class CpuBudget:
    """A token bucket whose tokens are seconds of work: it allows many cheap iterations, or a few expensive ones."""

    def __init__(
        self, *, share: float = CPU_SHARE, burst: Seconds = BURST_SECONDS, max_delay: Seconds = MAX_DELAY
    ) -> None:
        self._share = share
        self._burst = burst
        self._max_debt = max_delay * share
        self._level: float = burst
        self._filled_at: Instant | None = None

    def spend(self, cost: Seconds, now: Instant) -> None:
        self._fill(now)
        self._level = max(-self._max_debt, self._level - max(MIN_COST_SECONDS, cost))

    def delay(self, now: Instant) -> Seconds:
        self._fill(now)
        return Seconds(max(0.0, -self._level / self._share))

    def _fill(self, now: Instant) -> None:
        if self._filled_at is not None:
            self._level += max(0.0, now - self._filled_at) * self._share
        self._level = min(self._burst, self._level)
        self._filled_at = now
