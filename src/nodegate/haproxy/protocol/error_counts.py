"""Subtracts blameless redispatches from HAProxy's error counters. Pure.

HAProxy counts every redispatch alike, even that of a lookup whose node was only a moment behind. The guard reports the
blameless ones separately, just before HAProxy counts them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

ServerKey = tuple[int, str, str]
"""HAProxy's process id, a backend and a server's name."""


class ErrorCount(NamedTuple):
    """`total` is HAProxy's counter as last read, and `errors` the part of it that the node is to blame for. `credit` is
    the number of blameless redispatches that have not been subtracted yet."""

    total: int = 0
    errors: int = 0
    credit: int = 0


ErrorCounts = Mapping[ServerKey, ErrorCount]


def with_blameless(counts: ErrorCounts, blameless: Mapping[ServerKey, int]) -> ErrorCounts:
    """Add redispatches to subtract from the next increases of the totals, so that `errors` never decreases."""
    updated = dict(counts)
    for key, number in blameless.items():
        last = counts.get(key, ErrorCount())
        updated[key] = last._replace(credit=last.credit + number)
    return updated


def with_totals(counts: ErrorCounts, totals: Mapping[ServerKey, int]) -> ErrorCounts:
    """Apply a reading of all servers' counters. Servers that are gone, or have never counted anything, are left out."""
    return {
        key: _advanced(counts.get(key, ErrorCount()), total)
        for key, total in totals.items()
        if total or key in counts
    }


def _advanced(last: ErrorCount, total: int) -> ErrorCount:
    if total < last.total:  # the server was deleted and added again
        last = ErrorCount(credit=last.credit)
    increase = total - last.total
    blameless = min(increase, last.credit)
    return ErrorCount(total, last.errors + increase - blameless, last.credit - blameless)
