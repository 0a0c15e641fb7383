"""Signals, the input of alert rules: values of nodes, pools and the gateway at one moment. Pure.

An unknown signal is absent. Nodes that an operator drains or removes have none, so they cause no alerts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Set
from datetime import UTC, datetime
from itertools import chain
from operator import itemgetter
from typing import NamedTuple

from nodegate.base.text.formats import plural, span
from nodegate.health.formats import format_heights
from nodegate.kinds import adapter_of
from nodegate.model import (
    Instant,
    Intent,
    Node,
    NodeHealth,
    Reading,
    Snapshot,
    Status,
    Usage,
    quotas_of,
)
from nodegate.monitoring.alerting.facts import DAY, AlertFacts, is_new, nodes_with_health
from nodegate.monitoring.alerting.states import Signal, parts, pools, services
from nodegate.monitoring.telemetry.events import Event, Kind

NODE_STATES: Mapping[str, str] = {
    "node-down": "down",
    "node-degraded": "degraded",
    "node-unknown": "unknown",
    "node-lag": "behind",
    "node-neighbours": "with too few or too many neighbours",
    "node-still": "stalled",
    "node-no-height": "without a height",
    "node-quota": "about to exhaust a quota",
}
"""For each node signal, the phrase that follows the nodes' names in a message, as in "eu-1 stalled"."""


def signals(snapshot: Snapshot, facts: AlertFacts, now: Instant, wanted: Set[str]) -> Iterator[Signal]:
    """All signals of the `wanted` names that are known now."""
    if any(name.startswith("node-") for name in wanted):
        yield from _nodes(snapshot, now, wanted)
    for state in chain(
        pools(snapshot, facts, now), services(snapshot, now), parts(facts, now, snapshot.clock_error)
    ):
        if state.name in wanted and (signal := state.signal) is not None:
            yield signal


def unknown(snapshot: Snapshot) -> frozenset[str]:
    """Nodes that should serve but whose status is unknown, as after a restart."""
    known = {node.id for node, health in nodes_with_health(snapshot) if health.status is not Status.UNKNOWN}
    serving = (node.id for node in snapshot.nodes if node.intent is Intent.SERVE)
    return frozenset(f"node/{node_id}" for node_id in serving if node_id not in known)


def unmeasured(snapshot: Snapshot) -> frozenset[str]:
    """Nodes that should serve but are down or in cooldown, so their height and neighbours are stale."""
    return frozenset(
        f"node/{node.id}"
        for node, health in nodes_with_health(snapshot)
        if node.intent is Intent.SERVE and (health.status is Status.DOWN or health.rests_until is not None)
    )


class _NodeState(NamedTuple):
    node: Node
    health: NodeHealth
    reading: Reading | None
    usage: Usage
    now: Instant  # on the system's clock


def _nodes(snapshot: Snapshot, now: Instant, wanted: Set[str]) -> Iterator[Signal]:
    measures = [(name, measure) for name, measure in _MEASURES.items() if name in wanted]
    for node, health in nodes_with_health(snapshot):
        if node.intent is not Intent.SERVE or is_new(health, now):
            continue
        subject = f"node/{node.id}"
        status = health.status.value
        if f"node-{status}" in wanted:  # the status `up` has no signal
            why = "; ".join(health.reasons)
            text = f"{node.id} is {status}"
            if why:
                text += f": {why}"
            yield Signal(
                f"node-{status}",
                subject,
                now - health.since,
                text,
                node.pool,
                node.kind,
                health.since,
                recovers=health.streak > 0 and health.failures == 0,
            )
        # The values of a node that does not respond, or is not probed, are stale.
        is_known = health.status.is_healthy and health.rests_until is None
        observation = snapshot.observations.get(node.id)
        reading = observation.reading if observation else None
        state = _NodeState(
            node, health, reading, snapshot.usage.get(node.id, Usage()), Instant(now - snapshot.clock_error)
        )
        for name, measure in measures:
            if (is_known or name not in MEASURED) and (found := measure(state)) is not None:
                yield Signal(name, subject, found[0], f"{node.id} {found[1]}", node.pool, node.kind)


Measured = tuple[float, str] | None
"""A node's value and the phrase that describes it; None if unknown."""


def _lag(state: _NodeState) -> Measured:
    """A node's lag: behind its own known tip (IRI: latest minus latest solid milestone) or behind its pool, whichever
    is greater."""
    lag = state.health.lag
    reading = state.reading
    if reading is not None and reading.claimed_tip is not None and reading.height is not None:
        lag = max(reading.claimed_tip - reading.height, lag or 0)
    if lag is None:
        return None
    return lag, f"is {format_heights(lag, adapter_of(state.node.kind).criteria.unit)} behind"


def _neighbours(state: _NodeState) -> Measured:
    peers = state.health.peers
    if peers is None:
        return None
    return (peers, f"has {plural(peers, 'neighbour')}")


def _stall(state: _NodeState) -> Measured:
    """How long the height was observed not to rise. The time since the last probe, which may be long, does not
    count."""
    at = state.health.height_at
    observed_at = state.health.observed_at
    height = state.health.height
    if at is None or observed_at is None or height is None:
        return None
    return observed_at - at, f"has been stalled at height {height:,} for {span(observed_at - at)}"


def _no_height(state: _NodeState) -> Measured:
    is_missing = state.reading is not None and state.reading.height is None
    if not is_missing:
        return None
    return (1.0, "responds without reporting its height")


def _quota(state: _NodeState) -> Measured:
    """The used share of the node's provider quota, with a phrase that describes it. Only quotas that will run out
    before they renew at the current rate count, and the most used one is chosen. None if there is no such quota."""
    found = []
    for quota in quotas_of(state.node.provider, state.usage, state.now):
        days = datetime.fromtimestamp(quota.renews_at - 1, UTC).day if quota.period == "month" else 1
        spent = quota.spent / quota.limit
        time_left = (quota.renews_at - state.now) / (days * DAY)
        if spent > 1 - time_left:
            message = (
                f"has used {spent:.0%} of its quota of {quota.limit:,} calls per {quota.period}, "
                f"and {time_left:.0%} of the {quota.period} is left"
            )
            found.append((spent, message))
    return max(found, key=itemgetter(0), default=None)


_MEASURES: Mapping[str, Callable[[_NodeState], Measured]] = {
    "node-lag": _lag,
    "node-neighbours": _neighbours,
    "node-still": _stall,
    "node-no-height": _no_height,
    "node-quota": _quota,
}
MEASURED = frozenset(_MEASURES) - {"node-quota"}
"""Signals of values that a node reports, which are unknown while it is down or in cooldown."""


def signal_of(one: Event) -> Signal:
    pool = one.data.get("pool")
    # Put the cause in front of a restart event's text, because a notification must begin with what was wrong.
    if one.kind is Kind.HAPROXY_RESTARTED:
        text = f"HAProxy did not respond: {one.text}"
    else:
        text = one.text
    return Signal(
        one.kind.value, one.subject, 1.0, text, str(pool) if pool is not None else None, since=one.at
    )
