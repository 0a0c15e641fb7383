"""Which pools are idle: they have no clients, and nothing has changed lately. Their nodes are checked less often."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from nodegate.common.model import Instant, Node, Running, Seconds, Status
from nodegate.common.model.lanes import pool_and_lane
from nodegate.core.facts import ReconcileFacts

BUSY_AFTER_REQUEST = Seconds(3.0)
"""How long a request keeps its pool busy: long enough for a round of comparisons."""

BUSY_AFTER_CHANGE = Seconds(30.0)
"""The same for a start, and for a node that is new or has another status."""

CLIENT_TTL = Seconds(30.0)
"""How long after its last request a node counts as having clients."""

_GATEWAY = ""
"""In place of a pool: all requests, also those that reach no node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity:
    """By pool: HAProxy's count of `requests`, and until when it is busy. `at` is the time of the last update.
    `served` has each node's count of requests, and when it last had one."""

    requests: Mapping[str, int] = field(default_factory=dict)
    busy_until: Mapping[str, float] = field(default_factory=dict)
    served: Mapping[str, tuple[int, Instant]] = field(default_factory=dict)
    at: Instant = Instant(0.0)  # noqa: RUF009 -- a float

    @property
    def with_clients(self) -> frozenset[str]:
        return frozenset(node for node, (_, at) in self.served.items() if self.at - at < CLIENT_TTL)

    @property
    def idle_pools(self) -> frozenset[str]:
        return frozenset(pool for pool, until in self.busy_until.items() if until <= self.at) - {_GATEWAY}

    @property
    def is_idle(self) -> bool:
        """True if the whole gateway is."""
        return bool(self.busy_until) and max(self.busy_until.values()) <= self.at

    def after(self, facts: ReconcileFacts, running: Running, unsettled: Collection[str]) -> Activity:
        """The activity as of a reconciliation. The comparison of the `unsettled` pools has open questions."""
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
        connected = set()  # a subscription is one long request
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
    """When any of the nodes last changed its status; now if one is about to."""
    latest = -math.inf
    unknown = Status.UNKNOWN
    for node in nodes:
        if (health := facts.health.nodes.get(node.id)) is None:
            continue
        if health.streak or health.status is unknown:
            return facts.now
        if health.since > latest:  # noqa: PLR1730 -- a call per node is slower
            latest = health.since
    return min(facts.now, latest)
