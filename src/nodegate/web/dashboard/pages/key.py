"""One API key: its state, quotas and limits, its recent requests at this gateway, and its usage."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import cast

from nicegui import ui

from nodegate.errors import NodegateError, NotFound
from nodegate.keys.limits import limit_facts
from nodegate.keys.views.activity import ActivityStep, KeyActivityDocument, Period
from nodegate.keys.views.keys import KeyRow, Quota
from nodegate.model.access import Right
from nodegate.model.access_line import parse_instant
from nodegate.monitoring.history import Point
from nodegate.ports import system_clock
from nodegate.web.api.key_activity import key_activity
from nodegate.web.api.keys import keys_of
from nodegate.web.dashboard.charts import step_chart
from nodegate.web.dashboard.elements import (
    button,
    card,
    error_line,
    facts,
    note,
    page_choice,
    pool_options,
    search_page,
    show_status,
    status_label,
    tag,
)
from nodegate.web.dashboard.formats import ms, quota_tone
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid
from nodegate.web.dashboard.key_dialogs import ask_settings
from nodegate.web.dashboard.key_usage import REFRESH_INTERVAL, UsageCard
from nodegate.web.dashboard.tables import COLUMNS, group_errors

PERIODS = {"hour": "Last hour", "day": "Last 24 hours"}

_POOL = Column("pool", "Pool", key="pool", extra=True)
_ERROR_COLUMNS = (*COLUMNS, _POOL)
_SLOW_COLUMNS = (
    Column("time", "Time", "time", key="time", href=lambda row: search_page(row.id)),
    Column("asked", "Request", "code", key="asked"),
    Column("total_ms", "Duration", "number", key="total_ms", text=lambda row: _ms(row.total_ms)),
    Column("node", "Node", key="node"),
    Column("client", "Client", "code", key="client", extra=True),
    _POOL,
)


async def build(frame: Frame) -> None:
    name = frame.client.request.path_params["name"]
    try:
        key = await (await keys_of(frame.context)).row(name)
    except NotFound:
        tag("p", "There is no such key. Its name may be misspelt.")
        return
    except NodegateError as cause:
        error_line().set_text(str(cause))
        return

    async def refresh() -> None:
        nonlocal key
        try:
            key = await (await keys_of(frame.context)).row(name)
            show_key(key)
            await usage.refresh()
            activity = await key_activity(frame.context, name, pool() or None, cast("Period", period()))
        except NodegateError as cause:
            error.set_text(str(cause))
            return
        error.set_text("")
        show_activity(activity)
        show_requests(activity)

    async def change() -> None:
        await ask_settings(frame, key)
        await refresh()

    error = error_line()
    show_key = _key_card(frame, key, change)
    with ui.element("div").classes("tools"):
        period = page_choice("span", PERIODS, "Period", refresh)
        pool = page_choice("pool", pool_options(frame.context.history.pools), "Pool", refresh)
    show_activity = _activity_cards(frame)
    show_requests = _request_cards(frame)
    usage = UsageCard(frame, name, refresh, pool)
    await refresh()
    ui.timer(REFRESH_INTERVAL, refresh, immediate=False)


def _key_card(frame: Frame, key: KeyRow, change: Callable[[], Awaitable[None]]) -> Callable[[KeyRow], None]:
    with card("Quotas and limits"):
        with ui.element("div").classes("row-of"):
            status = status_label()
            remark = ui.label("").classes("why")
            if frame.may_write and key.source == "store":
                button("Change", change, main=True)
        bars = ui.element("div").classes("quotas")
        put = facts(_facts(frame, key))

    def show(key: KeyRow) -> None:
        show_status(status, key.status)
        if frame.role.may(Right.OWNERS):  # a note may identify a customer
            remark.set_text(key.note)
        put(_facts(frame, key))
        bars.clear()
        with bars:
            for quota in key.quotas:
                _quota_bar(quota)

    return show


def _quota_bar(quota: Quota) -> None:
    with ui.element("div"):
        ui.label(quota.label.capitalize()).classes("under")
        ui.label(f"{quota.used:,} of {quota.limit:,} ({quota.used * 100 // quota.limit}%)")
        with ui.element("span").classes(f"meter {quota_tone(quota.share)}"):
            ui.element("span").style(f"width: {min(1.0, quota.share):.1%}")


def _facts(frame: Frame, key: KeyRow) -> dict[str, str]:
    plan = key.plan or ""
    if key.plan and key.overrides:
        plan += f", with its own {', '.join(key.overrides)}"
    return {
        "Plan": plan,
        **{row.capitalize(): text or "" for row, text in limit_facts(key).items()},
        "Used today": f"{key.calls_today:,} calls, {key.units_today:,} units",
        "Used this month": f"{key.calls_this_month:,} calls, {key.units_this_month:,} units",
        "Secret": f"ends with {key.ends_with}" if key.source == "store" else "in a policy",
        "Expires": frame.zone.date(key.expires_at.isoformat()) if key.expires_at else "",
    }


def _activity_cards(frame: Frame) -> Callable[[KeyActivityDocument], None]:
    with ui.element("div").classes("tiles"):
        tiles = [_tile(title) for title in ("Requests", "Refused", "Failed", "Median latency", "Latency")]
    with ui.element("div").classes("cards"):
        with card("Requests and errors per minute"):
            draw_requests = step_chart(frame, "Requests and errors per minute")
        with card("Latency (ms)"):
            draw_latency = step_chart(frame, "Latency (ms)")

    def show(activity: KeyActivityDocument) -> None:
        total = activity.total
        requests = max(1, total.requests)
        figures = (
            (f"{total.requests:,}", "at this gateway"),
            (f"{total.refused:,}", f"{total.refused / requests:.1%}, by a rule or limit"),
            (f"{total.failed:,}", f"{total.failed / requests:.1%}, no response or 5xx"),
            (_ms(total.p50_ms), "of served requests"),
            (_ms(total.p99_ms), "99th percentile"),
        )
        for (figure, caption), (value, text) in zip(tiles, figures, strict=True):
            figure.set_text(value)
            caption.set_text(text)
        now = system_clock(frame.context.clock).now()
        rates = {
            name: _per_minute(_points(activity.steps, name), activity.step_seconds, now)
            for name in ("requests", "refused", "failed")
        }
        latencies = {name: _points(activity.steps, f"{name}_ms") for name in ("p50", "p90", "p99")}
        since = parse_instant(activity.steps[0].at)
        draw_requests(rates, since, now)
        draw_latency(latencies, since, now)

    return show


def _tile(title: str) -> tuple[ui.label, ui.label]:
    """Add a tile for a key figure, and return the labels for its value and its caption."""
    with ui.element("div").classes("card tile"):
        ui.label(title).classes("title")
        return ui.label("-").classes("figure"), ui.label("").classes("caption")


def _points(steps: Sequence[ActivityStep], name: str) -> list[Point]:
    return [
        Point(at=parse_instant(step.at), value=value)
        for step in steps
        if (value := getattr(step, name)) is not None
    ]


def _per_minute(counts: Sequence[Point], step_seconds: int, now: float) -> list[Point]:
    """Convert counts per step to rates per minute. The unfinished last step is divided by its elapsed time, but by at
    least a minute, so that its first request causes no spike."""
    return [
        replace(count, value=count.value * 60 / min(step_seconds, max(60, now - count.at)))
        for count in counts
    ]


def _request_cards(frame: Frame) -> Callable[[KeyActivityDocument], None]:
    with card("Latest errors"):
        errors = Grid(
            frame,
            "Errors",
            "error",
            _ERROR_COLUMNS,
            sort=("time", True),
            empty="No refused or failed requests.",
        )
    with card("Latest slow requests"):
        slow = Grid(
            frame,
            "Slow requests",
            "request",
            _SLOW_COLUMNS,
            sort=("time", True),
            empty="No request has taken a second or more.",
        )
        note("These lists may reach back further than the period. A request's time links to its explanation.")

    def show(activity: KeyActivityDocument) -> None:
        rows = (*activity.refused, *activity.failed)
        # All rows belong to this API key. Clear its name, so that the client column shows the users' IP addresses
        # instead.
        errors.show(group_errors(row.model_copy(update={"key": None}) for row in rows))
        slow.show(activity.slow)

    return show


def _ms(milliseconds: float | None) -> str:
    return ms(milliseconds and milliseconds / 1000)
