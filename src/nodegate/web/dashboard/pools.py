"""The overview's pools, each with a table of its nodes. A large fleet shows only the most urgent ones, and links to the rest."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from heapq import nsmallest

from nicegui import ui

from nodegate.base.text.formats import plural, span
from nodegate.views.models import PoolRow
from nodegate.web.dashboard.elements import ROOT, link, node_page, subject_page, tag
from nodegate.web.dashboard.formats import percent
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Table, sort_key
from nodegate.web.dashboard.hub import LiveData
from nodegate.web.dashboard.summaries import GROUPS, Row, group_of, hit_rate, urgency
from nodegate.web.dashboard.tables import ERROR_RATE, LAG, NODE_LATENCY, NODE_STATE, SHARE

MAX_POOLS = 6
MAX_NODES = 8
"""Nodes listed per pool."""
COLUMNS = (
    Column("id", "Node", href=lambda row: node_page(row["id"])),
    NODE_STATE,
    Column("reasons", "Details", "reasons", text=lambda row: "; ".join(row["reasons"])),
    LAG,
    NODE_LATENCY,
    ERROR_RATE,
    SHARE,
)


def pool_cards(frame: Frame) -> None:
    box = ui.element("div")
    with ui.element("p").classes("more") as more:
        others = link("", f"{ROOT}/nodes?nodes-sort=pool")
    cards: dict[str, _PoolCard] = {}

    def show(data: LiveData) -> None:
        shown = data.pools[:MAX_POOLS]
        if [pool.name for pool, _ in shown] != list(cards):
            box.clear()
            cards.clear()
            with box:
                cards.update({pool.name: _PoolCard(frame, pool.name) for pool, _ in shown})
        for pool, rows in shown:
            hits = hit_rate(cache for cache in data.caches.pools if cache.pool == pool.name)
            cards[pool.name].show(pool, rows, hits)
        more.set_visibility(len(data.pools) > MAX_POOLS)
        others.set_text(f"Show the nodes of all {len(data.pools):,} pools")

    frame.on_update(show)


def pool_text(pool: PoolRow, hits: float | None) -> str:
    """The line beside a pool's name. `hits` is the hit rate of its caches."""
    nodes = plural(pool.nodes, "node")
    parts = list(pool.kinds)
    if pool.chain_name:
        parts.append(pool.chain_name)
    if pool.serving is None or not pool.nodes:
        parts.append(nodes)
    else:
        parts.append(f"{pool.serving:,} of {nodes} serving")
    if pool.height is not None:
        # In steps of 10 seconds, so that the text does not change at each update.
        age = (pool.height_age_seconds or 0) // 10 * 10
        height = f"height {pool.height:,}"
        if age:
            height += f" ({span(age)} ago)"
        parts.append(height)
    if pool.step_seconds is not None:
        parts.append(f"block time {span(pool.step_seconds)}")
        if pool.max_lag is not None:
            parts.append(f"lag limit {pool.max_lag:,}")
    if hits is not None:
        parts.append(f"cache hit rate {percent(hits)}")
    return " · ".join(parts)


class _PoolCard:
    def __init__(self, frame: Frame, name: str) -> None:
        self._zone = frame.zone
        page = subject_page(f"pool/{name}")
        with ui.element("section").classes("card pool") as box:
            box.props["aria-label"] = f"Pool {name}"
            with ui.element("div").classes("card-head"):
                with tag("h2"):
                    link(name, page)
                self._text = ui.label("").classes("soft about")
                with ui.element("div").classes("counts"):
                    self._counts = {group: tag("span").classes(f"dot s-{group}") for group in GROUPS}
            with ui.element("div").classes("tablebox"):
                self._table = Table(f"Nodes of pool {name}")
            self._table.props["columns"] = [column.props(None) | {"sorts": False} for column in COLUMNS]
            with ui.element("p").classes("more") as self._more:
                self._all = link("", page)

    def show(self, pool: PoolRow, rows: Sequence[Row], hits: float | None) -> None:
        self._text.set_text(pool_text(pool, hits))
        counts = Counter(map(group_of, rows))
        for group, label in self._counts.items():
            label.set_text(f"{counts[group]:,} {group}")
            label.set_visibility(counts[group] > 0)
        first = nsmallest(MAX_NODES, rows, key=lambda row: (urgency(row), sort_key(row["id"])))
        self._table.show(
            [
                {name: value for column in COLUMNS for name, value in column.cells(row, self._zone).items()}
                for row in first
            ]
        )
        self._more.set_visibility(len(rows) > MAX_NODES)
        self._all.set_text(f"Show all {len(rows):,} nodes of {pool.name}")
