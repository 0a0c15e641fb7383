"""API keys: their state and usage, and the dialogs that add, change, rotate and revoke them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import date, timedelta
from functools import partial
from typing import Any

from nicegui import ui
from pydantic import ValidationError

from nodegate.common.errors import NodegateError
from nodegate.context import ApiKeys, GatewayContext
from nodegate.core.access import Right
from nodegate.core.api_keys import day_of, first_retained_day
from nodegate.core.views.api_keys import DIMENSIONS, IssuedKey, KeyRow, of_quota, usage_csv
from nodegate.web.api.keys import KeyChanges, NewKey, keys_of
from nodegate.web.dashboard.actions import ActionResult
from nodegate.web.dashboard.charts import daily_chart
from nodegate.web.dashboard.dialogs import ask_confirmation, may_open_dialog, open_dialog
from nodegate.web.dashboard.elements import ROOT, button, card, enable, error_line, link, note, tag
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid, RowAction

REFRESH_INTERVAL = 10.0
"""Seconds."""

PERIODS = ("This month", "Last month", "Last 30 days", "Last 13 months")

_NUMBERS = {
    "calls_per_day": "Calls per day",
    "calls_per_month": "Calls per month",
    "per_10s": "Units per 10 s",
    "per_1m": "Units per minute",
    "quorum": "Nodes that must agree",
}
_LISTS = {"pools": "Pools", "methods": "Methods, such as eth_*", "origins": "Origins"}
_LABELS = {"name": "Name", "note": "Note", **_NUMBERS, **_LISTS, "expires_at": "Expires, in UTC"}

METHOD_COLUMNS = (
    Column("method", "Method", "code", key="method"),
    Column("calls", "Calls", "count", key="calls"),
    Column("units", "Units", "count", key="units"),
)


def _columns(*, with_notes: bool) -> tuple[Column, ...]:
    return (
        Column(
            "name",
            "Key",
            key="name",
            href=lambda row: f"{ROOT}/keys?key={row.name}",
            under=lambda row: row.note if with_notes else "",
        ),
        Column(
            "status",
            "State",
            "status",
            key="status",
            under=lambda row: "in a policy" if row.source == "policy" else f"ends with {row.ends_with}",
        ),
        Column(
            "today",
            "Calls today",
            "number",
            key="calls_today",
            text=lambda row: of_quota(row.calls_today, row.calls_per_day),
        ),
        Column(
            "month",
            "Calls this month",
            "number",
            key="calls_this_month",
            text=lambda row: of_quota(row.calls_this_month, row.calls_per_month),
        ),
        Column(
            "limited",
            "Limited to",
            text=lambda row: ", ".join((*row.pools, *row.methods, *row.origins)),
            extra=True,
        ),
        Column(
            "expires",
            "Expires",
            "time",
            text=lambda row: row.expires_at and row.expires_at.isoformat(),
            extra=True,
        ),
    )


def days_of(period: str, today: date) -> tuple[date, date]:
    """The first and last day of one of `PERIODS`."""
    last_month = today.replace(day=1) - timedelta(1)
    firsts = (
        today.replace(day=1),
        last_month.replace(day=1),
        today - timedelta(29),
        first_retained_day(today),
    )
    return firsts[PERIODS.index(period)], last_month if period == "Last month" else today


async def build(frame: Frame) -> None:
    chosen = frame.client.request.query_params.get("key") or None
    with_notes = frame.role.may(Right.OWNERS)  # a note may identify a customer

    def days() -> tuple[date, date]:
        return days_of(period(), day_of(frame.context.clock.now()))

    async def refresh() -> None:
        try:
            keys = await keys_of(frame.context)
            table.show(await keys.rows())
            methods.show((await keys.usage(*days(), chosen, ["method"])).rows)
            usage = await keys.usage(*days(), chosen, ["day"])
        except NodegateError as cause:
            error.set_text(str(cause))
            return
        error.set_text("")
        draw(usage.since, usage.until, {row.day: row.calls for row in usage.rows if row.day})

    async def edit(row: KeyRow | None) -> None:
        await _ask_settings(frame, row)
        await refresh()

    async def download() -> None:
        try:
            usage = await (await keys_of(frame.context)).usage(*days(), chosen, DIMENSIONS)
        except NodegateError as cause:
            frame.message.show(str(cause), bad=True)
            return
        ui.download.content(usage_csv(usage), f"usage-{usage.since}-{usage.until}.csv", "text/csv")

    def act(row: KeyRow) -> RowAction | None:
        return (
            None if row.source == "policy" else RowAction("Change", f"Change {row.name}", partial(edit, row))
        )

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
            search_text=lambda row: f"{row.name} {row.status} {row.ends_with or ''} {row.note * with_notes}",
            empty="There are no API keys.",
        )
        if frame.may_write:
            with table.tools:
                button("Add a key", partial(edit, None), main=True).classes("last")
    with card("Usage of all keys" if chosen is None else f"Usage of {chosen[:64]}") as box:
        draw = daily_chart("Calls")
        methods = Grid(
            frame, "Methods", "method", METHOD_COLUMNS, key="method", sort=("calls", True), empty="No calls."
        )
        period = methods.choice("period", {name: name for name in PERIODS}, "Period, in UTC", refresh)
        with methods.tools:
            button("Download CSV", download)
            if chosen is not None:
                link("All keys", f"{ROOT}/keys")
        methods.tools.move(box, target_index=1)  # the period applies to the chart, too
    await refresh()
    ui.timer(REFRESH_INTERVAL, refresh, immediate=False)


def parse_form(texts: dict[str, str], *, is_new: bool) -> KeyChanges | str:
    """The settings in the form's fields, or a sentence about the first invalid one."""
    values: dict[str, Any] = {name: text.strip() for name, text in texts.items()}
    for name in _NUMBERS:
        text = values[name]
        values[name] = int(text) if text.isdecimal() and len(text) < 19 else text or None
    values |= {name: values[name].replace(",", " ").split() for name in _LISTS}
    values |= {
        "quorum": values["quorum"] or 1,
        "expires_at": f"{values['expires_at']}Z" if values["expires_at"] else None,
    }
    try:
        return (NewKey if is_new else KeyChanges)(**values)
    except ValidationError as error:
        first = error.errors()[0]
        return f"{_LABELS[str(first['loc'][0])]}: {first['msg'].removeprefix('Value error, ')}."


