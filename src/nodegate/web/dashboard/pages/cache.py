"""Cache: hit rates, sizes, and the calls and money saved."""

from __future__ import annotations

from nodegate.views.cache import format_size
from nodegate.web.dashboard.elements import card, error_line, note
from nodegate.web.dashboard.formats import percent
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid
from nodegate.web.dashboard.hub import LiveData
from nodegate.web.dashboard.summaries import hit_rate

COLUMNS = (
    Column("pool", "Pool", key="pool"),
    Column("cache", "Cache", key="cache"),
    Column(
        "rate",
        "Hit rate",
        "number",
        text=lambda row: percent(hit_rate([row])),
        meter=lambda row: hit_rate([row]),
    ),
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

    def show(data: LiveData) -> None:
        caches = data.caches
        line = f"Persistent cache: {caches.persistent_text}"
        is_faulty = caches.persistent is not None and caches.persistent.fault is not None
        fault.set_text(line if is_faulty else "")
        state.set_text("" if is_faulty else line)
        grid.show(caches.pools)

    frame.on_update(show)
