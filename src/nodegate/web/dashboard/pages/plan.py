"""Plan: the changes of the latest reconciliation, and those that safety checks withhold, with reasons."""

from __future__ import annotations

from nodegate.views.nodes import plan_document
from nodegate.web.dashboard.elements import card, note
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid
from nodegate.web.dashboard.hub import LiveData

CHANGES = (Column("what", "Change", "reasons"), Column("why", "Reason", "reasons"))
WITHHELD = (
    Column("what", "Change", "reasons", text=lambda item: item.change.what),
    Column("rule", "Rule", "code"),
    Column("why", "Blocked because", "reasons"),
    Column("wanted", "Needed because", "reasons", text=lambda item: item.change.why),
)
REFUSED = (Column("text", "Message from HAProxy", "reasons", text=str),)


async def build(frame: Frame) -> None:
    note("Once a second, and after each change, nodegate reconciles HAProxy with the desired state.")
    with card("Withheld by safety checks"):
        withheld = Grid(frame, "Withheld changes", "change", WITHHELD, empty="No changes are withheld.")
    with card("Changes in the latest reconciliation"):
        nothing = "HAProxy is up to date; there is nothing to change."
        changes = Grid(frame, "Changes", "change", CHANGES, empty=nothing)
    with card("Rejected by HAProxy"):
        refused = Grid(frame, "Refused changes", "change", REFUSED, empty="HAProxy accepted every change.")

    def show(data: LiveData) -> None:
        plan = plan_document(data.snapshot)
        changes.show(plan.changes)
        withheld.show(plan.withheld)
        refused.show(plan.refused)

    frame.on_update(show)