def _text_of(value: object) -> str:
    if isinstance(value, date):
        return f"{value:%Y-%m-%dT%H:%M}"
    if isinstance(value, tuple):
        return ", ".join(value)
    return str(value or "")


async def _ask_settings(frame: Frame, row: KeyRow | None) -> None:
    """Show the dialog for a new key, or for an existing one, and do what the operator chooses."""
    if not may_open_dialog(frame):
        return
    before = {name: _text_of(getattr(row, name, "")) for name in _LABELS if row is None or name != "name"}

    def texts() -> dict[str, str]:
        return {name: str(field.value or "") for name, field in fields.items()}

    def check() -> None:
        parsed = parse_form(texts(), is_new=row is None)
        effect.set_text(parsed if isinstance(parsed, str) else "An empty field means no restriction.")
        enable(save, not isinstance(parsed, str))

    with open_dialog(frame, "Add a key" if row is None else f"Change {row.name}") as dialog:
        fields = {
            name: ui.input(_LABELS[name], value=text, on_change=check).props("outlined dense")
            for name, text in before.items()
        }
        fields["expires_at"].props("type=datetime-local stack-label")
        effect = tag("p").classes("effect").props('role="status"')
        with ui.element("div").classes("ends"):
            button("Cancel", partial(dialog.submit, None))
            if row is not None:
                button("New secret", partial(dialog.submit, "rotate"))
                if row.state != "revoked":
                    button("Revoke", partial(dialog.submit, "revoke"))
            save = button("Add" if row is None else "Save", partial(dialog.submit, "save"), main=True)
        check()
    choice = await dialog
    settings = parse_form(texts(), is_new=row is None)
    if choice == "save" and isinstance(settings, NewKey):
        await _issue(frame, lambda keys: keys.add(settings.name, settings.settings()))
    elif choice == "save" and row is not None and not isinstance(settings, str):
        # Only what was edited, so that another operator's change of a different field stays.
        changes = {name: getattr(settings, name) for name, text in texts().items() if text != before[name]}
        await frame.run(
            _change, lambda keys: keys.update(row.name, changes), f"{row.name} is changed", row.name
        )
    elif choice in {"rotate", "revoke"} and row is not None:
        await _end_secret(frame, row, replace=choice == "rotate")


async def _end_secret(frame: Frame, row: KeyRow, *, replace: bool) -> None:
    """Rotate or revoke a key, after confirmation."""
    if replace:
        text = "The old secret stops working at once. `nodegate keys rotate --grace` can let it work for a while."
        if await ask_confirmation(frame, f"Give {row.name} a new secret", text, "New secret"):
            await _issue(frame, lambda keys: keys.rotate(row.name, 0), replaces=row.name)
    else:
        text = "Its requests are refused at once, and its WebSockets are closed. Its usage is kept."
        if await ask_confirmation(frame, f"Revoke {row.name}", text, "Revoke"):
            await frame.run(_change, lambda keys: keys.revoke(row.name), f"{row.name} is revoked", row.name)


async def _change(
    context: GatewayContext, change: Callable[[ApiKeys], Awaitable[object]], text: str, name: str | None
) -> ActionResult:
    """Make a change. `name` is the key whose change the other gateways must confirm; None for a new key."""
    await change(await keys_of(context))
    return ActionResult(text=text, warning=name and await context.unconfirmed(f"key/{name}"))


async def _issue(
    frame: Frame, change: Callable[[ApiKeys], Awaitable[IssuedKey]], *, replaces: str | None = None
) -> None:
    """Make a change that creates a secret, and show the secret until the operator closes the dialog."""
    issued: list[IssuedKey] = []

    async def keep(keys: ApiKeys) -> None:
        issued.append(await change(keys))

    if not await frame.run(_change, keep, "The key has a new secret", replaces):
        return
    with open_dialog(frame, f"The secret of {issued[0].key.name}") as dialog:
        ui.input("Secret", value=issued[0].secret).props("outlined dense readonly")
        note("Copy it now: it is not stored. Clients append it to the gateway's URL.")
        with ui.element("div").classes("ends"):
            button("Done", partial(dialog.submit, None), main=True)
    await dialog
