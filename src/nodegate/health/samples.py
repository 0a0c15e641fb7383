"""Height samples: the part of a probe's result that is compared between the nodes of a pool."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from nodegate.health.rules import MAX_CLOCK_SKEW, plausible_height
from nodegate.model import Failure, Instant, NodeHealth, Observation, Seconds

BLOCK_TIMESTAMP_TOLERANCE = Seconds(300.0)
"""Seconds by which the timestamps of synced nodes' latest blocks may differ: clocks vary, and blocks come in bursts."""


class Sample(NamedTuple):
    """A node's height according to one probe. All times are on the daemon's clock."""

    node_id: str
    height: int
    tip: int | None
    """The greatest height that the node knows to exist; None if it is syncing and reports no target."""
    chain: str | None
    at: Instant
    """The time of the probe."""
    since: Instant
    """The time at which a probe first found the node at its current height."""
    head_time: Instant | None
    """The timestamp of the node's latest block, if it reports one."""
    age: float = 0.0
    """Seconds by which the height may predate the probe's time, because the probe made further calls afterwards."""


def sample_of(observation: Observation, old: NodeHealth | None, clock_error: float) -> Sample | None:
    """Extract a node's height, known tip and block timestamp from a probe result; None without a plausible height.
    `old` is the node's previous health, which records since when the height has been unchanged."""
    reading = observation.outcome
    if isinstance(reading, Failure) or (height := plausible_height(reading.height)) is None:
        return None
    tip = plausible_height(reading.claimed_tip)
    if tip is None or tip <= height:
        tip = None if reading.syncing else height
    since = observation.at
    if old is not None and old.height == height and old.height_at is not None:
        since = old.height_at
    age = 0.0 if observation.latency is None else max(0.0, observation.duration - observation.latency)
    head_time = None if reading.head_time is None else Instant(reading.head_time + clock_error)
    return Sample(observation.node_id, height, tip, reading.chain, observation.at, since, head_time, age)


def is_outdated(
    head_time: Instant | None, others: Iterable[Sample], tolerance: float = BLOCK_TIMESTAMP_TOLERANCE
) -> bool:
    """True if another node's latest block is more than `tolerance` seconds newer than `head_time`. The default is more
    than bursts or clock skew can explain. A timestamp in the future counts as the present, or not at all."""
    return head_time is not None and any(
        other.head_time is not None
        and other.head_time <= other.at + MAX_CLOCK_SKEW
        and head_time + tolerance < min(other.head_time, other.at)
        for other in others
    )
