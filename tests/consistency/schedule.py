"""Draws the faults of a seed. Pure."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from random import Random

WRONG_DATA_EVERY = 3
"""Every third seed has a fault with wrong data."""

PERMANENT_SHARE = 0.25
TRANSIENT_SHARE = 0.6
"""The probability that a seed has a given fault. Leaving faults out lets the others reach deeper states."""


@dataclass(frozen=True, slots=True)
class Fault:
    name: str
    inject: Callable[[Random], AbstractAsyncContextManager[object]]
    """The fault is active inside this context."""
    seconds: tuple[float, float] | None = (1.0, 4.0)
    """The range of an episode's length. None: the fault is permanent, and begins before the target starts."""
    episodes: int = 1
    """How often it occurs in a run."""
    wrong_data: bool = False
    """Nodes return wrong data. A seed chooses at most one such fault."""
    excludes: tuple[str, ...] = ()
    """Faults that never occur in the same run."""
    is_certain: bool = False
    """Every seed has it."""
    is_optional: bool = False
    """No seed has it, unless it is asked for by name."""


@dataclass(frozen=True, slots=True)
class Episode:
    fault: Fault
    start: float
    """Seconds after the clients start."""
    seconds: float | None
    seed: int
    """For the fault's own choices, such as its node."""


def choose(faults: Sequence[Fault], seed: int) -> list[Fault]:
    """The faults of a seed. Those with wrong data take turns, one in a run."""
    random = Random(f"faults {seed}")
    faults = [fault for fault in faults if not fault.is_optional]
    wrong = [fault for fault in faults if fault.wrong_data]
    chosen = []
    if wrong and seed % WRONG_DATA_EVERY == 0:
        chosen.append(wrong[seed // WRONG_DATA_EVERY % len(wrong)])
    for fault in random.sample(faults, len(faults)):
        share = PERMANENT_SHARE if fault.seconds is None else TRANSIENT_SHARE
        conflicts = any(fault.name in other.excludes or other.name in fault.excludes for other in chosen)
        is_drawn = random.random() < share or fault.is_certain
        if is_drawn and not fault.wrong_data and not conflicts:
            chosen.append(fault)
    return chosen


def draw(faults: Sequence[Fault], seed: int, duration: float, frequency: int = 1) -> list[Episode]:
    """The episodes of these faults in a run of `duration` seconds. Only those of different faults overlap.

    The recurring faults that take no time, such as reorgs, occur `frequency` times as often."""
    episodes = []
    for fault in faults:
        random = Random(f"{fault.name} {seed}")
        if fault.seconds is None:
            episodes.append(Episode(fault, 0.0, None, random.getrandbits(32)))
            continue
        count = fault.episodes
        if count > 1 and fault.seconds == (0.0, 0.0):
            count *= frequency
        slot = duration / count
        for index in range(count):
            seconds = min(random.uniform(*fault.seconds), 0.9 * slot)
            start = index * slot + random.uniform(0.1, 0.9) * (slot - seconds)
            episodes.append(Episode(fault, start, seconds, random.getrandbits(32)))
    return sorted(episodes, key=lambda episode: episode.start)
