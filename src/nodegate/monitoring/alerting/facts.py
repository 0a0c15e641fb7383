"""Facts that events and alerts need and the Snapshot does not have. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from nodegate.haproxy.runtime.tables import Ban
from nodegate.model import Instant, Intent, Node, NodeHealth, Server, Snapshot, Status
from nodegate.planner.diff import applied
from nodegate.views.nodes import gets_requests, is_on_standby, status_of

FIRST_PROBE_GRACE = 60.0
"""Seconds that a node's first probe may take before the node is reported as unknown."""
DAY = 86_400.0


@dataclass(frozen=True, slots=True, kw_only=True)
class AlertFacts:
    """The inputs of events and alerts that the daemon's snapshot lacks. None means currently unknown, and causes no
    event.

    - `policies`: the active policy version for each kind of node.
    - `refused_validators`: for each client whose registrations were just refused, what allows it.
    - `gateways`: whether each other gateway of the cluster is alive.
    - `failing`: for each failing alert channel, when the failure began and its reason.
    - `still_after`: the configured seconds without a new block after which a pool counts as stalled.
    """

    bans: tuple[Ban, ...] | None = None
    certificate_ends: Instant | None = None
    policies: Mapping[str, str] | None = None
    policy_faults: tuple[str, ...] = ()
    refused_validators: Mapping[str, str] = field(default_factory=dict)
    gateways: Mapping[str, bool] | None = None
    failing: Mapping[str, tuple[Instant, str]] = field(default_factory=dict)
    still_after: float | None = None


def nodes_with_health(snapshot: Snapshot) -> Iterator[tuple[Node, NodeHealth]]:
    health_by_node = snapshot.health.nodes
    return ((node, health_by_node[node.id]) for node in snapshot.nodes if node.id in health_by_node)


def serving(snapshot: Snapshot, *, with_down: bool = True) -> dict[str, int] | None:
    """The number of serving nodes in each pool, counting HAProxy's pending changes as applied. None while HAProxy is
    unreachable.

    A pool without serving nodes is omitted if that is expected: its nodes are all drained, or not probed yet. If
    `with_down` is False, nodes that are down do not count, even if a safety check keeps them in service. Standby nodes
    count only if their pool has no other serving node, because HAProxy then fails over to them by itself.
    """
    if snapshot.inventory is None or snapshot.running is None or snapshot.haproxy_error is not None:
        return None
    active = dict.fromkeys((node.pool for node in snapshot.nodes), 0)
    standby = dict(active)
    routing = snapshot.running.routing
    if snapshot.plan.changes:
        routing = applied(routing, snapshot.plan.changes)
    servers: dict[str, list[Server]] = {}
    for (_, name), server in routing.servers.items():
        servers.setdefault(name, []).append(server)
    for node in snapshot.nodes:
        status = status_of(snapshot, node.id)
        if with_down or status is not Status.DOWN:
            group = standby if is_on_standby(snapshot, node.id) else active
            group[node.pool] += gets_requests(servers.get(node.id, ()), status)
    counts = {pool: count or standby[pool] for pool, count in active.items()}
    expected = {
        node.pool
        for node, health in nodes_with_health(snapshot)
        if node.intent is Intent.SERVE and node.weight > 0 and not is_unprobed(health)
    }
    return {pool: count for pool, count in counts.items() if count or pool in expected}


def is_unprobed(health: NodeHealth) -> bool:
    return health.status is Status.UNKNOWN and health.observed_at is None


def is_new(health: NodeHealth, now: Instant) -> bool:
    """Return True if the node's first probe is still pending, just after it was added or nodegate started."""
    return is_unprobed(health) and now - health.since < FIRST_PROBE_GRACE
