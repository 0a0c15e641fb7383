"""Schedules the probes of all nodes. Pure: the time is passed in.

Each node has its own grid of times, one interval apart, so that a slow response does not shift the next probe. The
jitter comes from a hash of the node's id and the cycle number, so it is the same after every start and needs no random
numbers. Nothing here costs more than O(log nodes) per probe."""

from __future__ import annotations

import hashlib
import heapq
import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from nodegate.base.doubling import doubled
from nodegate.model import Instant, Seconds
from nodegate.settings.sections import ProbeSettings

# The first probes of nodes that are added together are spread over FIRST_PROBE_STEP seconds per node, up to
# FIRST_PROBE_WINDOW seconds in all, so that a few nodes hardly wait. A very large batch is probed at FIRST_PROBE_RATE
# nodes per second instead. The spread never exceeds one probe interval.
FIRST_PROBE_STEP = 0.05
FIRST_PROBE_WINDOW = 1.0
FIRST_PROBE_RATE = 1000.0
# The share of the concurrent probes that may go to failing nodes. Their probes often take the whole timeout, so without
# a limit, a dead rack would delay the probes of all other nodes just when those matter most.
FAILING_SHARE = 0.5

TARGET_PROBE_RATE = 500.0
"""The probe interval is lengthened to keep the total at this many probes per second. That rate takes a quarter to a
half of a CPU core."""

MIN_SUCCESSES = 3
"""A node that has a longer probe interval than the default gets it only after this many consecutive successful
probes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """A probe to be started now. `lateness` is the number of seconds by which it is overdue."""

    node_id: str
    due: Instant
    lateness: Seconds


@dataclass(slots=True)
class _Entry:
    """The probe schedule of one node. `base` is the time of its next regular probe, without jitter. `ticket` is the
    serial number of its current item in the schedule's heaps; items with another number are obsolete."""

    phase: float
    base: float = 0.0
    due: float = 0.0
    cycle: int = 0
    ticket: int = 0
    in_flight: bool = False
    counted_failing: bool = False  # whether the running probe counts towards the limit for failing nodes
    # Whether the next probe goes before regular ones, because the node is new or the probe urgent.
    first: bool = False
    again: bool = False
    failing_since: float | None = None
    doublings: int = 0
    successes: int = 0  # consecutive successful probes


_Heap = list[tuple[float, int, str]]


