"""Keeps the last hour's measurements in memory, for charts. Nothing is written to disk; use Prometheus for a longer
history.

Each series has a value per second for the last five minutes, and a value per five seconds for the last hour. A node's
height and latency have a value per 30 seconds. An unknown value is a gap, never a zero.

A series takes 8 kB. There are at most about seventy series, plus two dozen per pool. A node takes 2.1 kB, so 1,000
nodes take 2.1 MB, and `MAX_NODES` nodes take 21 MB.
"""

from __future__ import annotations

import math
from array import array
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from nodegate.model import Instant, Node, Seconds, ServerTraffic, Snapshot, Status, by_pool
from nodegate.model.call_stats import RetryReason
from nodegate.model.lanes import pool_and_lane
from nodegate.monitoring.node_traffic import NodeTraffic
from nodegate.monitoring.telemetry.access_log import LogFollower
from nodegate.monitoring.telemetry.events import Event
from nodegate.views.nodes import status_of

EPOCH = Instant(0.0)
HOUR = Seconds(3600.0)
FINE = Seconds(1.0)
FINE_SPAN = Seconds(300.0)
COARSE = Seconds(5.0)
NODE_STEP = Seconds(30.0)
MAX_NODES = 10_000
"""Nodes whose height and latency are kept, the first ones by id."""
MAX_POOLS = 100
"""Pools with series of their own, the first ones by name."""
MAX_SERIES = 200
"""The maximum number of series, apart from the nodes'. The configuration already bounds the number of rules and pools;
this limit guards against mistakes."""
MAX_EVENTS = 1_000

