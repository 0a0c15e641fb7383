"""Cache: hit rates, sizes, and the calls and money saved."""

from __future__ import annotations

from nicegui import ui

from nodegate.core.views.cache import format_size
from nodegate.web.api.cache import read_summary
from nodegate.web.dashboard.elements import card, error_line, note
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid
from nodegate.web.dashboard.hub import UPDATE_INTERVAL

COLUMNS = (
    Column("pool", "Pool", key="pool"),
    Column("cache", "Cache", key="cache"),
    Column("rate", "Hit rate", "number", text=lambda row: row.hit_rate or "-"),
    Column("hits", "Calls saved", "count", key="hits"),
    Column("money", "Money saved", "number", text=lambda row: row.money or "-"),
    Column("entries", "Entries", "count", key="entries", extra=True),
    Column("bytes", "Size", "number", key="bytes", text=lambda row: format_size(row.bytes)),
)


async def build(frame: Frame) -> None:
    fault = error_line()
    with card("Caches"):
        grid = Grid(
            frame, "Caches", "cache", COLUMNS, sort=("pool", False), empty="Nothing has been cached yet."
        )
        note(
            "The head cache holds recent data in memory. The persistent cache holds finalized data across restarts."
        )
        state = note()

    async def refresh() -> None:
        caches = await read_summary(frame.context)
        line = f"Persistent cache: {caches.persistent_text}"
        is_faulty = caches.persistent is not None and caches.persistent.fault is not None
        fault.set_text(line if is_faulty else "")
        state.set_text("" if is_faulty else line)
        grid.show(caches.pools)

    await refresh()
    ui.timer(2 * UPDATE_INTERVAL, refresh, immediate=False)
