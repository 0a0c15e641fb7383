"""Alert rules: when an alert fires, when it resolves, and when notifications are sent. Pure: time is passed in.

An alert is created when its rule's condition holds. It fires once the condition has held for the rule's `hold` seconds,
and resolves once it has been absent for `clear` seconds. Notifications wait `group` seconds, so an alert that fires and
resolves within that time sends none. Each alert stores the time of its last notification, so a restart neither repeats
nor loses any.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase

from nodegate.model import Instant, Seconds
from nodegate.monitoring.alerting.signals import MEASURED
from nodegate.monitoring.alerting.states import Signal
from nodegate.monitoring.telemetry.events import Severity
from nodegate.settings.alerts import ALERT_EVENTS

NO_DELAY = Seconds(0.0)
CLEAR_DELAY = Seconds(30.0)
"""Seconds without the condition before an alert ends, so that a flapping one is reported once."""
GROUP_WINDOW = Seconds(10.0)
REPEAT_INTERVAL = Seconds(86_400.0)
"""The default time between reminders of a firing alert: a day, so that a known problem does not wake anybody every
hour."""

RESOLVING_EVENTS: Mapping[str, str] = {"unbanned": "banned"}
"""Events that resolve another event's alerts immediately, without waiting for `clear`."""

FAULT_EVENTS = frozenset(
    {"storage-fault", "policy-fault", "registry-fault", "key-quota-warning", "key-quota-exhausted"}
)
"""The kinds of events that can report several different problems about one subject, such as the gateway or an API key.
Only the events' messages tell those problems apart."""
MAX_FAULT_TEXT_CHARS = 2000
"""The length limit of an alert's text that lists faults. The oldest faults are cut off."""

