"""Columns and tables shared by several pages: nodes, events, failed requests, traffic by method, and providers' costs.

Traffic by method comes from the end of the access log, because HAProxy counts by node and by method, but not by both."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from math import inf
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from nicegui import ui

from nodegate.errors import NodegateError, Unavailable
from nodegate.model import Instant
from nodegate.model.access_line import AccessLine
from nodegate.monitoring.telemetry.access_log import newest
from nodegate.monitoring.telemetry.events import Event
from nodegate.policy.controls import control_of
from nodegate.policy.limits import CLOSED_METHOD_RULES, remedy
from nodegate.views.costs import CostsDocument, costs_document
from nodegate.views.requests import RequestRow
from nodegate.web.api.requests import latest_requests
from nodegate.web.dashboard.elements import ROOT, button, card, link, node_page, search_page
from nodegate.web.dashboard.formats import ms, percent, state
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid
from nodegate.web.dashboard.hub import LiveData
from nodegate.web.dashboard.summaries import has_many_errors, urgency

NODE_STATE = Column("state", "Status", "status", text=state, key=lambda row: (*urgency(row), row["id"]))
LAG = Column("lag_text", "Lag", "count", text="lag", key="lag")
NODE_LATENCY = Column(
    "latency_text",
    "Latency",
    "number",
    key="latency_ms",
    text=lambda row: ms(None if row["latency_ms"] is None else row["latency_ms"] / 1000),
)
ERROR_RATE = Column(
    "errors",
    "Error rate",
    "number",
    key="error_rate",
    text=lambda row: percent(row["error_rate"]),
    warn=has_many_errors,
)
SHARE = Column(
    "share", "Traffic", "number", key="share", text=lambda row: percent(row["share"]), meter="share"
)

MAX_REQUESTS = 1000
"""Maximum number of requests in a table."""
COLUMNS = (
    Column(
        "time", "Time", "time", key="time", href=lambda row: search_page(row["id"]) if row["id"] else None,
        under=lambda row: f"latest of {row['count']:,}" if row["count"] > 1 else "",
    ),
    Column(
        "verdict", "Outcome", "status", key="verdict",
        under=lambda row: row["rule"] or (f"status {row['status']}" if row["status"] else ""),
    ),
    Column("client", "Client", "code", key="client"),
    Column("asked", "Request", "code", key="asked"),
    Column("reason", "Message to the client", "reasons"),
    Column("node", "Node", key="node", extra=True),
)  # fmt: skip


def event_key(event: Event) -> str:
    return f"{event.at} {event.kind} {event.subject} {event.text}"


def alert_caption(event: Event) -> str:
    """The event's caption, which names the alert that was merged into it; "" if there is none."""
    if "alert" in event.data:
        return f"triggered the alert {event.data['alert']}"
    return ""


def allow_link(frame: Frame, kind: str, rule: str | None, method: str | None, client: str) -> None:
    """Add a link to the policy change that would allow a request that `rule` has refused. Add nothing for read-only
    users, or if changing a single value would not allow it."""
    policies = frame.context.policies
    if not frame.may_write or rule is None or kind not in policies.kinds():
        return
    policy = policies.loaded(kind).policy
    if remedy(policy, rule, method=method, client=client) is not None:
        if rule in CLOSED_METHOD_RULES and method and (effect := control_of(policy, method)):
            ui.label(f"Warning: {method} controls the node: it {effect}.").classes("faults")
        query = urlencode({"kind": kind, "rule": rule, "method": method or "", "client": client})
        link("Allow it", f"{ROOT}/policy?{query}#change").classes("main")


