"""Alerts: firing alerts with their age and remedy, and silences."""

from __future__ import annotations

from functools import partial

from nodegate.base.text.formats import plural, span
from nodegate.model.access_line import parse_instant
from nodegate.monitoring.telemetry.events import Severity
from nodegate.views.events import AlertRow, SilenceRow
from nodegate.web.dashboard import actions
from nodegate.web.dashboard.dialogs import ask_silence
from nodegate.web.dashboard.elements import card, error_line, note, subject_page
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid, RowAction
from nodegate.web.dashboard.hub import LiveData

NO_CHANNEL = "No notification channel is configured. Add [alerts.channels.NAME] to nodegate.toml."


async def build(frame: Frame) -> None:
    error = error_line()
    with card("Firing"):
        firing = Grid(
            frame,
            "Alerts",
            "alert",
            _firing(frame),
            key=lambda row: f"{row.rule}|{row.subject}",
            sort=("severity", True),
            search_text=lambda row: f"{row.severity} {_about(row)} {row.text} {row.rule}",
            act=partial(_silence_action, frame),
            empty="No alerts are firing.",
        )
        others = note()
    with card("Silences"):
        silences = Grid(
            frame,
            "Silences",
            "silence",
            SILENCES,
            key=lambda row: f"{row.id} {row.gateway}".strip(),
            sort=("until", False),
            act=partial(_end_action, frame),
            empty="No active silences.",
        )
    channels = note()

    def show(data: LiveData) -> None:
        document = data.alerts
        error.set_text("" if document is not None else "The alerts cannot be read now.")
        if document is None:
            return
        channels.set_text("" if document.channels else NO_CHANNEL)
        fires = [row for row in document.alerts if row.state == "firing"]
        alerts = [row for row in fires if not row.muted]
        firing.show(alerts)
        covered = len(fires) - len(alerts)
        if covered:
            others.set_text(f"Not shown: {plural(covered, 'alert')} with the same cause as one of these.")
        else:
            others.set_text("")
        silences.show(document.silences)

    frame.on_update(show)


def _about(row: AlertRow) -> str:
    return row.subject.partition("/")[2] or row.subject


def _silence_action(frame: Frame, row: AlertRow) -> RowAction | None:
    if row.silenced_until:
        return None
    return RowAction("Silence", f"Silence {row.rule} of {_about(row)}", partial(ask_silence, frame, row))


def _end_action(frame: Frame, row: SilenceRow) -> RowAction | None:
    if row.gateway:
        return None
    label = f"End the silence of {row.rule} of {row.subject}"
    return RowAction("End", label, partial(frame.run, actions.unsilence, row.id))


def _firing(frame: Frame) -> tuple[Column, ...]:
    zone = frame.zone

    def age(row: AlertRow) -> str:
        return (
            f"since {zone.date(row.since)}, for {span(frame.context.clock.now() - parse_instant(row.since))}"
        )

    return (
        Column(
            "severity",
            "Severity",
            "status",
            key=lambda row: (Severity(row.severity).rank, row.since),
            under=lambda row: f"silenced until {zone.date(row.silenced_until)}" if row.silenced_until else "",
        ),
        Column(
            "about",
            "Subject",
            key=_about,
            text=_about,
            href=lambda row: subject_page(row.subject, row.rule),
            under=age,
        ),
        Column("text", "Problem", "reasons"),
        Column("advice", "Suggested action", "reasons"),
    )


SILENCES = (
    Column("rule", "Rule"),
    Column("subject", "Subject"),
    Column("until", "Until", "time", key="until"),
    Column("reason", "Reason", "reasons", text=lambda row: "; ".join(filter(None, (row.reason, row.gateway and f"created on {row.gateway}")))),
)  # fmt: skip