class Schedule:
    """Decides when each node is probed next. A node never has two probes in flight.

    With very many nodes, the interval between probes grows, up to `max_interval` seconds. The attribute `intervals`
    gives individual nodes a longer interval, which applies once they have proven healthy.
    """

    def __init__(self, settings: ProbeSettings, max_interval: float = 0.0) -> None:
        self._settings = settings
        self._max_interval = max_interval
        self._entries: dict[str, _Entry] = {}
        self._first: _Heap = []
        self._healthy: _Heap = []
        self._failing: _Heap = []
        self._heaps = (self._first, self._healthy, self._failing)
        self._tickets = 0
        self._failing_in_flight = 0
        self._max_failing_in_flight = max(1, int(settings.concurrency * FAILING_SHARE))
        self.intervals: Mapping[str, Seconds] = {}

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def interval(self) -> Seconds:
        """The current number of seconds between two probes of a node."""
        return Seconds(
            max(self._settings.interval, min(self._max_interval, len(self._entries) / TARGET_PROBE_RATE))
        )

    def update(self, node_ids: Iterable[str], now: Instant) -> None:
        """Add new nodes and drop removed ones; the others keep their times."""
        wanted = set(node_ids)
        for node_id in self._entries.keys() - wanted:
            self._clear_in_flight(self._entries.pop(node_id))
        fresh = wanted - self._entries.keys()
        self._entries |= {node_id: _Entry(phase=_fraction(node_id, 0)) for node_id in fresh}
        interval = self.interval
        soonest = min(FIRST_PROBE_WINDOW, FIRST_PROBE_STEP * len(fresh))
        spread = min(interval, max(soonest, len(fresh) / FIRST_PROBE_RATE))
        for node_id in fresh:
            entry = self._entries[node_id]
            entry.base = now + entry.phase * interval
            self._put(node_id, entry, now + entry.phase * spread, first=True)
        if sum(map(len, self._heaps)) > 64 + 4 * len(self._entries):
            self._compact()

    def soon(self, node_id: str, now: Instant) -> None:
        """Schedule the node now, or right after its probe in flight. Unknown nodes are ignored."""
        entry = self._entries.get(node_id)
        if entry is None:
            return
        if entry.in_flight:
            entry.again = True
        elif entry.due > now or not entry.first:
            self._put(node_id, entry, now, first=True)

    def start(self, now: Instant, capacity: int) -> list[Start]:
        """Return up to `capacity` probes that are due, and count them as in flight until `done` is called. New nodes
        and urgent probes come first, then the most overdue."""
        started: list[Start] = []
        while len(started) < capacity and (node_id := self._pop(now)) is not None:
            entry = self._entries[node_id]
            entry.in_flight = True
            entry.counted_failing = entry.failing_since is not None
            self._failing_in_flight += entry.counted_failing
            started.append(
                Start(node_id=node_id, due=Instant(entry.due), lateness=Seconds(max(0.0, now - entry.due)))
            )
        return started

    def done(self, node_id: str, now: Instant, *, ok: bool | None, again_in: Seconds | None = None) -> None:
        """Record that a node's probe has ended, and schedule its next one. `ok` is None if the probe says nothing about
        the node's health. With `again_in`, the next probe is in that many seconds instead of at the regular time."""
        entry = self._entries.get(node_id)
        if entry is None or not entry.in_flight:
            return
        self._clear_in_flight(entry)
        if ok:
            entry.successes += 1
            entry.failing_since = None
            entry.doublings = 0
        elif ok is False:
            entry.successes = 0
            if entry.failing_since is None:
                entry.failing_since = now
        due = self._next(node_id, entry, now)
        if again_in is not None:
            due = now + again_in
        again = entry.again
        entry.again = False
        if again:
            due = now
        self._put(node_id, entry, due, first=again)

    def next_due(self) -> Instant | None:
        """The time at which `start` will next return a node; None if that needs a `done`, `soon` or `update` first."""
        heads = [heap[0][0] for heap in self._open_heaps() if self._clean(heap)]
        if not heads:
            return None
        return Instant(min(heads))

    def _next(self, node_id: str, entry: _Entry, now: float) -> float:
        """Return the time of the node's next probe: its next regular time, or a capped exponential backoff if it has
        been failing for long."""
        settings = self._settings
        node_interval = self.intervals.get(node_id, self.interval)
        interval = node_interval if entry.successes >= MIN_SUCCESSES else self.interval
        entry.cycle += 1
        spread = settings.jitter * _fraction(node_id, entry.cycle)
        if entry.failing_since is not None and now - entry.failing_since >= settings.backoff_after:
            max_backoff = max(node_interval, settings.backoff_max)
            backoff = doubled(settings.interval, entry.doublings + 1, limit=max_backoff)
            entry.doublings += 1
            # Count the regular probe times from the end of the backoff, so that they resume there if the node recovers.
            entry.base = now + backoff
            return now + backoff * (1 - spread)
        entry.base = min(entry.base, now + interval)  # the interval may have become shorter
        steps = max(1, math.floor((now - entry.base) / interval) + 1)
        if entry.base <= now:
            entry.base += steps * interval
        return max(now, entry.base + spread * interval)

    def _put(self, node_id: str, entry: _Entry, due: float, *, first: bool = False) -> None:
        self._tickets += 1
        entry.due = due
        entry.ticket = self._tickets
        entry.first = first
        if entry.failing_since is not None:
            heap = self._failing
        elif first:
            heap = self._first
        else:
            heap = self._healthy
        heapq.heappush(heap, (due, self._tickets, node_id))

    def _pop(self, now: float) -> str | None:
        heaps = [heap for heap in self._open_heaps() if self._clean(heap) and heap[0][0] <= now]
        if not heaps:
            return None
        heap = self._first if heaps[0] is self._first else min(heaps, key=lambda heap: heap[0])
        return heapq.heappop(heap)[2]

    def _open_heaps(self) -> tuple[_Heap, ...]:
        if self._failing_in_flight >= self._max_failing_in_flight:
            return self._heaps[:2]  # leave out the last heap, which has the failing nodes
        return self._heaps

    def _clean(self, heap: _Heap) -> bool:
        """Drop stale entries from the top; return True if any entry is left."""
        while heap and not self._is_valid(heap[0]):
            heapq.heappop(heap)
        return bool(heap)

    def _is_valid(self, item: tuple[float, int, str]) -> bool:
        entry = self._entries.get(item[2])
        return entry is not None and entry.ticket == item[1] and not entry.in_flight

    def _compact(self) -> None:
        for heap in self._heaps:
            heap[:] = [item for item in heap if self._is_valid(item)]
            heapq.heapify(heap)

    def _clear_in_flight(self, entry: _Entry) -> None:
        self._failing_in_flight -= entry.counted_failing
        entry.in_flight = entry.counted_failing = False


def _fraction(node_id: str, cycle: int) -> float:
    """A number in [0, 1) that is spread evenly over ids and cycles, and always the same."""
    digest = hashlib.blake2b(f"{cycle}:{node_id}".encode(), digest_size=6).digest()
    return int.from_bytes(digest, "big") / 2**48
