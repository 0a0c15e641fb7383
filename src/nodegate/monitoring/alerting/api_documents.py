"""Events and alerts as the documents of the admin API (`nodegate.views.events`). Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Any, TypeVar

from nodegate.base.text.formats import iso
from nodegate.model import Instant
from nodegate.monitoring.alerting.outboxes import ChannelOutbox
from nodegate.monitoring.alerting.remedies import remedy_of
from nodegate.monitoring.alerting.rules import Alert, Alerts, Rule, Silence, muted
from nodegate.monitoring.telemetry.events import Event
from nodegate.settings.alerts import ChannelSettings
from nodegate.views.events import (
    AlertRow,
    AlertsDocument,
    ChannelRow,
    EventRow,
    EventsDocument,
    RuleRow,
    SilenceRow,
)
from nodegate.views.models import View

Row = TypeVar("Row", bound=View)


def _row(row: type[Row], source: object, **others: Any) -> Row:
    """Build an instance of the API model `row` by copying the attributes of `source` that have its fields' names.
    `others` overrides individual fields."""
    shared = {name: getattr(source, name) for name in row.model_fields if name not in others}
    return row.model_validate(shared | others)


def events_document(events: Iterable[Event], *, last: int) -> EventsDocument:
    """The API document for `events`. A client that follows the log requests the events after `last` next."""
    rows = tuple(_row(EventRow, event, at=iso(event.at) or "") for event in events)
    return EventsDocument(events=rows, last=last)


def alert_rows(
    rules: Iterable[Rule], alerts: Alerts, silences: Iterable[Silence], now: Instant
) -> tuple[AlertRow, ...]:
    """All alerts, the worst and oldest first."""
    silences = tuple(silences)
    is_muted = muted(rules, alerts)
    ranked = sorted(
        alerts.values(), key=lambda alert: (not alert.firing, -alert.severity.rank, alert.since, alert.key)
    )
    return tuple(_alert_row(alert, silences, alert.key in is_muted, now) for alert in ranked)


def _state(alert: Alert) -> str:
    if alert.ended_at is not None:
        return "ended"
    if alert.firing:
        return "firing"
    return "pending"


def _alert_row(alert: Alert, silences: Iterable[Silence], is_muted: bool, now: Instant) -> AlertRow:
    until = max((one.until for one in silences if one.covers(alert, now)), default=None)
    remedy = remedy_of(alert.signal, alert.subject)
    return _row(
        AlertRow,
        alert,
        since=iso(alert.since) or "",
        fired_at=iso(alert.fired_at),
        told_at=iso(alert.told_at),
        state=_state(alert),
        silenced_until=iso(until),
        muted=is_muted,
        advice=remedy.advice,
        next=remedy.command,
    )


def silence_row(silence: Silence, gateway: str = "") -> SilenceRow:
    """Convert a silence (a temporary suppression of alerts) to its admin API model. `gateway` names the gateway on
    which it was created, and is "" for this one."""
    return _row(SilenceRow, silence, until=iso(silence.until) or "", gateway=gateway)


def alerts_document(
    rules: Iterable[Rule],
    alerts: Alerts,
    silences: Mapping[str, Iterable[Silence]],
    channels: Mapping[str, ChannelSettings],
    outboxes: Mapping[str, ChannelOutbox],
    now: Instant,
) -> AlertsDocument:
    """Alerts, silences (by gateway, "" for this one), channels and rules."""
    rules = tuple(rules)
    times = ("hold", "clear", "group", "repeat")
    return AlertsDocument(
        alerts=alert_rows(rules, alerts, chain.from_iterable(silences.values()), now),
        silences=tuple(silence_row(one, name) for name, each in silences.items() for one in each),
        channels=tuple(
            _row(
                ChannelRow,
                outbox,
                name=name,
                kind=channels[name].kind,
                severity=channels[name].severity,
                failing_since=iso(outbox.failing_since),
                last_at=iso(outbox.last_at),
            )
            for name, outbox in outboxes.items()
        ),
        rules=tuple(
            _row(RuleRow, rule, **{f"{name}_seconds": getattr(rule, name) for name in times})
            for rule in rules
        ),
    )
