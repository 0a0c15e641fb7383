"""Decides for how long the head cache may serve the results of a pool's current epoch. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from nodegate.model import Observation, Reading
from nodegate.model.trust import Trust

MARGIN_SECONDS = 2.0
"""Caching stops this long before an epoch is due, because some node may be ahead of those that were probed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Epoch:
    """A pool's current epoch, for the guard (`guard/cache/epochs.zig`)."""

    number: int
    first_height: int
    """A height within the epoch: any node that has this block has reached the epoch."""
    until: float
    """The system clock's time at which caching stops; 0 if the epoch's end is unknown."""


def current_epoch(observations: Mapping[str, Observation], trust: Trust, clock_error: float) -> Epoch | None:
    """Return the newest epoch that a pool's serving nodes have reached; None if they report none.

    If there are trusted nodes, only they count. Otherwise all nodes must agree, so that a lying node can at most stop
    the caching.
    """
    readings = {
        name: reading
        for name, each in observations.items()
        if (reading := each.last_reading) and reading.epoch is not None and reading.height
    }
    trusted = {name: reading for name, reading in readings.items() if trust.is_trusted(name)}
    deciding = trusted or readings
    if not deciding:
        return None
    number = max(each.epoch or 0 for each in deciding.values())
    current = {name: each for name, each in deciding.items() if each.epoch == number}
    ends = [
        _end_of(reading, observations[name].at - clock_error)
        for name, reading in current.items()
        if reading.epoch_due is not None
    ]
    is_agreed = bool(trusted) or len(current) == len(readings)
    return Epoch(
        number=number,
        first_height=min(each.height or 0 for each in current.values()),
        until=min(ends) if ends and is_agreed else 0.0,
    )


def _end_of(reading: Reading, probed_at: float) -> float:
    """Return the system time at which caching for the reading's epoch must stop. If the system clock is behind the
    chain's, the time is earlier by that difference."""
    chain_lead = max(0.0, (reading.head_time or 0.0) - probed_at)
    return max(0.0, (reading.epoch_due or 0.0) - chain_lead - MARGIN_SECONDS)
