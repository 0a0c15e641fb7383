"""The rows of each pane: selection, order and text of the cells. Pure."""

from __future__ import annotations

import textwrap
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any

from rich.text import Text

from nodegate.base.text.formats import plural
from nodegate.base.text.natural_order import natural
from nodegate.cli.shared.fleet import STYLES, status_text
from nodegate.cli.shared.output import NONE, SEVERITIES, ago, clean
from nodegate.cli.top.feed import TopData, client_key
from nodegate.model import Intent, Status
from nodegate.views.models import StatusDocument

MAX_ROWS = 200
"""Row limit per pane; sort or filter to see the others. A table of thousands takes seconds to update."""
CELL_PADDING = 2
MIN_TEXT_WIDTH = 16
PREFERRED_TEXT_WIDTH = 36
"""Preferred width of a pane's free-text column, such as a node's reasons. Other columns are dropped to reach it."""
MAX_TEXT_LINES = 2
_WORST = {Status.DOWN: 0, Status.UNKNOWN: 1, Status.DEGRADED: 2, Status.UP: 3}


@dataclass(frozen=True, slots=True, kw_only=True)
class Column:
    """A table column of `nodegate top`. `show` renders a row's cell. `order` returns a row's sort key, and is None if
    the column cannot be sorted. `descending` puts the largest value first."""

    title: str
    show: Callable[[Any, TopData], Text]
    order: Callable[[Any, TopData], Any] | None = None
    descending: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Pane:
    """The definition of one table of `nodegate top`.

    `key` returns a row's id, and `search_text` the text that the filter searches. On a narrow screen, the columns named
    in `spare` are dropped, in order. If `detail` is set, the last column is free text that wraps. When that text is cut
    off in the selected row, the result of `detail` is shown below the table.
    """

    id: str
    title: str
    rows: Callable[[TopData], Sequence[Any]]
    key: Callable[[Any], str]
    search_text: Callable[[Any], str]
    columns: tuple[Column, ...]
    empty: str
    detail: Callable[[Any], str] | None = None
    spare: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class VisibleRows:
    """The ids (`keys`) and cells of the rows that a table shows, in order. `hidden` is the number of rows that the
    filter removed, and `more` the number that exceeded MAX_ROWS."""

    keys: tuple[str, ...]
    cells: tuple[tuple[Text, ...], ...]
    hidden: int
    more: int


@dataclass(frozen=True, slots=True, kw_only=True)
class FittedRows:
    """Table rows fitted to the screen. `keys` are the rows' ids, and `truncated` the ids of rows whose text was cut
    off. `widths` has each column's width by its title, and `heights` each row's height in lines."""

    keys: tuple[str, ...]
    widths: Mapping[str, int]
    cells: tuple[tuple[Text, ...], ...]
    heights: tuple[int, ...]
    truncated: frozenset[str]


def sortable(pane: Pane) -> tuple[int, ...]:
    return tuple(index for index, column in enumerate(pane.columns) if column.order is not None)


def visible_rows(pane: Pane, data: TopData, *, sort: int, reverse: bool, filter_text: str) -> VisibleRows:
    """Select the rows of `pane` that contain `filter_text`, ignoring case. They are sorted by the column at the index
    `sort`, and ties by row id."""
    everything = pane.rows(data)
    needle = filter_text.casefold().strip()
    rows = [row for row in everything if not needle or needle in pane.search_text(row).casefold()]
    column = pane.columns[sort]
    if column.order is not None:
        order = column.order
        rows.sort(key=lambda row: natural(pane.key(row)))
        # Unknown values come last in either order.
        known = [row for row in rows if order(row, data) is not None]
        unknown = [row for row in rows if order(row, data) is None]
        known.sort(key=lambda row: order(row, data), reverse=column.descending != reverse)
        rows = known + unknown
    return VisibleRows(
        keys=tuple(pane.key(row) for row in rows[:MAX_ROWS]),
        cells=tuple(tuple(column.show(row, data) for column in pane.columns) for row in rows[:MAX_ROWS]),
        hidden=len(everything) - len(rows),
        more=max(0, len(rows) - MAX_ROWS),
    )


