"""Registrations of nodes by their owners: those that wait for approval, and all others."""

from __future__ import annotations

from functools import partial

from nodegate.base.text.formats import span
from nodegate.model.access import Right
from nodegate.views.registrations import MailsView, RegistrationRow, page_elsewhere, without_owners
from nodegate.web.dashboard.dialogs import ask_reject
from nodegate.web.dashboard.elements import card, error_line, tag
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid, RowAction
from nodegate.web.dashboard.hub import WAITING, LiveData

COLUMNS = (
    Column("url", "Node", "link", key="url"),
    Column("email", "Owner", key="email"),
    Column("address", "Checked address", "code", extra=True),
    Column("kind", "Kind", extra=True),
    Column("created", "Created", "time", text="created_at", key="created_at"),
)
"""The columns that the tables of pending and of decided registrations have in common."""
OUTCOME_COLUMNS = (
    Column("state", "State", "status", key="state"),
    Column("proven", "Proven uptime", text=lambda row: span(row.proven_seconds) if row.proven_seconds else "", extra=True),
    Column("reason", "Reason", "reasons"),
)  # fmt: skip
OFF = "The registration page is disabled. Enable it under [portal] in nodegate.toml."


async def build(frame: Frame) -> None:
    if frame.context.registrations is None:
        with card("Pending approval"):
            elsewhere = page_elsewhere(frame.context.gateways())
            tag("p", f"{elsewhere[0].upper()}{elsewhere[1:]}." if elsewhere else OFF)
        return
    sees_owners = frame.role.may(Right.OWNERS)

    def act(row: RegistrationRow) -> RowAction | None:
        if row.ended_at is not None:
            return None
        word = "Review" if row.state == WAITING else "End"
        return RowAction(word, f"{word} the registration of {row.url}", partial(ask_reject, frame, row))

    columns = tuple(column for column in COLUMNS if sees_owners or column.name != "email")
    error = error_line()
    with card("Pending approval"):
        waiting = Grid(
            frame,
            "Waiting registrations",
            "registration",
            columns,
            key="id",
            sort=("created", False),
            act=act,
            empty="No pending registrations.",
        )
    with card("Other registrations"):
        others = Grid(
            frame,
            "Registrations",
            "registration",
            (*columns, *OUTCOME_COLUMNS),
            key="id",
            sort=("created", True),
            act=act,
            search_text=lambda row: f"{row.url} {row.email} {row.state} {row.address}",
            empty="No other registrations.",
        )

    def show(data: LiveData) -> None:
        document = data.registrations
        if document is None:
            error.set_text(data.registrations_error)
            return
        if not sees_owners:
            document = without_owners(document)
        error.set_text(_mails(document.mails))
        waiting.show(row for row in document.registrations if row.state == WAITING)
        others.show(row for row in document.registrations if row.state != WAITING)

    frame.on_update(show)


def _mails(mails: MailsView) -> str:
    sentences = list(mails.given_up)
    if mails.error:
        text = f"e-mail cannot be sent: {mails.error}"
        if mails.waiting:
            text += f"; {mails.waiting} queued"
        if mails.oldest_seconds is not None:
            text += f", the oldest for {span(mails.oldest_seconds)}"
        sentences.insert(0, text)
    return " · ".join(sentences)
