"""Event detection: compares the current state with the last reported one. Pure.

Each subject's last reported state (`Reported`) is stored on disk. So nothing is reported twice, a restart causes no
flood of events, and changes that happened while nodegate was stopped are reported after it starts."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import chain
from typing import NamedTuple

from nodegate.base.text.formats import plural
from nodegate.model import Instant, Snapshot
from nodegate.model.actor import AUTOMATIC, Actor, ActorType, peer
from nodegate.monitoring.alerting.changes import (
    added_event,
    attributed,
    ban_event,
    intent_event,
    removed_event,
)
from nodegate.monitoring.alerting.facts import AlertFacts, is_unprobed, nodes_with_health
from nodegate.monitoring.alerting.states import State, parts, pools, services
from nodegate.monitoring.telemetry.events import Event, Kind, Severity, event

Reported = Mapping[tuple[str, str], str]
"""(topic, subject) → the state that was reported last."""

MIN_NEIGHBOURS = 2
"""A node with fewer neighbours than this causes an event. The threshold is the IRI playbook's."""
GONE = ""
"""The state of a subject that no longer exists: its entry is removed."""


class StateChange(NamedTuple):
    """A subject's new state, which differs from the last reported one. If `event` is None, the state is stored without
    reporting an event."""

    topic: str
    subject: str
    state: str
    event: Event | None


def apply_changes(reported: Reported, changes: Iterable[StateChange]) -> dict[tuple[str, str], str]:
    after = {**reported, **{(item.topic, item.subject): item.state for item in changes}}
    return {key: state for key, state in after.items() if state != GONE}


def detect_changes(
    reported: Reported, snapshot: Snapshot, facts: AlertFacts, now: Instant
) -> tuple[StateChange, ...]:
    """Compare `snapshot` and `facts` with the last `reported` states, and return the changes in the order in which to
    log them.

    Returns nothing until the gateway is ready: before the first probes finish, every node would be reported as unknown.
    If a subject's first state is a good one, such as "up", it is stored without an event.
    """
    if not snapshot.ready:
        return ()
    new = _ChangeDetector(reported, snapshot, facts, now)
    released = None
    if snapshot.haproxy_error is None:
        released = Kind.RELEASED
    return tuple(
        chain(
            new.states(services(snapshot, now)),
            new.declared(),
            new.statuses(),
            new.neighbours(),
            new.states(pools(snapshot, facts, now), released),
            new.bans(),
            new.policies(),
            new.states(parts(facts, now, snapshot.clock_error), Kind.CHANNEL_BACK),
            new.faults(),
        )
    )


_END_MESSAGES = {
    Kind.RELEASED: "no changes are withheld any more",
    Kind.CHANNEL_BACK: "channel {name} works again",
    Kind.UNBANNED: "{name} is no longer banned",
}
"""The texts of the events that mark the end of a ban, of a channel's failure or of blocked changes. These states have
no opposite state, so their end is detected by their absence."""


