"""One evaluation of all rules: from the current signals to the notices that this gateway sends. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from nodegate.model import Instant
from nodegate.monitoring.alerting import sharing
from nodegate.monitoring.alerting.rules import (
    Alerts,
    Key,
    Notice,
    Rule,
    Silence,
    due_notices,
    mark_notified,
    update_alerts,
)
from nodegate.monitoring.alerting.sharing import Channels, PeerAlerts, Resolutions
from nodegate.monitoring.alerting.states import Signal
from nodegate.monitoring.telemetry.events import Event, Kind, event


@dataclass(frozen=True, slots=True, kw_only=True)
class EvaluationState:
    """The state that is carried from one evaluation of the alert rules to the next.

    `waiting` has the time since which each new alert has been held back, so that another gateway can send it first.
    `ends` has the times at which this gateway sent "resolved" notifications.
    """

    alerts: Alerts = field(default_factory=dict)
    waiting: Mapping[Key, Instant] = field(default_factory=dict)
    ends: Resolutions = field(default_factory=dict)


class Evaluation(NamedTuple):
    """The next state, the notices to send now, and events for the alerts that fired or resolved."""

    memory: EvaluationState
    notices: tuple[Notice, ...]
    events: list[Event]


def evaluate(
    rules: Sequence[Rule],
    channels: Channels,
    memory: EvaluationState,
    signals: Iterable[Signal],
    now: Instant,
    *,
    silences: Iterable[Silence] = (),
    others: PeerAlerts,
    unknown: Set[str] = frozenset(),
    unmeasured: Set[str] = frozenset(),
) -> Evaluation:
    """Evaluate all alert rules once, starting from the previous state `memory`.

    `channels` has each rule's channel names, and `others` what the cluster's other gateways have sent. Alerts about the
    nodes in `unknown` do not resolve, because their status is not known. For the nodes in `unmeasured`, that applies
    only to alerts on values that nodes report, such as their height.
    """
    before = memory.alerts
    known = sharing.without_ended(before, others, channels)
    after = update_alerts(rules, known, signals, now, unknown, unmeasured)
    after = sharing.assign_notifiers(after, others, channels, now)
    due = due_notices(rules, after, (*silences, *others.all_silences), now)
    due, waiting = sharing.defer_to_peers(due, memory.waiting, others, now)
    # Do not mark an alert as notified if its rule has no channels, so that a channel configured later still gets it.
    due = tuple(one if channels[one.rule.name] else replace(one, firing=()) for one in due)
    due = sharing.without_notified(due, others, channels)
    after = mark_notified(after, due, now)
    ends = sharing.with_resolutions(memory.ends, due, channels, now)
    events = alert_changes(before, after, before.keys() - (after.keys() & known.keys()), now)
    return Evaluation(EvaluationState(alerts=after, waiting=waiting, ends=ends), due, events)


def alert_changes(before: Alerts, after: Alerts, gone: Iterable[Key], now: Instant) -> list[Event]:
    found = [
        event(
            now,
            Kind.ALERT_FIRING,
            alert.subject,
            f"alert {alert.rule}: {alert.text}",
            severity=alert.severity,
            rule=alert.rule,
        )
        for key, alert in after.items()
        if alert.firing and not (key in before and before[key].firing)
    ]
    ended = [key for key, alert in after.items() if alert.ended_at is not None]
    found += [
        event(now, Kind.ALERT_RESOLVED, subject, f"alert {rule} is resolved", rule=rule)
        for rule, subject in (*ended, *gone)
        if before[rule, subject].firing
    ]
    return found
