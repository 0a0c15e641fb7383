"""Exponential backoff. Pure."""

from __future__ import annotations

from nodegate.base.times import Seconds

_MAX_DOUBLINGS = 64
"""Enough to reach any limit. A count of failures has no bound, and a larger power could overflow."""


def doubled(delay: float, times: int = 1, *, limit: float) -> Seconds:
    """`delay` after doubling it `times` times, but at most `limit`."""
    return Seconds(min(limit, delay * 2.0 ** min(times, _MAX_DOUBLINGS)))