def fit_rows(pane: Pane, rows: VisibleRows, *, width: int, sort: int) -> FittedRows:
    """Fit the rows into `width` terminal columns. The column `sort` is never dropped."""
    titles = [column.title for column in pane.columns]
    columns = {title: [cells[index] for cells in rows.cells] for index, title in enumerate(titles)}
    widths = {
        title: max([len(title), *(cell.cell_len for cell in cells)]) for title, cells in columns.items()
    }
    last = titles[-1]
    text_width = widths[last]
    if pane.detail is not None:
        widths[last] = min(text_width, PREFERRED_TEXT_WIDTH)

    def unused() -> int:
        return width - sum(widths.values()) - CELL_PADDING * len(widths)

    for title in pane.spare:
        if unused() < 0 and title != titles[sort]:
            del widths[title], columns[title]
    if pane.detail is not None:
        widths[last] = min(text_width, max(MIN_TEXT_WIDTH, widths[last] + unused()))
        columns[last] = [_wrapped(cell, widths[last]) for cell in columns[last]]
    texts = [cell.plain for cell in columns[last]]
    return FittedRows(
        keys=rows.keys,
        widths=widths,
        cells=tuple(zip(*columns.values(), strict=True)),
        heights=tuple(text.count("\n") + 1 for text in texts),
        truncated=frozenset(key for key, text in zip(rows.keys, texts, strict=True) if text.endswith("…")),
    )


def _wrapped(cell: Text, width: int) -> Text:
    if cell.cell_len <= width:
        return cell
    return Text(
        "\n".join(textwrap.wrap(cell.plain, width, max_lines=MAX_TEXT_LINES, placeholder="…")), cell.style
    )


def detail(pane: Pane, data: TopData, key: str | None) -> str:
    """The detail text of the row `key`; empty if the row is gone or has none."""
    row = next((row for row in pane.rows(data) if pane.key(row) == key), None)
    if row is None or pane.detail is None:
        return ""
    return clean(pane.detail(row)).replace("\n", " ")


def head(data: TopData, url: str) -> Text:
    """A two-line summary of the gateway, plus a third line if there is a problem."""
    status = data.status
    counts = {one: sum(row.status is one for row in data.nodes) for one in Status}
    good = status.state == "ok"
    style = "green" if good else "bold red"
    request_rate = ""
    if data.rates:
        request_rate = f"{sum(data.rates.values()):,.0f} requests/s"
    text = Text.assemble(
        ("nodegate ", "bold"),
        (status.state, style),
        f"  {clean(url)}  ",
        (request_rate, "bold"),
        _websockets(status),
        "\n",
        f"{plural(len(data.nodes), 'node')}: ",
    )
    for one in (Status.UP, Status.DEGRADED, Status.DOWN, Status.UNKNOWN):
        text.append(f"{counts[one]} {one.value}  ", STYLES[one] if counts[one] else "dim")
    for pool in status.pools[:2]:
        text.append(f" {clean(pool.name)} at {_count(pool.height)}")
    if len(status.pools) > 2:
        text.append(f" and {plural(len(status.pools) - 2, 'pool')} more")
    if status.withheld:
        text.append(f"  {plural(status.withheld, 'change')} withheld", "yellow")
    if status.faults:
        more = ""
        if len(status.faults) > 1:
            more = f" (and {len(status.faults) - 1} more)"
        text.append("\n").append_text(_plain(f"! {status.faults[0]}{more}", "bold red"))
    return text


def _websockets(status: StatusDocument) -> str:
    open_ = None
    if status.subscriptions is not None:
        open_ = status.subscriptions.open
    if open_ is not None and open_.websockets:
        return f"  {open_.websockets:,} WebSockets"
    return ""


def _plain(text: str | None, style: str = "") -> Text:
    if text:
        return Text(clean(text).replace("\n", " "), style)
    return Text(NONE, style)


def _count(value: float | None) -> str:
    if value is None:
        return NONE
    return f"{value:,.0f}"


def _text_column(
    title: str,
    show: str | Callable[[Any], str | None],
    order: str | Callable[[Any], Any] | None = None,
    *,
    style: str = "",
    descending: bool = False,
) -> Column:
    """A text column from an attribute name or a function; sorted by its values, or by `order`."""
    get = attrgetter(show) if isinstance(show, str) else show
    return Column(
        title=title,
        show=lambda row, _: _plain(get(row), style if get(row) else ""),
        order=_by(order or show),
        descending=descending,
    )


def _number_column(title: str, name: str, style: str = "", *, descending: bool = True) -> Column:
    get = attrgetter(name)

    def show(row: Any, _: TopData) -> Text:
        value = get(row)
        return Text(_count(value), style if value else "", justify="right")

    return Column(title=title, show=show, order=_by(get), descending=descending)


def _rate_column(rate: Callable[[Any, TopData], float | None]) -> Column:
    def show(row: Any, data: TopData) -> Text:
        value = rate(row, data)
        if value is None:
            return Text(NONE, justify="right")
        return Text(f"{value:,.1f}", justify="right")

    return Column(title="REQ/S", show=show, order=rate, descending=True)


def _by(key: str | Callable[[Any], Any]) -> Callable[[Any, TopData], Any]:
    get = attrgetter(key) if isinstance(key, str) else key

    def order(row: Any, _: TopData) -> Any:
        value = get(row)
        if isinstance(value, str):
            return natural(value)
        return value

    return order


