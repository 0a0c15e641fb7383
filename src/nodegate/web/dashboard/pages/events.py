"""Events, the newest first."""

from __future__ import annotations

from nodegate.errors import NodegateError
from nodegate.model.actor import ActorType
from nodegate.monitoring.alerting.store import ANY_ACTOR
from nodegate.web.dashboard.elements import card, note, subject_page
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid
from nodegate.web.dashboard.hub import LiveData
from nodegate.web.dashboard.tables import alert_caption, event_key

MAX_EVENTS = 1000
COLUMNS = (
    Column("at", "Time", "time", key="at"),
    Column("severity", "Severity", "status", key=lambda event: event.severity.rank),
    Column("kind", "Event", "code", key="kind", extra=True),
    Column("subject", "Subject", key="subject", href=lambda event: subject_page(event.subject)),
    Column("text", "Description", "reasons", under=alert_caption),
    Column("actor", "Changed by", text=lambda event: str(event.actor or "")),
)
ACTORS = {"all": "All events", ANY_ACTOR: "All changes"} | {
    each.value: each.capitalize() for each in ActorType
}


async def build(frame: Frame) -> None:
    with card("Latest events"):
        grid = Grid(
            frame,
            "Events",
            "event",
            COLUMNS,
            key=event_key,
            sort=("at", True),
            search_text=lambda event: (
                f"{event.severity} {event.kind} {event.subject} {event.text} {alert_caption(event)} {event.actor or ''}"
            ),
            empty="No events.",
        )
    note(
        "Up to 1,000 events are shown, and an alert shares the row of its cause. For the full log, run nodegate events."
    )

    def is_live() -> bool:
        return chosen() == (None, None) and actor() == "all"

    def show(data: LiveData) -> None:
        if is_live():
            grid.show(data.events)

    async def read() -> None:
        since, until = chosen()
        if is_live():
            show(await frame.hub.latest())
            return
        try:
            by = None
            if actor() != "all":
                by = actor()
            found = await frame.context.alerting.recent(MAX_EVENTS, since=since, until=until, actor=by)
        except NodegateError as error:
            frame.message.show(str(error), bad=True)
            return
        grid.show(frame.hub.merged(found))

    actor = grid.choice("actor", ACTORS, "Changed by", read)
    chosen = grid.period(read)
    await read()
    frame.on_update(show)