class _ChangeDetector(NamedTuple):
    reported: Reported
    snapshot: Snapshot
    facts: AlertFacts
    now: Instant

    def states(self, found: Iterable[State], over: Kind | None = None) -> Iterator[StateChange]:
        """Yield a change for each state in `found` that differs from the last reported one.

        `over` is an event kind that ends a state, such as "channel works again". It is reported for each subject that
        had a state on the same topic before, but has none in `found`.
        """
        present = set()
        for state in found:
            if isinstance(state.name, Kind):
                yield from self._state(state.name, state)
                present.add((state.name.topic, state.subject))
        if over is not None:
            yield from self._ended(over, {subject for topic, subject in present if topic == over.topic})

    def _ended(self, kind: Kind, present: Collection[str]) -> Iterator[StateChange]:
        """Yield an event of `kind` for each subject that had a state on the topic `kind.topic` and is no longer in
        `present`. The subject's stored state is removed."""
        for subject in self._others(kind.topic, present):
            new = event(self.now, kind, subject, _END_MESSAGES[kind].format(name=subject.partition("/")[2]))
            if kind is Kind.UNBANNED:
                new = replace(new, actor=AUTOMATIC)
            yield StateChange(kind.topic, subject, GONE, new)

    def _state(self, kind: Kind, state: State) -> Iterator[StateChange]:
        """Yield a change if `kind` differs from the state last reported for the subject. If the subject's first state
        is a good one, the change has no event, except when another gateway joins the cluster."""
        was = self.reported.get((kind.topic, state.subject))
        if was != kind.value:
            new = event(self.now, kind, state.subject, state.text, severity=state.severity, **state.data)
            should_report = was is not None or kind.severity is not Severity.INFO or kind is Kind.PEER_BACK
            yield StateChange(kind.topic, state.subject, kind.value, new if should_report else None)

    def _once(self, topic: str, faults: Collection[str], kind: Kind, subject: str) -> Iterator[StateChange]:
        """Yield an event for each message in `faults` that has not been reported yet. A fault is identified by its
        message, and is reported again only if it disappears and returns."""
        for fault in faults:
            if (topic, fault) not in self.reported:
                yield StateChange(topic, fault, "said", event(self.now, kind, subject, fault))
        for fault in self._others(topic, faults):
            yield StateChange(topic, fault, GONE, None)

    def _others(self, topic: str, present: Collection[str]) -> list[str]:
        """The subjects that have a reported state on `topic`, but are not in `present`."""
        return [subject for known, subject in self.reported if known == topic and subject not in present]

    def declared(self) -> Iterator[StateChange]:
        """Yield changes for nodes that were added or removed, or whose desired state (intent) has changed. The nodes
        that exist when the event log is new are not reported as added."""
        inventory = self.snapshot.inventory
        if inventory is None or self.snapshot.registry_error is not None:
            return
        first = ("declared", "registry") not in self.reported
        if first:
            yield StateChange("declared", "registry", "yes", None)
        clustered = self.facts.gateways is not None
        for node in inventory.nodes:
            subject = f"node/{node.id}"
            pool = node.pool
            if self.reported.get(("declared", subject)) != pool:
                new = None
                if not first:
                    new = added_event(node, self.now)
                # Record who added the node only if it is really new. A node that has moved to another pool also gets an
                # "added" event.
                if new is not None and ("declared", subject) not in self.reported:
                    new = attributed(new, node, clustered=clustered)
                yield StateChange("declared", subject, pool, new)
            intent = node.intent.value
            if (was := self.reported.get(("intent", subject), "serve")) != intent:
                new = attributed(intent_event(node, was, self.now), node, clustered=clustered)
                yield StateChange("intent", subject, intent, new)
        if not inventory.faults:  # an unreadable record does not mean that its node was removed
            yield from self._removed({f"node/{node.id}" for node in inventory.nodes} | {"registry"})

    def _removed(self, present: Collection[str]) -> Iterator[StateChange]:
        for subject in self._others("declared", present):
            pool = self.reported["declared", subject]
            new = removed_event(subject.removeprefix("node/"), pool, self.now)
            yield StateChange("declared", subject, GONE, new)
            for other in ("status", "intent", "neighbours"):
                if (other, subject) in self.reported:
                    yield StateChange(other, subject, GONE, None)

    def statuses(self) -> Iterator[StateChange]:
        for node, health in nodes_with_health(self.snapshot):
            if is_unprobed(health):
                # Keep the last reported status until the node has been probed.
                continue
            kind = Kind(f"node-{health.status.value}")
            subject = f"node/{node.id}"
            was = self.reported.get(("status", subject))
            if was != kind.value:
                reasons = "; ".join(health.reasons)
                text = f"{node.id} is {health.status.value}"
                if reasons:
                    text += f": {reasons}"
                data = {
                    "pool": node.pool,
                    "was": was and was.removeprefix("node-"),
                    "now": health.status.value,
                    "reasons": list(health.reasons),
                    "height": health.height,
                }
                yield from self._state(kind, State(kind, subject, text, data=data))

    def neighbours(self) -> Iterator[StateChange]:
        for node, health in nodes_with_health(self.snapshot):
            if health.peers is None or not health.status.is_healthy:
                continue
            if health.peers < MIN_NEIGHBOURS:
                kind = Kind.NEIGHBOURS_LOST
            else:
                kind = Kind.NEIGHBOURS_BACK
            subject = f"node/{node.id}"
            if self.reported.get(("neighbours", subject), Kind.NEIGHBOURS_BACK) != kind.value:
                text = f"{node.id} has {plural(health.peers, 'neighbour')}"
                data = {"pool": node.pool, "neighbours": health.peers}
                yield from self._state(kind, State(kind, subject, text, data=data))

    def bans(self) -> Iterator[StateChange]:
        if self.facts.bans is None:
            return
        for ban in self.facts.bans:
            subject = f"client/{ban.client}"
            if ("ban", subject) not in self.reported:
                actor = None
                if self.facts.gateways:
                    actor = peer()
                if ban.node is not None:
                    actor = Actor(ActorType.AUTOMATIC, ban.node, via="remote firewall")
                elif ban.automatic:
                    actor = Actor(ActorType.AUTOMATIC, via="policy")
                yield StateChange("ban", subject, "banned", replace(ban_event(ban, self.now), actor=actor))
        yield from self._ended(Kind.UNBANNED, {f"client/{ban.client}" for ban in self.facts.bans})

    def policies(self) -> Iterator[StateChange]:
        if self.facts.policies is None:
            return
        for kind, version in self.facts.policies.items():
            subject = f"policy/{kind}"
            was = self.reported.get(("policy", subject))
            if was != version:
                text = f"version {version} of the policy of {kind} is active"
                new = event(self.now, Kind.POLICY_APPLIED, subject, text, version=version, before=was)
                yield StateChange("policy", subject, version, None if was is None else new)
        yield from self._once("policy-fault", self.facts.policy_faults, Kind.POLICY_FAULT, "gateway")

    def faults(self) -> Iterator[StateChange]:
        records: tuple[str, ...] = ()
        if self.snapshot.inventory is not None:
            records = self.snapshot.inventory.faults
        yield from self._once("refused", self.snapshot.refused, Kind.REFUSED, "haproxy")
        yield from self._once("record", records, Kind.REGISTRY_FAULT, "registry")
        yield from self._once("storage", self.snapshot.storage_faults, Kind.STORAGE_FAULT, "gateway")
