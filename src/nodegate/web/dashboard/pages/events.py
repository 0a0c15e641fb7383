"""Events, the newest first."""

from __future__ import annotations

from nodegate.common.errors import NodegateError
from nodegate.common.model.actor import ActorType
from nodegate.monitoring.alerting.store import ANY_ACTOR
from nodegate.web.dashboard.elements import card, note, subject_page
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid
from nodegate.web.dashboard.hub import LiveData

MAX_EVENTS = 1000
COLUMNS = (
    Column("at", "When", "time", key="at"),
    Column("severity", "Severity", "status", key=lambda event: event.severity.rank),
    Column("kind", "Event", key="kind"),
    Column("subject", "About", key="subject", href=lambda event: subject_page(event.subject)),
    Column("text", "Description", "reasons"),
    Column("actor", "Changed by", text=lambda event: str(event.actor or "")),
)
ACTORS = {"all": "All events", ANY_ACTOR: "All changes"} | {
    each.value: each.capitalize() for each in ActorType
}


async def build(frame: Frame) -> None:
    with card("Latest events"):
        grid = Grid(
            frame, "Events", "event", COLUMNS, key=id, sort=("at", True),
            search_text=lambda event: f"{event.severity} {event.kind} {event.subject} {event.text} {event.actor or ''}",
            empty="Nothing has happened yet.",
        )  # fmt: skip
    note("The newest 1,000 in that period. The command nodegate events lists all.")

    def is_live() -> bool:
        return chosen() == (None, None) and actor() == "all"

    def show(data: LiveData | None = None) -> None:
        if is_live():
            grid.show(reversed(frame.context.history.events()))  # newest first, also for equal timestamps

    async def read() -> None:
        since, until = chosen()
        try:
            if not is_live():
                by = None if actor() == "all" else actor()
                grid.show(
                    reversed(
                        await frame.context.alerting.recent(MAX_EVENTS, since=since, until=until, actor=by)
                    )
                )
        except NodegateError as error:
            frame.message.show(str(error), bad=True)
        show()

    actor = grid.choice("actor", ACTORS, "Changed by", read)
    chosen = grid.period(read)
    await read()
    frame.on_update(show)