NODES = Pane(
    id="nodes",
    title="Nodes",
    rows=lambda data: data.nodes,
    key=lambda row: row.id,
    search_text=lambda row: " ".join(
        (row.id, row.alias or "", row.pool, row.kind, row.status, row.intent, *row.reasons)
    ),
    empty="no nodes; add one with `nodegate nodes add URL`",
    detail=lambda row: f"{row.id}: {'; '.join(row.reasons)}" if row.reasons else "",
    spare=("TIER", "SINCE", "HEIGHT", "POOL", "ERRORS", "MS", "REQ/S", "LAG"),
    columns=(
        _text_column("NODE", "id"),
        Column(
            title="STATUS",
            show=lambda row, data: status_text(row),
            order=lambda row, data: (_WORST[row.status], row.intent is Intent.SERVE),
        ),
        _text_column("POOL", "pool"),
        _number_column("TIER", "tier", descending=False),
        _number_column("HEIGHT", "height"),
        _number_column("LAG", "lag", "yellow"),
        _number_column("MS", "latency_ms"),
        _rate_column(lambda row, data: data.rates.get(row.id)),
        _number_column("ERRORS", "errors", "red"),
        _text_column("SINCE", lambda row: ago(row.since), "since", descending=True),
        Column(title="REASONS", show=lambda row, data: _plain("; ".join(row.reasons))),
    ),
)
METHODS = Pane(
    id="methods",
    title="Methods",
    rows=lambda data: data.methods,
    key=lambda row: f"{row.kind} {row.method}",
    search_text=lambda row: f"{row.kind} {row.method}",
    empty="no method is counted yet; only pools with a policy count them",
    columns=(
        _text_column("METHOD", "method"),
        _text_column("KIND", "kind"),
        _rate_column(lambda row, data: row.rate),
        _number_column("REQUESTS", "requests"),
        _number_column("4XX", "errors", "yellow"),
        _number_column("5XX", "failures", "red"),
    ),
)
CLIENTS = Pane(
    id="clients",
    title="Clients",
    rows=lambda data: data.clients,
    key=client_key,
    search_text=lambda row: f"{client_key(row)} {'banned' if row.banned_until else ''}",
    empty="no clients are tracked: no recent requests, all are exempt, or no pool has a policy",
    columns=(
        _text_column("CLIENT", "client"),
        _text_column("KIND", "kind"),
        _number_column("COST/MIN", "cost_1m"),
        _number_column("REQUESTS", "requests"),
        _number_column("IN 10 S", "rate_10s"),
        _number_column("AT ONCE", "concurrent"),
        _number_column("REFUSED", "refused", "red"),
        # Day and minute (UTC) only, to fit 80 columns.
        _text_column(
            "BANNED",
            lambda row: (at := row.banned_until) and f"{at[5:10]} {at[11:16]}",
            "banned_until",
            style="bold red",
            descending=True,
        ),
        _text_column(
            "OPEN",
            lambda row: row.open and row.open.text,
            lambda row: row.open and row.open.total,
            descending=True,
        ),
    ),
)
EVENTS = Pane(
    id="events",
    title="Events",
    rows=lambda data: data.events,
    key=lambda row: f"{row.id:020d}",
    search_text=lambda row: f"{row.kind} {row.severity} {row.subject} {row.text}",
    empty="nothing has happened",
    detail=lambda row: row.text,
    columns=(
        _text_column("TIME", lambda row: row.at[11:19], "id", descending=True),
        Column(
            title="KIND", show=lambda row, data: _plain(row.kind, SEVERITIES[row.severity]), order=_by("kind")
        ),
        Column(title="WHAT", show=lambda row, data: _plain(row.text)),
    ),
)
POOLS = Pane(
    id="pools",
    title="Pools",
    rows=lambda data: data.status.pools,
    key=lambda row: row.name,
    search_text=lambda row: f"{row.name} {' '.join(row.kinds)}",
    empty="there is no pool yet",
    spare=("KIND", "UNKNOWN", "HEIGHT"),
    columns=(
        _text_column("POOL", "name"),
        Column(title="KIND", show=lambda row, data: _plain(", ".join(row.kinds))),
        _number_column("SERVING", "serving", descending=False),
        _number_column("STANDBY", "standby"),
        _number_column("NODES", "nodes"),
        _number_column("DEGRADED", "degraded", "yellow"),
        _number_column("DOWN", "down", "red"),
        _number_column("UNKNOWN", "unknown"),
        _number_column("HEIGHT", "height"),
    ),
)
PANES = (NODES, METHODS, CLIENTS, EVENTS, POOLS)
DEFAULT_SORT: Mapping[str, int] = {"nodes": 1, "methods": 3, "clients": 2, "events": 0, "pools": 0}
"""The index of each pane's initial sort column. Unhealthy nodes, much-used methods, the costliest clients and the
newest events come first."""
