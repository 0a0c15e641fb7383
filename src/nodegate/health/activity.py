"""Tracks which pools are idle, so that the daemon can check their nodes less often.

A pool is idle if it has had no recent requests, and none of its nodes has recently changed its status.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from nodegate.health.facts import ReconcileFacts
from nodegate.model import Instant, Node, Running, Seconds, Status
from nodegate.model.lanes import pool_and_lane

BUSY_AFTER_REQUEST = Seconds(3.0)
"""Seconds for which a pool counts as busy after a request: long enough for one comparison of its nodes' data."""

BUSY_AFTER_CHANGE = Seconds(30.0)
"""Seconds for which a pool counts as busy after the daemon starts, a node is added, or a node's status changes."""

CLIENT_TTL = Seconds(30.0)
"""Seconds after its last request for which a node still counts as having clients."""

_GATEWAY = ""
"""The pseudo pool name under which all of the gateway's requests are counted, including those that reach no node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity:
    """The recent traffic of pools and nodes, which determines whether they are idle."""

    requests: Mapping[str, int] = field(default_factory=dict)
    """HAProxy's cumulative request count, by pool name."""
    busy_until: Mapping[str, float] = field(default_factory=dict)
    """The time at which each pool becomes idle unless it has further activity, by pool name."""
    served: Mapping[str, tuple[int, Instant]] = field(default_factory=dict)
    """Each node's cumulative request count and the time when it last had traffic, by node id."""
    at: Instant = Instant(0.0)  # noqa: RUF009 -- the default is an immutable float
    """The time of the reconciliation that produced this state."""

    @property
    def with_clients(self) -> frozenset[str]:
        """The ids of the nodes that have had traffic within `CLIENT_TTL`."""
        return frozenset(node for node, (_, at) in self.served.items() if self.at - at < CLIENT_TTL)

    @property
    def idle_pools(self) -> frozenset[str]:
        return frozenset(pool for pool, until in self.busy_until.items() if until <= self.at) - {_GATEWAY}

    @property
    def is_idle(self) -> bool:
        """True if every pool is idle, and the gateway has had no other recent requests either."""
        return bool(self.busy_until) and max(self.busy_until.values()) <= self.at

    def after(self, facts: ReconcileFacts, running: Running, unsettled: Collection[str]) -> Activity:
        """Return the activity updated with one reconciliation's health and request counts.

        - `unsettled`: the pools that stay busy because the comparison of their nodes' data needs another round.
        """
        now = facts.now
        requests = Counter({_GATEWAY: running.requests})
        for (backend, _), traffic in running.traffic.items():
            if traffic.requests:
                requests[pool_and_lane(backend)[0]] += traffic.requests
        busy_until = {}
        for pool in (_GATEWAY, *facts.health.pools):
            until = self.busy_until.get(pool, now + BUSY_AFTER_CHANGE)
            if requests[pool] != self.requests.get(pool, 0) or pool in unsettled:
                until = max(until, now + BUSY_AFTER_REQUEST)
            busy_until[pool] = until
        for pool, nodes in facts.index.pools.items():
            if pool in busy_until:
                busy_until[pool] = max(busy_until[pool], _last_change(nodes, facts) + BUSY_AFTER_CHANGE)
        return Activity(requests=requests, busy_until=busy_until, served=self._served(running, now), at=now)

    def _served(self, running: Running, now: Instant) -> dict[str, tuple[int, Instant]]:
        counts = Counter[str]()
        # A node with an open connection counts as having traffic even if its request count is unchanged, because
        # HAProxy counts a whole subscription as one request.
        connected = set()
        for (_, node), traffic in running.traffic.items():
            if traffic.requests:
                counts[node] += traffic.requests
            if traffic.sessions:
                connected.add(node)
        served = {}
        for node, count in counts.items():
            before, at = self.served.get(node, (0, now))
            served[node] = (count, now if count != before or node in connected else at)
        return served


def _last_change(nodes: Sequence[Node], facts: ReconcileFacts) -> float:
    """Return the time of the nodes' latest status change. Return the current time if a node's status is unknown or
    about to change, which keeps its pool from counting as idle."""
    latest = -math.inf
    unknown = Status.UNKNOWN
    for node in nodes:
        if (health := facts.health.nodes.get(node.id)) is None:
            continue
        if health.streak or health.status is unknown:
            return facts.now
        if health.since > latest:  # noqa: PLR1730 -- calling max() for each node is slower
            latest = health.since
    return min(facts.now, latest)
