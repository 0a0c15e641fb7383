"""Nodes: status and traffic of all nodes, with controls for intent and weight."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from nodegate.model import Instant, Intent
from nodegate.monitoring.history import HEIGHT, LATENCY
from nodegate.settings.labels import format_labels
from nodegate.web.dashboard.dialogs import ask_change
from nodegate.web.dashboard.elements import ROOT, card, link, node_page
from nodegate.web.dashboard.formats import height_age, spark, window
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid, RowAction
from nodegate.web.dashboard.summaries import group_of
from nodegate.web.dashboard.tables import ERROR_RATE, LAG, NODE_LATENCY, NODE_STATE, SHARE, providers_card

STATUSES = {
    **{name: name.capitalize() for name in ("all", "down", "degraded", "unknown", "up", "standby")},
    Intent.DRAIN.value: "Draining",
}
SPARKLINE_POINTS = 60


def _columns(frame: Frame) -> tuple[Column, ...]:
    clock = frame.context.clock
    history = frame.context.history

    def line(name: str, row: Mapping[str, Any]) -> tuple[str, str]:
        # Round down to the history's step of 30 seconds, so that the line is not sent again at each update.
        until = Instant(clock.now() // 30 * 30)
        since = window(frame.context.snapshot().started_at, until)
        points = history.node_series(row["id"], name, since=since, points=SPARKLINE_POINTS)
        return spark(points, since, until), f"{name} of {row['id']} in the last hour"

    return (
        Column(
            "id",
            "Node",
            key="id",
            href=lambda row: node_page(row["id"]),
            under=lambda row: "; ".join(row["reasons"]),
        ),
        NODE_STATE,
        Column("pool", "Pool", key=lambda row: (row["pool"], row["id"]), under=_kind_and_labels, extra=True),
        Column(
            "height_text",
            "Height",
            "count",
            text="height",
            key="height",
            line=partial(line, HEIGHT),
            under=lambda row: height_age(row, clock.now()),
            ages=True,
        ),
        LAG,
        replace(NODE_LATENCY, line=partial(line, LATENCY)),
        ERROR_RATE,
        SHARE,
        Column("weight", "Weight", "number", key="weight", extra=True),
        Column("requests_text", "Requests", "count", text="requests", key="requests", extra=True),
    )


async def build(frame: Frame) -> None:
    with card("All nodes"):
        grid = Grid(
            frame,
            "Nodes",
            "node",
            _columns(frame),
            key="id",
            sort=("state", False),
            search_text=lambda row: (
                f"{row['id']} {row['alias']} {row['url']} {_kind_and_labels(row)} {row['pool']} {row['status']} {' '.join(row['reasons'])}"
            ),
            act=lambda row: RowAction("Change", f"Change {row['id']}", partial(ask_change, frame, row)),
            empty="No nodes yet.",
        )
        chosen = grid.choice("status", STATUSES, "Status")
        if frame.may_write:
            with grid.tools:
                link("Add a node", f"{ROOT}/add").classes("main last")
    providers_card(frame)
    grid.row_filter = lambda row: _is_chosen(chosen(), row)
    frame.on_update(lambda data: grid.show(data.rows.values()))


def _kind_and_labels(row: Mapping[str, Any]) -> str:
    return ", ".join(filter(None, (row["kind"], format_labels(row["labels"]))))


def _is_chosen(choice: str, row: Mapping[str, Any]) -> bool:
    """Return True if the node matches the status filter; nodes being removed count as draining."""
    drains = row["intent"] is not Intent.SERVE
    return choice in ("all", row["status"], group_of(row)) or (choice == Intent.DRAIN.value and drains)
