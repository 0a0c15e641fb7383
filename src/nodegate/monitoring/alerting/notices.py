"""Renders notices as the JSON document that every channel receives, and as text. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from nodegate.base.text.formats import iso, readable
from nodegate.model import Instant
from nodegate.monitoring.alerting.remedies import remedy_of, silence_command
from nodegate.monitoring.alerting.rules import Alert, Notice
from nodegate.monitoring.alerting.summaries import PoolState, summary
from nodegate.monitoring.telemetry.events import Severity
from nodegate.ports.channels import Document

MAX_LISTED_ALERTS = 50
"""Maximum alerts per document; `more` counts the others. A mail of 10,000 lines helps nobody."""
MAX_DETAILED_ALERTS = 5
"""The number of alerts in a notification that come with advice, a link, and commands to investigate and silence them.
Further alerts show only their reason."""

BREAK = "\u200b"
_ACTIVE = re.compile(r"@(?=\w)|:(?=//)|<(?=\S)|\](?=[(\[:])|\bwww(?=\.)", re.IGNORECASE)
"""Matches the syntax that chat and mail clients turn into mentions or links: `@channel`, `http://…`, Slack's
`<!channel>`, Markdown's `[text](link)`, and `www.…`."""


def documents(
    notice: Notice,
    gateway: str,
    now: Instant,
    *,
    pools: Mapping[str, PoolState] | None = None,
    pages: str = "",
) -> tuple[dict[str, Any], ...]:
    """Render a notice as up to two documents: one for its firing alerts, and one for its resolved alerts. `pools`
    supplies the impact on clients, and `pages` is the dashboard's URL or ""."""
    found = []
    for status, alerts in (("firing", notice.firing), ("resolved", notice.ended)):
        if alerts:
            ranked = sorted(alerts, key=lambda alert: (-alert.severity.rank, alert.since, alert.subject))
            title = _inert(summary(ranked, pools or {}))
            rows = [_row(alert, pages) for alert in ranked[:MAX_LISTED_ALERTS]]
            document = _document(
                notice.rule.name, status, ranked[0].severity, title, rows, len(ranked), gateway, now
            )
            found.append(document | {"text": _text(document)})
    return tuple(found)


def test_document(channel: str, gateway: str, now: Instant) -> dict[str, Any]:
    title = f"Test of the channel {channel}: nothing is wrong"
    document = _document("test", "test", Severity.INFO, title, [], 0, gateway, now)
    return document | {"text": _text(document)}


def _document(
    rule: str,
    status: str,
    severity: Severity,
    title: str,
    rows: list[dict[str, Any]],
    count: int,
    gateway: str,
    now: Instant,
) -> dict[str, Any]:
    return {
        "version": 1,
        "gateway": gateway,
        "status": status,
        "rule": rule,
        "severity": severity.value,
        "title": title,
        "at": iso(now),
        "alerts": rows,
        "more": count - len(rows),
    }


def _row(alert: Alert, pages: str) -> dict[str, Any]:
    about, _, name = alert.subject.partition("/")
    remedy = remedy_of(alert.signal, alert.subject)
    return {
        "subject": alert.subject,
        "severity": alert.severity.value,
        "text": readable(alert.text),
        "value": round(alert.value, 3),
        "since": iso(alert.since),
        "ended": iso(alert.ended_at),
        "advice": remedy.advice,
        "next": remedy.command,
        "silence": silence_command(alert),
        "page": pages and f"{pages}/{f'nodes/{quote(name)}' if about == 'node' else 'alerts'}",
    }


def payload(document: Document) -> str:
    """Serialise the document as it is stored, sent and signed: ASCII JSON on one line."""
    return json.dumps(dict(document))


def as_text(document: Document) -> str:
    """The notification as plain text, such as for an email: its title, then each alert's reason, advice, link and
    suggested commands."""
    # A document queued before an upgrade has no `text`.
    return str(document.get("text") or "\n".join([document["title"], *map(_reason, document["alerts"])]))


def _text(document: Document) -> str:
    lines = [document["title"], ""]
    for number, row in enumerate(document["alerts"]):
        lines.append(_reason(row))
        if number < MAX_DETAILED_ALERTS and document["status"] == "firing":
            lines.append(f"  To do:    {row['advice']}")
            lines.append(f"  Next:     {row['next']}")
            if row["page"]:
                lines.append(f"  Page:     {row['page']}")
            lines.append(f"  Silence:  {row['silence']}")
            lines.append("")
    if document["more"]:
        lines.append(f"and {document['more']} more")
    lines += [
        "",
        f"Rule {document['rule']}, {document['severity']}. Sent by nodegate on {document['gateway']}.",
    ]
    return "\n".join(lines).replace("\n\n\n", "\n\n") + "\n"


def _reason(row: Document) -> str:
    """Format one alert's line in a notification: what is wrong, and since when (in UTC). The duration is left to the
    notification's title."""
    begin = str(row["since"])[:19].replace("T", " ")
    return f"{_inert(row['text'])} ({'began' if row['ended'] else 'since'} {begin} UTC)"


def for_slack(document: Document) -> dict[str, Any]:
    """The document in the format of Slack's incoming webhooks (also Mattermost and Rocket.Chat)."""
    colours = {"critical": "danger", "warning": "warning", "info": "#808080"}
    if document["status"] == "resolved":
        colour = "good"
    else:
        colour = colours[document["severity"]]
    title, _, rest = as_text(document).partition("\n")
    pages = {row.get("page") for row in document["alerts"]}
    lines = [
        _slack(line, ours=line.rpartition(" ")[2] in pages and line.startswith("  Page: "))
        for line in rest.strip().split("\n")
    ]
    shown = {"color": colour, "fallback": _slack(title), "text": "\n".join(lines), "mrkdwn_in": []}
    return {"text": _slack(title), "mrkdwn": False, "attachments": [shown]}


def _slack(text: str, *, ours: bool = False) -> str:
    """Escape `text` for Slack, and break up any links and mentions in it. Set `ours` for text that nodegate wrote
    itself, whose links stay clickable."""
    if not ours:
        text = _inert(text.replace(BREAK, ""))
    return text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")


def _inert(text: str) -> str:
    """Put untrusted text on one line in which no chat or mail client finds a mention, link or image. A zero-width space
    breaks up their syntax without changing the appearance."""
    line = "".join(char if char.isprintable() else " " for char in readable(text))
    return _ACTIVE.sub(rf"\g<0>{BREAK}", line)
