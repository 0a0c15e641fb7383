"""The reference page about alerts lists what the code has."""

from __future__ import annotations

import re

from nodegate.model import Instant
from nodegate.monitoring.alerting import notices
from nodegate.monitoring.alerting.defaults import DEFAULT_RULES
from nodegate.settings.alerts import ALERT_EVENTS, SIGNALS
from support.manual import Page

PAGE = Page.read("reference/alerts.md")


def names(text: str) -> list[str]:
    return re.findall(r"`([a-z-]+)`", text)


def rows(section: str) -> list[list[str]]:
    return [
        line.split("|")[1:-1] for line in PAGE.section(section).text.splitlines() if line.startswith("| `")
    ]


def test_every_rule_is_listed_with_its_severity() -> None:
    listed = {}
    for rules, _, severity in rows("Rules"):
        severities = re.findall(r"\w+", severity)
        listed |= dict(zip(names(rules), (severities[0], severities[-1]), strict=False))
    assert listed == {rule.name: rule.severity.value for rule in DEFAULT_RULES}


def test_every_signal_and_event_is_listed() -> None:
    assert {name for row in rows("Signals") for name in names(row[0])} == set(SIGNALS)
    events = PAGE.section("Signals").text.partition("[events]")[2].partition("`.")[0]
    assert set(names(f"{events}`")) == set(ALERT_EVENTS)


def test_every_field_of_the_payload_is_listed() -> None:
    listed = {name for row in rows("Webhook payload") for name in names(row[0])}
    assert listed == set(notices.test_document("hook", "gateway", Instant(0.0)))
