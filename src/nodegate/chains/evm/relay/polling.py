"""Schedules the polls for the head in a pool of paid providers, so that no call is wasted before the next block is
expected. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

RECENT_BLOCKS = 16
"""The number of recent blocks from which the block time is estimated."""

MIN_BLOCKS = 4
"""The fewest blocks needed to estimate the block time. With fewer, a couple of delayed blocks could make the estimate
too long."""

MAX_BLOCK_TIME = 15.0
"""The longest plausible block time, in seconds. A longer estimate is discarded, because such a chain probably makes
blocks on demand, at any moment."""

PUSH_TOLERANCE = 2.0
"""Seconds of slack for a node's WebSocket to push the next head. The relay polls if none has arrived within two block
times plus this."""

STALLED_POLL_DELAY = 10.0
"""Seconds between polls for the head while the chain seems stalled: a provider's WebSocket has pushed no new block, and
the last poll has found none either."""


def block_time(timestamps: Sequence[int]) -> float:
    """Estimate the block time in seconds from consecutive blocks' timestamps; 0 if unknown.

    The shortest interval counts, so that polls come early rather than late."""
    if len(timestamps) < MIN_BLOCKS:
        return 0.0
    shortest = min(abs(one - other) for one, other in pairwise(timestamps))
    return shortest if shortest <= MAX_BLOCK_TIME else 0.0


def delay_after_push(seconds_per_block: float) -> float:
    return 2 * seconds_per_block + PUSH_TOLERANCE


def delay_after_poll(seconds_per_block: float, *, found_block: bool, has_socket: bool) -> float:
    if found_block:
        return seconds_per_block
    return STALLED_POLL_DELAY if has_socket else 0.0
