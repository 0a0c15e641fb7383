"""The gateway's overall health ("condition"): `starting`, `ok` or `impaired`, plus one sentence per fault.
`nodegate status`, `nodegate top`, the dashboard, `/readyz` and the metrics all take it from here.

A fault is anything that an alert rule rates as a warning or worse. A fault counts immediately, whereas its alert fires
only after the rule's hold time. So no alert fires while the gateway is `ok`, apart from alerts about one-off events.
States that an operator requested, such as a drained node or a gateway without nodes, are not faults.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from nodegate.model import Instant, Snapshot
from nodegate.monitoring.alerting.defaults import rules_of
from nodegate.monitoring.alerting.facts import AlertFacts
from nodegate.monitoring.alerting.rules import Rule
from nodegate.monitoring.alerting.signals import NODE_STATES, signals
from nodegate.monitoring.telemetry.events import Severity
from nodegate.settings.alerts import AlertsSettings

MAX_LISTED_NODES = 3
"""Up to this many unhealthy nodes of a pool are listed with reasons; beyond that, only this many names are."""
CACHE_FACTOR = 30.0
CACHE_THRESHOLD_SECONDS = 0.005
"""If computing the gateway's overall health takes more CPU seconds than this, the result is cached. It is kept for
`CACHE_FACTOR` times the computing time."""


class State(StrEnum):
    """The gateway in one word."""

    STARTING = "starting"  # the first reconciliation has not finished
    OK = "ok"
    IMPAIRED = "impaired"


class Fault(NamedTuple):
    """One problem of the gateway.

    `text` is a sentence for the operator. `summary` is for unauthenticated readers, so it neither names nodes nor
    quotes responses. `signal` and `subject` identify the cause, if known. `severity` is the highest among the alert
    rules that match.
    """

    text: str
    summary: str
    signal: str = ""
    subject: str = ""
    severity: Severity = Severity.WARNING


@dataclass(frozen=True, slots=True, kw_only=True)
class Condition:
    state: State
    found: tuple[Fault, ...] = ()

    @property
    def faults(self) -> tuple[str, ...]:
        return tuple(fault.text for fault in self.found)

    @property
    def summary(self) -> tuple[str, ...]:
        """The distinct descriptions of the gateway's faults, in the wording that is safe to show to unauthenticated
        readers."""
        return tuple(dict.fromkeys(fault.summary for fault in self.found))


def fault_rules(settings: AlertsSettings) -> tuple[Rule, ...]:
    """The rules that define faults: the shipped ones, even if disabled for alerts, with the operator's overrides."""
    rules = rules_of(settings.model_copy(update={"default_rules": True}))
    return tuple(rule for rule in rules if rule.severity.rank >= Severity.WARNING.rank)


def condition_of(
    snapshot: Snapshot,
    facts: AlertFacts,
    now: Instant,
    rules: Sequence[Rule],
    *,
    cluster: Iterable[str] = (),
    subscriptions: str | None = None,
) -> Condition:
    """Compute the gateway's overall state and its faults at `now`. `cluster` has messages about problems of the
    cluster. `subscriptions` is a message about the relay's subscriptions, or None if they work."""
    faults = tuple(_faults(snapshot, facts, now, rules, cluster))
    if subscriptions is not None:
        faults += (Fault(f"subscriptions: {subscriptions}", "subscriptions hang"),)
    if not snapshot.ready:
        state = State.STARTING
    elif faults:
        state = State.IMPAIRED
    else:
        state = State.OK
    return Condition(state=state, found=faults)


def _faults(
    snapshot: Snapshot, facts: AlertFacts, now: Instant, rules: Sequence[Rule], cluster: Iterable[str]
) -> Iterator[Fault]:
    if snapshot.registry_error is not None:
        text = f"registry: {snapshot.registry_error}"
        yield Fault(text, "the registry cannot be read", "registry-lost", "registry")
    if snapshot.haproxy_error is not None:
        text = f"HAProxy: {snapshot.haproxy_error}"
        yield Fault(text, "HAProxy is not responding", "haproxy-lost", "haproxy", Severity.CRITICAL)
    for text in snapshot.refused:
        yield Fault(f"HAProxy refused: {text}", "HAProxy refused a change")
    for text in snapshot.storage_faults:
        yield Fault(text, "the disk is full, or a file is damaged", "storage-fault")
    for text in () if snapshot.inventory is None else snapshot.inventory.faults:
        yield Fault(text, "a record of the registry cannot be read")
    for text in cluster:
        yield Fault(f"cluster: {text}", "the cluster is impaired")
    if snapshot.ready:
        yield from _faults_of_signals(snapshot, facts, now, rules)


_REPORTED_ABOVE = frozenset({"registry-lost", "haproxy-lost"})


def _faults_of_signals(
    snapshot: Snapshot, facts: AlertFacts, now: Instant, rules: Sequence[Rule]
) -> Iterator[Fault]:
    """Yield a fault for each current signal that matches one of the alert `rules`. Faults of single nodes come last,
    grouped by pool."""
    wanted = frozenset(name for rule in rules for name in rule.on) - _REPORTED_ABOVE
    nodes: dict[tuple[str, str], list[Fault]] = {}
    for signal in signals(snapshot, facts, now, wanted):
        if not (severities := [rule.severity for rule in rules if rule.matches(signal)]):
            continue
        fault = Fault(
            signal.text, signal.summary or signal.text, signal.name, signal.subject, _highest(severities)
        )
        if signal.name in NODE_STATES:
            nodes.setdefault((signal.pool or "", signal.name), []).append(fault)
        else:
            yield fault
    totals = Counter(node.pool for node in snapshot.nodes)
    for (pool, name), found in sorted(nodes.items()):
        summary = f"{len(found)} of {totals[pool]} nodes of pool {pool} {NODE_STATES[name]}"
        if len(found) <= MAX_LISTED_NODES:
            yield from (fault._replace(summary=summary) for fault in found)
        else:
            names = ", ".join(fault.subject.removeprefix("node/") for fault in found[:MAX_LISTED_NODES])
            text = f"{summary}: {names} and {len(found) - MAX_LISTED_NODES} more"
            yield Fault(text, summary, name, f"pool/{pool}", _highest(fault.severity for fault in found))


def _highest(severities: Iterable[Severity]) -> Severity:
    return max(severities, key=lambda severity: severity.rank)


class ConditionCache:
    """Caches the latest condition, because computing it for ten thousand nodes is slow."""

    def __init__(self) -> None:
        self._latest: Condition | None = None
        self._connections: object = None
        self._expires_at = 0.0

    def now(self, snapshot: Snapshot, find: Callable[[], Condition]) -> Condition:
        """Return the gateway's overall health, calling `find` to recompute it unless the cached result is recent.

        The result is also recomputed as soon as the connection to the registry or HAProxy is lost or restored. It would
        otherwise contradict `snapshot`, which callers read too.
        """
        loss = None
        if snapshot.inventory is not None:
            loss = snapshot.inventory.loss
        connections = (snapshot.ready, snapshot.registry_error, snapshot.haproxy_error, loss)
        if self._latest is None or connections != self._connections or time.monotonic() >= self._expires_at:
            started = time.thread_time()
            self._latest = find()
            self._connections = connections
            spent = time.thread_time() - started
            cache_seconds = 0.0
            if spent > CACHE_THRESHOLD_SECONDS:
                cache_seconds = CACHE_FACTOR * spent
            self._expires_at = time.monotonic() + cache_seconds
        return self._latest
