"""When to poll for the head in a pool whose calls have a price: only once a block is due. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

RECENT_BLOCKS = 16

MIN_BLOCKS = 4
"""Fewer blocks may all have been late."""

MAX_BLOCK_TIME = 15.0
"""Seconds. A chain that seems slower probably makes its blocks on demand."""

PUSH_TOLERANCE = 2.0
"""Seconds for which a node may be late in pushing a head, in addition to one missed block."""

STALLED_POLL_DELAY = 10.0
"""Seconds between polls that only find what the node with the WebSocket has pushed."""


def block_time(timestamps: Sequence[int]) -> float:
    """The shortest time between these consecutive blocks, so that a poll is rather early than late. 0 if unknown."""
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
