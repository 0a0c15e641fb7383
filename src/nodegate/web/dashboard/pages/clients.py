"""Clients: usage and bans."""

from __future__ import annotations

from functools import partial

from nodegate.haproxy.runtime.tables import Tables
from nodegate.views.models import OpenCounts
from nodegate.views.policy import BanRow, ClientRow
from nodegate.views.requests import RecentUse
from nodegate.web.api.clients import Open, Recent, clients_document
from nodegate.web.dashboard import actions
from nodegate.web.dashboard.dialogs import ask_ban
from nodegate.web.dashboard.elements import button, card, error_line, note, search_page
from nodegate.web.dashboard.formats import Zone
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid, RowAction
from nodegate.web.dashboard.hub import LiveData

MAX_CLIENTS = 500
"""Maximum number of clients that the page can sort and filter; HAProxy may track 100,000."""
BY = {
    "refusals": "Refusals per minute",
    "cost": "Compute units per minute",
    "requests": "Requests per 10 s",
    "open": "WebSockets and subscriptions",
}

NO_USE = RecentUse(requests=0, refused=0, failed=0, node_ms=0)


def columns(zone: Zone) -> tuple[Column, ...]:
    def about(row: ClientRow) -> str:
        if row.banned_until:
            return f"{row.kind}, banned until {zone.date(row.banned_until)}"
        return row.kind

    return (
        Column("client", "Client", key="client", href=lambda row: search_page(row.client), under=about),
        Column("refused", "Refused, 1 min", "number", key="refused"),
        Column(
            "told",
            "Most frequent refusal",
            "reasons",
            key=_rule,
            text=lambda row: _use(row).reason,
            under=_rule,
        ),
        Column("rate_10s", "Requests, 10 s", "number", key="rate_10s"),
        Column(
            "node_ms",
            "Node time, 1 min",
            "number",
            key=lambda row: _use(row).node_ms,
            text=lambda row: f"{_use(row).node_ms:,} ms",
        ),
        Column(
            "cost_1m",
            "Compute units, 1 min",
            "number",
            key="cost_1m",
            under=lambda row: f"{row.cost_10s:,} in 10 s",
            extra=True,
        ),
        Column(
            "open", "Open", key=lambda row: _open(row).total, text=lambda row: _open(row).text, extra=True
        ),
    )


def _use(row: ClientRow) -> RecentUse:
    return row.recent or NO_USE


def _rule(row: ClientRow) -> str:
    return _use(row).rule or ""


def _open(row: ClientRow) -> OpenCounts:
    return row.open or OpenCounts()


BANS = (
    Column("client", "Client", "code", key="client"),
    Column("until", "Until", "time", key="until"),
    Column("by", "Banned by", key="by"),
)


async def _request_clients(frame: Frame) -> None:
    """Make the dashboard's periodic updates include the `MAX_CLIENTS` busiest API clients, and fetch them now if the
    current data lacks some."""
    frame.top_clients = MAX_CLIENTS
    tables = (await frame.hub.latest()).tables
    if tables is not None and tables.unlisted:
        await frame.hub.refresh(whole=True, top_clients=MAX_CLIENTS)


async def build(frame: Frame) -> None:
    shown: tuple[Tables, Open | None, Recent, str] | None = None

    def ban(row: ClientRow) -> RowAction | None:
        if row.key or row.banned_until:
            return None
        return RowAction(
            "Ban 10 min", f"Ban 10 min: {row.client}", partial(frame.run, actions.ban, row.client, 600)
        )

    def unban(row: BanRow) -> RowAction:
        return RowAction(
            "Lift", f"Lift the ban of {row.client}", partial(frame.run, actions.unban, row.client)
        )

    async def again() -> None:
        frame.update(await frame.hub.latest())

    error = error_line()
    with card("Top clients"):
        clients = Grid(
            frame,
            "Clients",
            "client",
            columns(frame.zone),
            key=lambda row: f"{row.kind}|{row.client}",
            sort=("refused", True),
            act=ban,
            search_text=lambda row: f"{row.client} {row.kind} {_rule(row)} {_use(row).reason or ''}",
            empty="No clients to show: there were no recent requests, all clients are exempt, or no pool has a policy.",
        )
        chosen = clients.choice("by", BY, "Top clients by", again)
        seen = note()
    with card("Bans"):
        bans = Grid(
            frame,
            "Bans",
            "ban",
            BANS,
            key="client",
            sort=("until", False),
            act=unban,
            empty="No clients are banned.",
        )
        if frame.may_write:
            button("Ban a client", lambda: ask_ban(frame))

    def show(data: LiveData) -> None:
        nonlocal shown
        error.set_text(data.tables_error)
        if data.tables is None:  # keep showing the previous data
            return
        known = data.tables, data.open, data.recent, chosen()
        if known == shown:
            return
        shown = known
        document = clients_document(data.tables, data.open, data.recent, top=MAX_CLIENTS, by=chosen())
        clients.show(document.clients)
        bans.show(document.bans)
        more = ""
        if document.seen > MAX_CLIENTS:
            more = f"The top {MAX_CLIENTS} of {document.seen:,} clients are shown. "
        open_ = document.open or OpenCounts()
        seen.set_text(more + (f"Open now: {open_.text}." if open_.total else ""))

    await _request_clients(frame)
    frame.on_update(show)
