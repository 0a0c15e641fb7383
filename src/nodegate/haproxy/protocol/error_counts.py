"""Corrects HAProxy's error counters for *blameless* redispatches: retries on another node that were not the first
node's fault. Pure.

HAProxy counts every redispatch against the first node, even if that node merely did not know a brand-new transaction
yet. The guard counts the blameless ones separately, so that they can be subtracted here."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

ServerKey = tuple[int, str, str]
"""The key of a server's error counter: the worker's pid, the backend's name and the server's name."""


class ErrorCount(NamedTuple):
    """One server's error count, as HAProxy reports it and without the retries that were not the node's fault."""

    total: int = 0
    """HAProxy's count of errors and redispatches, as last read."""
    errors: int = 0
    """The part of HAProxy's count that is the node's fault."""
    credit: int = 0
    """The redispatches that were not the node's fault, and have yet to be subtracted from HAProxy's count of the
    server's errors."""


ErrorCounts = Mapping[ServerKey, ErrorCount]


def with_blameless(counts: ErrorCounts, blameless: Mapping[ServerKey, int]) -> ErrorCounts:
    """Return the servers' error counts, having noted `blameless`: the new redispatches that were not the nodes' fault.
    These are subtracted from later increases of HAProxy's counters instead of at once, so that a node's error count
    never decreases."""
    updated = dict(counts)
    for key, number in blameless.items():
        last = counts.get(key, ErrorCount())
        updated[key] = last._replace(credit=last.credit + number)
    return updated


def with_totals(counts: ErrorCounts, totals: Mapping[ServerKey, int]) -> ErrorCounts:
    """Return the error counts, updated with the current values of HAProxy's counters. Servers that are gone, or have
    never counted anything, are left out."""
    return {
        key: _advanced(counts.get(key, ErrorCount()), total)
        for key, total in totals.items()
        if total or key in counts
    }


def _advanced(last: ErrorCount, total: int) -> ErrorCount:
    # A counter that has decreased means that the server was deleted and added again.
    if total < last.total:
        last = ErrorCount(credit=last.credit)
    increase = total - last.total
    blameless = min(increase, last.credit)
    return ErrorCount(total, last.errors + increase - blameless, last.credit - blameless)
