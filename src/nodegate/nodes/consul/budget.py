"""CPU budget: a token bucket that limits the CPU time of an event-driven loop. Pure."""

from __future__ import annotations

from nodegate.model import Instant, Seconds

CPU_SHARE = 0.25
"""The share of wall time that a loop watching Consul may spend working, in the long run. This also protects Consul,
which spends about as much time serving the loop's reads."""
BURST_SECONDS = Seconds(3.0)
"""The most seconds of unused CPU budget that a loop can save up, so that a change after a quiet period is handled
without delay."""
MIN_COST_SECONDS = Seconds(0.01)
"""The least that one iteration of the watch loop is charged. It limits the loop to 25 iterations a second, so that it
does not spin while Consul's data changes constantly."""
MAX_DELAY = Seconds(1.0)
"""The longest pause that the CPU budget imposes between two iterations of a loop. Without this cap, one expensive
iteration would cause a pause of several times its own duration."""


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
