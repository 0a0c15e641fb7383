"""All API keys, with their state, quotas, limits and usage."""

from __future__ import annotations

from functools import partial

from nicegui import ui

from nodegate.errors import NodegateError
from nodegate.keys.limits import LISTS
from nodegate.keys.views.keys import KeyRow
from nodegate.model.access import Right
from nodegate.web.api.keys import keys_of
from nodegate.web.dashboard.elements import button, card, error_line, key_page
from nodegate.web.dashboard.formats import quota_tone
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid, RowAction
from nodegate.web.dashboard.key_dialogs import ask_settings
from nodegate.web.dashboard.key_usage import REFRESH_INTERVAL, UsageCard


def _columns(*, with_notes: bool) -> tuple[Column, ...]:
    return (
        Column(
            "name",
            "Key",
            key="name",
            href=lambda row: key_page(row.name),
            under=lambda row: row.note if with_notes else "",
        ),
        Column(
            "status",
            "State",
            "status",
            key="status",
            under=lambda row: "in a policy" if row.source == "policy" else f"ends with {row.ends_with}",
        ),
        Column("plan", "Plan", key="plan", under=lambda row: "with overrides" if row.overrides else ""),
        Column("quotas", "Quotas", "quotas", key="quota_used", text=_bars),
        Column("today", "Calls today", "count", key="calls_today", text="calls_today"),
        Column("month", "Calls this month", "count", key="calls_this_month", text="calls_this_month"),
        Column(
            "limits",
            "Limits",
            text=lambda row: ", ".join(row.rate_limits),
            under=lambda row: ", ".join(item for name in LISTS for item in getattr(row, name)),
        ),
        Column(
            "expires",
            "Expires",
            "time",
            text=lambda row: row.expires_at and row.expires_at.isoformat(),
            extra=True,
        ),
    )


def _bars(row: KeyRow) -> list[dict[str, str]] | None:
    bars = [
        {
            "text": f"{quota.used:,} of {quota.limit:,} {quota.label}",
            "width": f"{min(1.0, quota.share):.1%}",
            "tone": quota_tone(quota.share),
        }
        for quota in row.quotas
    ]
    return bars or None


async def build(frame: Frame) -> None:
    with_notes = frame.role.may(Right.OWNERS)  # a note may identify a customer

    async def refresh() -> None:
        try:
            table.show(await (await keys_of(frame.context)).rows())
            await usage.refresh()
        except NodegateError as cause:
            error.set_text(str(cause))
            return
        error.set_text("")

    async def edit(row: KeyRow | None) -> None:
        await ask_settings(frame, row)
        await refresh()

    def act(row: KeyRow) -> RowAction | None:
        if row.source == "policy":
            return None
        return RowAction("Change", f"Change {row.name}", partial(edit, row))

    def search_text(row: KeyRow) -> str:
        return f"{row.name} {row.status} {row.plan or ''} {row.ends_with or ''} {row.note * with_notes}"

    error = error_line()
    with card("Keys"):
        table = Grid(
            frame,
            "API keys",
            "key",
            _columns(with_notes=with_notes),
            key="name",
            sort=("month", True),
            act=act,
            search_text=search_text,
            empty="There are no API keys.",
        )
        if frame.may_write:
            with table.tools:
                button("Add a key", partial(edit, None), main=True).classes("last")
    usage = UsageCard(frame, None, refresh)
    await refresh()
    ui.timer(REFRESH_INTERVAL, refresh, immediate=False)