REQUESTS = "requests"
"""Requests per second that went to nodes."""
ERRORS = "errors"
"""The series of requests per second that went wrong at a node. It counts failed connections, broken responses, hedges
(duplicates sent to a second node), and retries that were the node's fault."""
RESCUED = "rescued"
"""The series of requests per second that succeeded after an earlier attempt was discarded. Each reason for a retry also
has a series `rescued/REASON`."""
REFUSALS = "refusals"
"""The series of requests per second that the policy refused. Each rule also has a series `refusals/RULE`. The values
for a single pool are estimated from a sample of the access log, because HAProxy counts refusals only per policy."""
SESSIONS = "sessions"
"""Requests in flight at nodes."""
LATENCY = "latency"
"""`latency/p50`, `latency/p90`, `latency/p99`: seconds from request to response, from a sample of the access log."""
NODES = "nodes"
"""Node counts by status: `nodes/up`, `nodes/degraded`, `nodes/down`, `nodes/unknown`."""
HEIGHT = "height"
"""`height/POOL` is the pool's quorum height. In `node_series`, the series is the node's own height."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Point:
    """The mean of a series over one step that begins at `at`."""

    at: Instant
    value: float


class Ring:
    """A ring buffer with a series' mean for each step of `step` seconds, over the last `span` seconds."""

    __slots__ = ("_count", "_means", "_slot", "_step", "_sum")

    def __init__(self, step: Seconds, span: Seconds, *, code: str = "d") -> None:
        self._step = step
        self._means = array(code, [math.nan]) * math.ceil(span / step)
        self._slot = -1
        self._sum = 0.0
        self._count = 0

    def add(self, at: Instant, value: float) -> None:
        """Add a value. Times must not decrease; a value older than the last one is dropped."""
        slot = int(at // self._step)
        if slot < self._slot:
            return
        if slot > self._slot:
            size = len(self._means)
            first = slot if self._slot < 0 else self._slot + 1  # a new ring is empty already
            for skipped in range(max(first, slot - size + 1), slot + 1):
                self._means[skipped % size] = math.nan
            self._slot = slot
            self._sum = 0.0
            self._count = 0
        self._sum += value
        self._count += 1
        self._means[slot % len(self._means)] = self._sum / self._count

    def points(self, since: Instant) -> tuple[Point, ...]:
        """The known steps that begin at or after `since`, in order."""
        size = len(self._means)
        first = max(self._slot - size + 1, math.ceil(since / self._step), 0)
        return tuple(
            Point(at=Instant(slot * self._step), value=value)
            for slot in range(first, self._slot + 1)
            if not math.isnan(value := self._means[slot % size])
        )


class Charts:
    """The named series of the whole gateway, or of one pool."""

    def __init__(self) -> None:
        self._series: dict[str, tuple[Ring, Ring]] = {}  # in both resolutions, the fine one first
        self._counters: dict[str, tuple[Instant, float]] = {}
        self._now = Instant(0.0)

    def names(self) -> tuple[str, ...]:
        return tuple(sorted(self._series))

    def series(self, name: str, *, since: Instant, points: int) -> tuple[Point, ...]:
        """At most `points` means of the series since `since`, oldest first; empty for an unknown series. Steps are one
        second within the last five minutes, otherwise five; excess points are merged."""
        held = self._series.get(name)
        if held is None:
            return ()
        ring = held[0 if since >= self._now - FINE_SPAN else 1]
        return merged(ring.points(since), points)

    def latest(self, name: str) -> float | None:
        """The newest value of a series, None when there was none in the last ten seconds."""
        points = self.series(name, since=Instant(self._now - 10.0), points=10)
        return points[-1].value if points else None

    def add_state(
        self, snapshot: Snapshot, nodes: Iterable[Node], traffic: Sequence[ServerTraffic], now: Instant
    ) -> None:
        """Add a point to the series of node counts by health status, for `nodes`. Also add points for requests, errors
        and requests in flight, from HAProxy's counters in `traffic`."""
        self._now = now
        if snapshot.running is not None and snapshot.haproxy_error is None:
            self.add_total(REQUESTS, sum(item.requests for item in traffic), snapshot.at)
            self.add_total(ERRORS, sum(item.errors for item in traffic), snapshot.at)
            self.add_point(SESSIONS, sum(item.sessions for item in traffic), now)
        counts = Counter(status_of(snapshot, node.id) for node in nodes)
        for status in Status:
            self.add_point(f"{NODES}/{status.value}", counts[status], now)

    def add_point(self, name: str, value: float, at: Instant) -> None:
        if name not in self._series:
            if len(self._series) >= MAX_SERIES:
                return
            self._series[name] = (Ring(FINE, FINE_SPAN), Ring(COARSE, HOUR))
        for ring in self._series[name]:
            ring.add(at, value)

    def add_total(self, name: str, total: float, at: Instant) -> None:
        """Record a counter's rate per second since its last total. A lower total is a reset, and has no rate."""
        before = self._counters.get(name)
        if before is not None and at <= before[0]:
            return
        self._counters[name] = (at, total)
        if before is not None and total >= before[1]:
            self.add_point(name, (total - before[1]) / (at - before[0]), at)

    def add_rescues(self, totals: Mapping[RetryReason, int], at: Instant) -> None:
        self.add_total(RESCUED, sum(totals.values()), at)
        for reason in RetryReason:
            self.add_total(f"{RESCUED}/{reason}", totals.get(reason, 0), at)

    def add_refusals(self, totals: Mapping[str, int], at: Instant) -> None:
        self.add_total(REFUSALS, sum(totals.values()), at)
        for rule, total in totals.items():
            self.add_total(f"{REFUSALS}/{rule}", total, at)

    def add_refusal_rates(self, rates: Mapping[str, float], at: Instant) -> None:
        """Record the refusals per second, in total and for each rule in `rates`. A rule that already has a series but
        is missing from `rates` gets a zero."""
        prefix = f"{REFUSALS}/"
        known = {name.removeprefix(prefix) for name in self._series if name.startswith(prefix)}
        self.add_point(REFUSALS, sum(rates.values()), at)
        for rule in known | rates.keys():
            self.add_point(prefix + rule, rates.get(rule, 0.0), at)

    def add_latencies(self, seconds: Iterable[float], at: Instant) -> None:
        ranked = sorted(seconds)
        for percent in (50, 90, 99):
            if ranked:
                rank = max(0, math.ceil(len(ranked) * percent / 100) - 1)
                self.add_point(f"{LATENCY}/p{percent}", ranked[rank], at)


class History(Charts):
    """The recent measurements and events of the whole gateway and its nodes. The daemon writes them with the `add_`
    methods.

    `pools` has each pool's series. `log` tracks how far the access log has been read.
    """

    def __init__(self) -> None:
        super().__init__()
        self.pools: dict[str, Charts] = {}
        self.log = LogFollower()
        self._nodes: dict[str, dict[str, Ring]] = {}
        self._node_slot = -1
        self.traffic = NodeTraffic()
        self._events: deque[Event] = deque(maxlen=MAX_EVENTS)

    def node_series(self, node_id: str, name: str, *, since: Instant, points: int) -> tuple[Point, ...]:
        """At most `points` values of a node's series since the time `since`, oldest first. `name` is "height" or
        "latency" (in seconds). The values are 30 seconds apart, or are merged if there are too many."""
        ring = self._nodes.get(node_id, {}).get(name)
        return () if ring is None else merged(ring.points(since), points)

    def events(self, *, since: Instant = EPOCH) -> tuple[Event, ...]:
        """Events since then, oldest first: the last `MAX_EVENTS` at most."""
        return tuple(event for event in self._events if event.at >= since)

    def add_snapshot(self, snapshot: Snapshot, now: Instant) -> None:
        """Add the current state. Call it once a second."""
        traffic = {} if snapshot.running is None else snapshot.running.traffic
        self.add_state(snapshot, snapshot.nodes, list(traffic.values()), now)
        self.add_rescues(snapshot.rescues.total, snapshot.at)
        self._add_pools(snapshot, traffic, now)
        for view in snapshot.health.pools.values():
            if view.height is not None:
                self.add_point(f"{HEIGHT}/{view.pool}", view.height, now)
        is_new_step = int(now // NODE_STEP) != self._node_slot
        self.traffic.observe(snapshot, sample=is_new_step)
        if is_new_step:
            self._node_slot = int(now // NODE_STEP)
            self._sample_nodes(snapshot, [node.id for node in snapshot.nodes[:MAX_NODES]], now)

    def add_events(self, events: Iterable[Event]) -> None:
        self._events.extend(events)

    def _add_pools(
        self, snapshot: Snapshot, traffic: Mapping[tuple[str, str], ServerTraffic], now: Instant
    ) -> None:
        nodes = by_pool(snapshot.nodes)
        by_backend: defaultdict[str, list[ServerTraffic]] = defaultdict(list)
        for (backend, _), item in traffic.items():
            by_backend[backend].append(item)
        of_pool: defaultdict[str, list[ServerTraffic]] = defaultdict(list)
        for backend, items in by_backend.items():
            of_pool[pool_and_lane(backend)[0]] += items
        self.pools = {pool: self.pools.get(pool) or Charts() for pool in sorted(nodes)[:MAX_POOLS]}
        for pool, charts in self.pools.items():
            charts.add_state(snapshot, nodes[pool], of_pool[pool], now)
            charts.add_rescues(snapshot.rescues.by_pool.get(pool, {}), snapshot.at)

    def _sample_nodes(self, snapshot: Snapshot, ids: list[str], now: Instant) -> None:
        health_by_node = snapshot.health.nodes
        self._nodes = {
            node_id: self._nodes.get(node_id)
            or {HEIGHT: Ring(NODE_STEP, HOUR), LATENCY: Ring(NODE_STEP, HOUR, code="f")}
            for node_id in ids
        }
        for node_id, rings in self._nodes.items():
            health = health_by_node.get(node_id)
            if health is None or (health.latency is None and not health.status.is_healthy):
                continue  # an unresponsive node's last values are stale: the chart shows a gap
            if health.height is not None:
                rings[HEIGHT].add(now, health.height)
            if health.latency is not None:
                rings[LATENCY].add(now, health.latency)


def merged(points: tuple[Point, ...], limit: int) -> tuple[Point, ...]:
    """Downsample to at most `limit` points, each the mean of an equal number of adjacent ones."""
    if limit < 1:
        return ()
    size = math.ceil(len(points) / limit) if points else 1
    if size == 1:
        return points
    groups = (points[start : start + size] for start in range(0, len(points), size))
    return tuple(
        Point(at=group[0].at, value=math.fsum(point.value for point in group) / len(group))
        for group in groups
    )
