"""The card with the usage of one API key or of all: by day and by method, and as CSV."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from datetime import date, timedelta

from nicegui import ui

from nodegate.errors import NodegateError
from nodegate.keys.definitions import day_of, first_retained_day
from nodegate.keys.views.usage import ALL_DIMENSIONS, DIMENSIONS, Dimension, UsageDocument, usage_csv
from nodegate.ports import system_clock
from nodegate.web.api.keys import keys_of
from nodegate.web.dashboard.charts import daily_chart
from nodegate.web.dashboard.elements import button, card, error_line, pool_options
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid

REFRESH_INTERVAL = 10.0
"""Seconds between two updates of the pages about keys."""

PERIODS = ("This month", "Last month", "Last 30 days", "Last 13 months")

METHOD_COLUMNS = (
    Column("method", "Method", "code", key="method"),
    Column("calls", "Calls", "count", key="calls"),
    Column("units", "Units", "count", key="units"),
    Column("notifications", "Notifications", "count", key="notifications"),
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


class UsageCard:
    """The usage of the key `name`, or of all keys for None. The card calls `on_change` when it has to be refreshed.
    `pool` returns the page's choice of a pool, "" for all; without it, the card has a dropdown of its own."""

    def __init__(
        self,
        frame: Frame,
        name: str | None,
        on_change: Callable[[], Awaitable[None]],
        pool: Callable[[], str] | None = None,
    ) -> None:
        self._frame = frame
        self._name = name
        with card("Usage of all keys" if name is None else f"Usage of {name}") as box:
            self._incomplete = error_line()
            self._draw = daily_chart("Calls")
            self._methods = Grid(
                frame,
                "Methods",
                "method",
                METHOD_COLUMNS,
                key="method",
                sort=("calls", True),
                empty="No calls.",
            )
        self._period = self._methods.choice(
            "period", {each: each for each in PERIODS}, "Period, in UTC", on_change
        )
        pools = pool_options(frame.context.history.pools)
        self._pool = pool or self._methods.choice("pool", pools, "Pool", on_change)
        # Move the table's period and pool dropdowns above the chart, because they apply to it too.
        self._methods.tools.move(box, target_index=1)
        with self._methods.tools:
            button("Download CSV", self._download).classes("last")

    async def refresh(self) -> None:
        """Reload the table by method and the chart by day. Raises NodegateError."""
        self._methods.show((await self._usage(["method"])).rows)
        usage = await self._usage(["day"])
        self._draw(usage.since, usage.until, {row.day: row.calls for row in usage.rows if row.day})
        self._incomplete.set_text("; ".join(usage.incomplete))

    async def _usage(self, by: Sequence[Dimension]) -> UsageDocument:
        context = self._frame.context
        keys = await keys_of(context)
        days = days_of(self._period(), day_of(system_clock(context.clock).now()))
        pool = self._pool()
        if not pool:
            return await keys.usage(*days, self._name, by)
        usage = await keys.usage(
            *days, self._name, [each for each in ALL_DIMENSIONS if each in {*by, "pool"}]
        )
        return usage.model_copy(update={"rows": tuple(row for row in usage.rows if row.pool == pool)})

    async def _download(self) -> None:
        try:
            usage = await self._usage(DIMENSIONS)
        except NodegateError as cause:
            self._frame.message.show(str(cause), bad=True)
            return
        ui.download.content(usage_csv(usage), f"usage-{usage.since}-{usage.until}.csv", "text/csv")