def errors_card(frame: Frame, title: str, empty: str, of: str | None) -> None:
    """Add a card with the latest errors of the client, node or method `of`; None shows all errors."""
    with card(title):
        table = Grid(
            frame,
            "Errors",
            "error",
            COLUMNS,
            key=lambda row: f"{row['id']} {row['asked']}",
            sort=("time", True),
            empty=empty,
            search_text=lambda row: " ".join(
                str(row[name] or "") for name in ("client", "asked", "rule", "reason", "node")
            ),
        )
        note = ui.label("Reading the access log …").classes("soft")

        async def read() -> None:
            since, until = chosen()
            period = {"since": since or Instant(0.0), "until": until or Instant(inf)}
            try:
                directory = frame.context.directory
                found = await latest_requests(directory, of, limit=MAX_REQUESTS, unwell=True, **period)
            except NodegateError as error:
                note.set_text(str(error))
                return
            note.set_text("")
            table.show(group_errors(found.requests))

        chosen = table.period(read)
        with table.tools:
            button("Refresh", read)
        ui.timer(0, read, once=True)  # after the page has loaded: the log may be a gigabyte long


def group_errors(requests: Iterable[RequestRow]) -> list[dict[str, Any]]:
    """Group a client's identical errors into one row: the newest, with their `count`. `requests` are newest first."""
    groups: dict[tuple[str | None, ...], list[RequestRow]] = {}
    for row in requests:
        outcome = (row.verdict, row.rule, row.reason, row.node, str(row.status))
        key = (row.key or row.client, row.pool, row.asked, *outcome)
        groups.setdefault(key, []).append(row)
    return [
        {**dict(rows[0]), "client": rows[0].key or rows[0].client, "count": len(rows)}
        for rows in groups.values()
    ]


def read_methods(directory: Path, node_id: str) -> tuple[list[dict[str, Any]], str]:
    """One row per method that the node served recently, and a note with the period covered or why there is no log."""
    try:
        lines = list(newest(directory, all_attempts=True))
    except Unavailable:
        return [], "The access log is disabled (gateway.access_log)."
    calls: defaultdict[str, list[AccessLine]] = defaultdict(list)
    for line in lines:
        if line.node == node_id:
            calls[line.method or line.path or "unknown"].append(line)
    rows = [
        {
            "method": method,
            "requests": len(found),
            "failed": sum(line.verdict == "failed" or (line.status or 0) >= 500 for line in found),
            "mean": round(sum(line.total_ms or 0 for line in found) / len(found), 1),
        }
        for method, found in calls.items()
    ]
    return rows, (
        f"From the newest part of the access log, {lines[-1].time} to {lines[0].time}." if lines else ""
    )


def _count(name: str, label: str, index: int) -> Column:
    return Column(name, label, "number", text=lambda calls: calls.texts[index] or "-")


_COUNTS = (
    _count("today", "Calls today", 0),
    _count("this_month", "Calls this month", 1),
    _count("cost_today", "Cost today", 2),
    _count("cost_this_month", "Cost this month", 3),
)
_NODES = (
    Column("id", "Node", key="id", href=lambda node: node_page(node.id)),
    Column("pool", "Pool", key=lambda node: (node.pool, node.id), extra=True),
    *_COUNTS,
    Column("left", "Quota left", text=lambda node: ", ".join(quota.text for quota in node.quotas) or "-"),
)
_METHODS = (Column("id", "Method", text="method", key="method"), *_COUNTS)


def providers_card(frame: Frame) -> None:
    """All nodes behind providers; hidden if there are none."""
    _card(frame, "Providers", "node", _NODES, lambda document: document.nodes)


def calls_card(frame: Frame, node_id: str) -> None:
    def its(document: CostsDocument) -> Sequence[object]:
        return next((node.methods for node in document.nodes if node.id == node_id), ())

    _card(frame, "Provider usage by method", "method", _METHODS, its)


def _card(
    frame: Frame,
    title: str,
    noun: str,
    columns: tuple[Column, ...],
    rows: Callable[[CostsDocument], Sequence[object]],
) -> None:
    with card(title) as box:
        grid = Grid(frame, title, noun, columns)
    box.set_visibility(False)

    def show(data: LiveData) -> None:
        found = rows(costs_document(data.snapshot))
        box.set_visibility(bool(found))
        grid.show(found)

    frame.on_update(show)
