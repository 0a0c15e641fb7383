"""Alerts as the API and the CLI show them."""

from __future__ import annotations

from dataclasses import replace

from nodegate.model import Instant
from nodegate.monitoring.alerting.api_documents import alert_rows, silence_row
from nodegate.monitoring.alerting.rules import Alert, Rule, Silence
from nodegate.monitoring.telemetry.events import Severity

NOW = Instant(1_700_000_000.0)
PENDING = Alert(
    rule="lag",
    subject="node/a",
    severity=Severity.CRITICAL,
    text="a is behind",
    value=9.0,
    since=Instant(NOW - 60),
    seen_at=NOW,
    signal="node-lag",
)
FIRING = replace(PENDING, subject="node/b", severity=Severity.WARNING, fired_at=Instant(NOW - 30))
ENDED = replace(FIRING, subject="node/c", severity=Severity.CRITICAL, ended_at=NOW, told_at=Instant(NOW - 20))
RULES = (Rule(name="lag", on=("node-lag",)),)


def test_alerts_that_fire_come_first_then_the_worst_and_the_oldest() -> None:
    worse = replace(FIRING, subject="node/d", severity=Severity.CRITICAL)
    older = replace(FIRING, subject="node/e", since=Instant(NOW - 90))
    rows = alert_rows(RULES, {each.key: each for each in (PENDING, FIRING, worse, older)}, (), NOW)
    assert [row.subject for row in rows] == ["node/d", "node/e", "node/b", "node/a"]


def test_an_alert_row_has_its_state_and_timestamps() -> None:
    rows = {
        row.subject: row
        for row in alert_rows(RULES, {each.key: each for each in (PENDING, FIRING, ENDED)}, (), NOW)
    }
    assert {subject: (row.state, row.fired_at, row.told_at) for subject, row in rows.items()} == {
        "node/a": ("pending", None, None),
        "node/b": ("firing", "2023-11-14T22:12:50.000Z", None),
        "node/c": ("ended", "2023-11-14T22:12:50.000Z", "2023-11-14T22:13:00.000Z"),
    }
    assert {row.since for row in rows.values()} == {"2023-11-14T22:12:20.000Z"}


def test_an_alert_is_silenced_until_the_last_of_its_silences_ends() -> None:
    silences = [
        Silence(rule="*", subject=subject, until=Instant(NOW + after))
        for subject, after in (("node/*", 60), ("node/a", 120), ("node/b", 180), ("node/a", -1))
    ]
    (row,) = alert_rows(RULES, {PENDING.key: PENDING}, silences, NOW)
    assert row.silenced_until == silence_row(silences[1]).until == "2023-11-14T22:15:20.000Z"
    (row,) = alert_rows(RULES, {PENDING.key: PENDING}, silences[2:], NOW)
    assert row.silenced_until is None
