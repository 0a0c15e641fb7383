"""Queues undecided audits of executed transactions until a trusted node is available to check them.

Third parties execute transactions while the trusted nodes are down, so the first audit often has no trusted node to
ask."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import Random

from nodegate.trust.audits.samples import Sample

MAX_BYTES = 2**24

MIN_SAMPLE_BYTES = 2**13
"""The least number of bytes that a sampled response counts against the backlog's size limit, however small it is. This
bounds the number of waiting audits."""

MAX_DEFERRALS = 3
"""The most times that a sampled response is queued to be audited when a trusted node is available. Once is not enough:
the audit may resume with a trusted node that has just died, before the health checks have noticed."""


class Backlog:
    """A bounded store of sampled responses that wait to be audited.

    When the store is full, the owner with the most bytes loses a random sample. So no owner can displace the others'
    samples, or know which of its own are left."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._by_owner: dict[str, list[Sample]] = {}
        self._bytes: dict[str, int] = {}

    def add(self, owner: str, sample: Sample) -> None:
        if sample.deferrals >= MAX_DEFERRALS:
            return
        self._by_owner.setdefault(owner, []).append(replace(sample, deferrals=sample.deferrals + 1))
        self._bytes[owner] = self._bytes.get(owner, 0) + _size_of(sample)
        while sum(self._bytes.values()) > MAX_BYTES:
            largest = max(self._bytes, key=self._bytes.__getitem__)
            self._pop(largest, self._random.randrange(len(self._by_owner[largest])))

    def take(self, is_due: Callable[[Sample], bool]) -> Sample | None:
        """Remove and return a sample that passes the predicate, or None. Only one random sample per owner is tried."""
        for owner in self._random.sample(list(self._by_owner), len(self._by_owner)):
            index = self._random.randrange(len(self._by_owner[owner]))
            if is_due(self._by_owner[owner][index]):
                return self._pop(owner, index)
        return None

    def _pop(self, owner: str, index: int) -> Sample:
        sample = self._by_owner[owner].pop(index)
        self._bytes[owner] -= _size_of(sample)
        if not self._by_owner[owner]:
            del self._by_owner[owner], self._bytes[owner]
        return sample


def _size_of(sample: Sample) -> int:
    return max(MIN_SAMPLE_BYTES, len(sample.request) + len(sample.response))
