"""Spillover in pools with `prefer_near`: decides how many distant nodes also serve while the near nodes are
overloaded."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from nodegate.base.doubling import doubled
from nodegate.health.facts import ReconcileFacts
from nodegate.model import Instant, Node, Seconds, Server
from nodegate.model.lanes import UPGRADE_LANE
from nodegate.planner.latency import MAX_HOLD, MAX_LOAD_TO_KEEP, MAX_LOAD_TO_TAKE, MIN_HOLD, load_of

SPILL_AFTER = Seconds(1.0)
"""Seconds for which a lane must be full before distant nodes help. Requests that queue much longer are refused."""

FULL_SHARE = 0.25
"""Share of a lane's serving nodes that must be near their concurrency limit for the lane to count as full. It is low
because a sticky client waits for its own node even while others are idle."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Spillover:
    """How far one tier's load has spilled over from its near nodes to distant ones."""

    steps: int = 0
    """The number of times that distant nodes have been added to help the overloaded near ones. Each time doubles the
    number of serving nodes."""
    hold: Seconds = MIN_HOLD
    """Seconds for which the load must stay low before the distant nodes that were added last are deprioritised
    again."""
    full_since: Instant | None = None
    """Since when a lane of the serving nodes has been full; None if none is."""
    calm_since: Instant | None = None
    """Since when the load has been low enough to do without the distant nodes that were added last; None while they are
    needed."""
    undone_at: Instant | None = None
    """When distant nodes were last deprioritised again because the load had fallen. If they are needed again soon
    afterwards, the load must next stay low for twice as long, to prevent flapping."""

    def helpers(self, near: int) -> int:
        """Return the number of distant nodes that serve, given the number of near nodes."""
        return (near << self.steps) - near


def update_spillover(
    before: Spillover, near: Sequence[Node], distant: Sequence[Node], facts: ReconcileFacts
) -> Spillover:
    """Return a tier's next spillover state: more distant nodes help while a lane is full, and fewer once the load
    has fallen. The distant nodes are added in the given order."""
    now = facts.now
    servers = facts.running.servers.values()
    helpers = before.helpers(len(near))
    serving = [*near, *distant[:helpers]]
    if _has_full_lane(serving, distant[helpers:], servers):
        since = before.full_since or now
        if now - since >= SPILL_AFTER:
            return Spillover(steps=before.steps + 1, hold=_next_hold(before, now))
        return replace(before, full_since=since, calm_since=None)
    if before.steps:
        undone = Spillover(steps=before.steps - 1, hold=before.hold, undone_at=now)
        staying = [*near, *distant[: undone.helpers(len(near))]]
        # Estimate from the weights how much the remaining nodes' load would grow without the distant nodes that were
        # added last. Counting those nodes' requests in flight would overstate the growth, because their calls take much
        # longer.
        growth = sum(node.weight for node in serving) / sum(node.weight for node in staying)
        if growth * load_of(staying, servers) <= MAX_LOAD_TO_TAKE:
            since = before.calm_since or now
            if now - since >= before.hold:
                return undone
            return replace(before, full_since=None, calm_since=since)
    return replace(before, full_since=None, calm_since=None)


def _next_hold(before: Spillover, now: Instant) -> Seconds:
    if before.undone_at is None:
        return before.hold
    is_relapse = now - before.undone_at <= MAX_HOLD
    return doubled(before.hold, limit=MAX_HOLD) if is_relapse else MIN_HOLD


def _has_full_lane(serving: Sequence[Node], idle: Sequence[Node], servers: Iterable[Server]) -> bool:
    """Whether the serving nodes are at their concurrency limit in a lane that one of the idle nodes could also
    serve."""
    serving_ids = {node.id for node in serving}
    idle_ids = {node.id for node in idle}
    are_full: dict[str, list[bool]] = {}
    with_idle_nodes = set()
    for server in servers:
        if not server.is_up:
            continue
        if server.name in idle_ids:
            with_idle_nodes.add(server.backend)
        elif server.name in serving_ids:
            is_full = server.maxconn is not None and server.sessions > MAX_LOAD_TO_KEEP * server.maxconn
            are_full.setdefault(server.backend, []).append(is_full)
    return any(
        sum(each) >= FULL_SHARE * len(each)
        for lane, each in are_full.items()
        if lane in with_idle_nodes and not lane.endswith(UPGRADE_LANE)
    )