Key = tuple[str, str]
"""An alert's identity: (rule, subject)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """An alert rule. It matches the signals (observed states and events) whose names are in `on`.

    If `above` or `below` is set, the signal's value must be beyond that threshold; otherwise any such signal matches.
    `subjects` are shell patterns. An empty `subjects`, `pools`, `node_kinds` or `channels` means all.
    """

    name: str
    on: tuple[str, ...]
    severity: Severity = Severity.WARNING
    above: float | None = None
    below: float | None = None
    hold: Seconds = NO_DELAY
    clear: Seconds = CLEAR_DELAY
    group: Seconds = GROUP_WINDOW
    repeat: Seconds = REPEAT_INTERVAL
    subjects: tuple[str, ...] = ()
    pools: tuple[str, ...] = ()
    node_kinds: tuple[str, ...] = ()
    channels: tuple[str, ...] = ()
    mutes: tuple[str, ...] = ()

    @property
    def momentary(self) -> bool:
        """True if the rule matches only one-off events, rather than lasting states. Its alerts send no "resolved"
        notification."""
        return all(name in ALERT_EVENTS for name in self.on)

    @property
    def measures(self) -> bool:
        """True if the rule matches only values that nodes report, such as their lag or number of neighbours."""
        return all(name in MEASURED for name in self.on)

    def matches(self, signal: Signal) -> bool:
        return (
            signal.name in self.on
            and (self.above is None or signal.value > self.above)
            and (self.below is None or signal.value < self.below)
            and (not self.pools or signal.pool in self.pools)
            and (not self.node_kinds or signal.node_kind in self.node_kinds)
            and (not self.subjects or any(fnmatchcase(signal.subject, pattern) for pattern in self.subjects))
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Alert:
    """The state of one alert rule for one subject, such as a node.

    - `since`, `seen_at`: when the rule's condition began to hold, and when it last held.
    - `fired_at`: when the alert fired; None until the condition has held for long enough.
    - `ended_at`: when the alert resolved; None before that.
    - `told_at`: when the last "firing" notification was sent.
    - `signal`, `pool`: the name of the signal that matched, and the subject's pool.
    - `told_by`: the other gateway that sent the notification and will report the resolution; "" for this gateway.
    - `elsewhere`: the channels that other gateways notify, while this gateway notifies the rest.
    """

    rule: str
    subject: str
    severity: Severity
    text: str
    value: float
    since: Instant
    seen_at: Instant
    fired_at: Instant | None = None
    ended_at: Instant | None = None
    told_at: Instant | None = None
    signal: str = ""
    pool: str | None = None
    told_by: str = ""
    elsewhere: tuple[str, ...] = ()

    @property
    def key(self) -> Key:
        return self.rule, self.subject

    @property
    def firing(self) -> bool:
        return self.fired_at is not None and self.ended_at is None


@dataclass(frozen=True, slots=True)
class Silence:
    """Suppresses notices until `until` for alerts whose rule and subject match these patterns."""

    rule: str
    subject: str
    until: Instant
    reason: str = ""
    id: int = 0

    def covers(self, alert: Alert, now: Instant) -> bool:
        return (
            now < self.until
            and fnmatchcase(alert.rule, self.rule)
            and fnmatchcase(alert.subject, self.subject)
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Notice:
    """The alerts of one rule to report now: firing ones (new, or due for a reminder) and ended ones."""

    rule: Rule
    firing: tuple[Alert, ...] = ()
    ended: tuple[Alert, ...] = ()

    def for_channel(self, channel: str) -> Notice:
        """A copy of this notification for `channel`, without the alerts that another gateway of the cluster sends to
        that channel."""
        firing, ended = (
            tuple(alert for alert in alerts if channel not in alert.elsewhere)
            for alerts in (self.firing, self.ended)
        )
        return replace(self, firing=firing, ended=ended)


Alerts = Mapping[Key, Alert]


def update_alerts(
    rules: Iterable[Rule],
    alerts: Alerts,
    signals: Iterable[Signal],
    now: Instant,
    unknown: Set[str] = frozenset(),
    unmeasured: Set[str] = frozenset(),
) -> dict[Key, Alert]:
    """Return the alerts, updated from the `signals` at `now`. Alerts whose rule no longer exists are dropped.

    Alerts about the subjects in `unknown` do not resolve, because their condition cannot be checked. For the subjects
    in `unmeasured`, that applies only to rules on values that nodes report, such as their lag.
    """
    by_name: dict[str, list[Rule]] = {}
    by_rule = {rule.name: rule for rule in rules}
    for rule in by_rule.values():
        for name in rule.on:
            by_name.setdefault(name, []).append(rule)
    before, after = _with_signals(by_name, alerts, signals, now)
    for key, alert in before.items():
        if key not in after and alert.rule in by_rule:
            rule = by_rule[alert.rule]
            is_known = alert.subject not in unknown and not (rule.measures and alert.subject in unmeasured)
            continues = not is_known and alert.ended_at is None and not rule.momentary
            updated = replace(alert, seen_at=now) if continues else _without_condition(rule, alert, now)
            if updated is not None:
                after[key] = updated
    return _without_covered(by_rule, after)


def _with_signals(
    by_name: Mapping[str, Iterable[Rule]], alerts: Alerts, signals: Iterable[Signal], now: Instant
) -> tuple[dict[Key, Alert], dict[Key, Alert]]:
    """Match the `signals` against the rules in `by_name`, which is keyed by signal name.

    Returns two mappings. The first is `alerts`, with those resolved that an event ends, as `unbanned` ends `banned`.
    The second has the alerts whose condition holds now.
    """
    before = dict(alerts)
    after = dict[Key, Alert]()
    for signal in signals:
        for rule in by_name.get(RESOLVING_EVENTS.get(signal.name, ""), ()):
            key = (rule.name, signal.subject)
            alert = after.get(key) or before.get(key)
            if alert is not None and alert.signal == RESOLVING_EVENTS[signal.name]:
                after.pop(key, None)
                before.pop(key, None)
                if (resolved := _without_condition(replace(rule, clear=NO_DELAY), alert, now)) is not None:
                    before[key] = resolved
        for rule in by_name.get(signal.name, ()):
            if rule.matches(signal):
                key = (rule.name, signal.subject)
                after[key] = _with_condition(rule, after.get(key) or before.get(key), signal, now)
    return before, after


def _with_condition(rule: Rule, alert: Alert | None, signal: Signal, now: Instant) -> Alert:
    if alert is None or (alert.ended_at is not None and alert.told_at is None):
        alert = Alert(
            rule=rule.name,
            subject=signal.subject,
            severity=rule.severity,
            text=signal.text,
            value=signal.value,
            since=_condition_began(rule, signal, now),
            seen_at=now,
        )
    fired_at = alert.fired_at
    if fired_at is None and now - alert.since >= rule.hold:
        fired_at = now
    # The resolution notice should state what was wrong, not that the node has started to recover.
    text = alert.text if signal.recovers else signal.text
    if signal.name in FAULT_EVENTS and rule.momentary:
        alert = _with_fault(alert, signal.text)
        text = alert.text
    return replace(
        alert,
        severity=rule.severity,
        text=text,
        value=signal.value,
        seen_at=now,
        fired_at=fired_at,
        ended_at=None,
        signal=signal.name,
        pool=signal.pool,
    )


def _with_fault(alert: Alert, fault: str) -> Alert:
    """Add the message `fault` to the alert's text, unless it is already there. A new message also marks the alert as
    not yet notified, so that it is sent again."""
    if fault[:MAX_FAULT_TEXT_CHARS] in alert.text:
        return alert
    return replace(alert, text=f"{fault}; {alert.text}"[:MAX_FAULT_TEXT_CHARS], told_at=None)


def _condition_began(rule: Rule, signal: Signal, now: Instant) -> Instant:
    """The time at which the rule's condition began to hold: `signal.since` if that is known, and otherwise `now`. A
    rule with a threshold always gets `now`, because `signal.since` does not say when the threshold was crossed."""
    if signal.since is None or rule.above is not None or rule.below is not None:
        return now
    return min(now, signal.since)


def _without_condition(rule: Rule, alert: Alert, now: Instant) -> Alert | None:
    """Update an alert whose condition no longer holds: it resolves after `rule.clear` seconds. Returns None if the
    alert can be dropped without a "resolved" notification."""
    if alert.fired_at is None:
        return None
    if alert.ended_at is None and now - alert.seen_at >= rule.clear:
        alert = replace(alert, ended_at=now)
    forgotten = alert.ended_at is not None and (alert.told_at is None or rule.momentary)
    return None if forgotten else alert


def resumed(alert: Alert, now: Instant) -> Alert:
    """Adjust a stored alert after a restart, assuming that its condition held while nodegate was stopped. Timestamps in
    the future, which a wrong clock leaves behind, are set to `now`."""
    if alert.ended_at is None and alert.signal not in ALERT_EVENTS:
        alert = replace(alert, seen_at=now)
    times = {name: getattr(alert, name) for name in ("since", "seen_at", "fired_at", "ended_at", "told_at")}
    return replace(alert, **{name: min(at, now) for name, at in times.items() if at is not None})


def muted(rules: Iterable[Rule], alerts: Alerts, *, notified_only: bool = False) -> frozenset[Key]:
    """The keys of the alerts that are suppressed because another alert reports the same cause.

    An alert suppresses the rules in its own rule's `mutes`, from when it fires until its resolution is sent. This
    covers alerts about the same subject, about its pool and, if the subject is a pool, about that pool's nodes. With
    `notified_only`, only alerts that have been sent suppress others.
    """
    by_rule = {rule.name: rule for rule in rules}
    present = {alert.rule for alert in alerts.values()}
    of_pool: dict[tuple[str, str | None], list[Key]] = {}
    for key, alert in alerts.items():
        of_pool.setdefault((alert.rule, alert.pool), []).append(key)
    found: set[Key] = set()
    for alert in alerts.values():
        rule = by_rule.get(alert.rule)
        if rule is None or alert.fired_at is None or (notified_only and alert.told_at is None):
            continue
        pool = f"pool/{alert.pool}"
        for name in present.intersection(rule.mutes):
            found |= {(name, alert.subject), (name, pool)}
            if alert.subject == pool:
                found.update(of_pool.get((name, alert.pool), ()))
    return frozenset(found & alerts.keys())


def _muting_only_covered(rule: Rule, rules: Mapping[str, Rule]) -> Rule:
    """A copy of `rule` whose `mutes` (the rules that it suppresses) is narrowed. A rule stays in the list only if
    `rule` notifies all of that rule's channels."""

    def covers(name: str) -> bool:
        other = rules.get(name)
        return other is None or not rule.channels or set() < {*other.channels} <= {*rule.channels}

    return replace(rule, mutes=tuple(filter(covers, rule.mutes)))


def _without_covered(rules: Mapping[str, Rule], alerts: dict[Key, Alert]) -> dict[Key, Alert]:
    """Drop the resolved alerts that need no "resolved" notification, because an alert that suppresses them will send
    one to all their channels. The suppressing alert must have been sent: one that was silenced or resolved too early
    does not count."""
    quiet = muted([_muting_only_covered(rule, rules) for rule in rules.values()], alerts, notified_only=True)
    return {
        key: alert
        for key, alert in alerts.items()
        if key not in quiet or (alert.ended_at is None and not rules[alert.rule].momentary)
    }


def due_notices(
    rules: Iterable[Rule], alerts: Alerts, silences: Iterable[Silence], now: Instant
) -> tuple[Notice, ...]:
    """The notices to send now, at most one for each rule."""
    rules = tuple(rules)
    silences = tuple(silences)
    quiet = muted(rules, alerts)
    held: dict[str, list[Alert]] = {}
    for alert in alerts.values():
        held.setdefault(alert.rule, []).append(alert)
    notices = []
    for rule in rules:
        fresh = []
        reminders = []
        ended = []
        for alert in held.get(rule.name, ()):
            if alert.ended_at is not None:
                ended.append(alert)  # if an alert was sent, its end is sent too, silenced or not
            elif alert.fired_at is None or alert.key in quiet or any(s.covers(alert, now) for s in silences):
                continue
            elif alert.told_at is None and alert.seen_at < now and not rule.momentary:
                # Hold back the first notification while the condition is absent, because the alert may be about to
                # resolve.
                continue
            elif alert.told_at is None:
                fresh.append(alert)
            elif now - alert.told_at >= rule.repeat and not alert.told_by:
                reminders.append(alert)
        waited = [
            now - at for alert in (*fresh, *ended) if (at := alert.ended_at or alert.fired_at) is not None
        ]
        if reminders or (waited and max(waited) >= rule.group):
            notices.append(Notice(rule=rule, firing=(*fresh, *reminders), ended=tuple(ended)))
    return tuple(notices)


def mark_notified(alerts: Alerts, notices: Iterable[Notice], now: Instant) -> dict[Key, Alert]:
    """Return `alerts` updated for the `notices` that were sent. Firing alerts record `now` as the time of their last
    notification, and resolved alerts are removed."""
    after = dict(alerts)
    for notice in notices:
        for alert in notice.firing:
            after[alert.key] = replace(alert, told_at=now)
        for alert in notice.ended:
            after.pop(alert.key, None)
    return after
