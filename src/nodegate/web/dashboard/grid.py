"""Tables that are sorted, filtered and paged on the server, so that a page of a large fleet loads only the visible rows.
Only changes are sent. Filter, order and choices are kept in the page's URL, for "back", "reload" and shared links."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from heapq import nlargest, nsmallest
from pathlib import Path
from typing import Any, Literal, NamedTuple

from nicegui import events, ui
from nicegui.element import Element

from nodegate.base.memo import fleet_cache
from nodegate.base.text.formats import plural
from nodegate.model import Instant
from nodegate.web.dashboard.elements import button, dropdown, enable
from nodegate.web.dashboard.formats import UTC_ZONE, Zone, number
from nodegate.web.dashboard.frame import Frame

MINUTE = 60.0
PAGE_SIZE = 25
"""Rows of one page of a table."""

Cell = Literal["text", "number", "count", "time", "link", "status", "reasons", "button", "code", "quotas"]
Read = str | Callable[[Any], Any]
"""A field name of a row (a document or a mapping), or a function of the row."""


@dataclass(frozen=True, slots=True)
class Column:
    """One column of a dashboard table.

    - `name`: identifies the column in the URL of a sorted table.
    - `text`: the displayed value. None shows the row's field `name`.
    - `key`: the sort key. None makes the column unsortable.
    - `under`: a caption below the value. With `ages`, the caption is the value's age.
    - `href`: the link target.
    - `line`: a sparkline with its label.
    - `meter`: a fraction to draw as a bar.
    - `warn`: highlights the value.
    - `extra`: the column is among the first to be hidden on a narrow screen.

    A cell of the type `quotas` has a list of bars, each with a `text`, a `width` and a CSS class `tone`.
    """

    name: str
    label: str
    cell: Cell = "text"
    _: KW_ONLY
    text: Read | None = None
    key: Read | None = None
    under: Read | None = None
    ages: bool = False
    href: Callable[[Any], str | None] | None = None
    line: Callable[[Any], tuple[str, str]] | None = None
    meter: Read | None = None
    warn: Callable[[Any], bool] | None = None
    extra: bool = False

    def props(self, order: str | None) -> dict[str, Any]:
        cell = "number" if self.cell == "count" else self.cell
        return {
            "name": self.name,
            "label": self.label,
            "cell": "link" if self.href else cell,
            "sorts": self.key is not None,
            "order": order,
            "extra": self.extra,
        }

    def cells(self, row: Any, zone: Zone) -> dict[str, Any]:
        value = read(row, self.text or self.name)
        if self.cell in _FORMATTERS:
            value = _FORMATTERS[self.cell](zone, value)
        fields = {self.name: value}
        if self.href is not None:
            fields["href"] = self.href(row)
        if self.under is not None:
            fields[f"{self.name}_under"] = under = read(row, self.under)
            fields[f"{self.name}_old"] = self.ages and bool(under)
        if self.line is not None:
            fields[f"{self.name}_line"], fields[f"{self.name}_line_text"] = self.line(row)
        if self.meter is not None:
            fields[f"{self.name}_meter"] = f"{read(row, self.meter) or 0:.0%}"
        if self.warn is not None:
            fields[f"{self.name}_warn"] = self.warn(row)
        return fields


_FORMATTERS: dict[str, Callable[[Zone, Any], str]] = {
    "count": lambda zone, value: number(value),
    "time": Zone.date,
    "reasons": lambda zone, value: zone.text(value or ""),
}


class RowAction(NamedTuple):
    """The button of a row; `label` is for screen readers."""

    text: str
    label: str
    press: Callable[[], Awaitable[object]]


class Table(Element, component=Path("assets") / "grid.js"):
    def __init__(self, label: str) -> None:
        super().__init__()
        self.props.update(label=label, columns=[], rows=[], kept={})

    def show(self, rows: list[dict[str, Any]]) -> None:
        """Send the formatted rows to the browser, if they have changed."""
        if rows != self.props["rows"]:
            self.props["rows"] = rows
            self.update()


class Grid:
    """A dashboard table that is sorted, filtered and paged on the server.

    - `label`: its name for screen readers.
    - `noun`: the word for one row, such as "node".
    - `key`: identifies a row. None uses the row's index.
    - `search_text`: returns the text of a row that the filter searches. None means no filter.
    - `act`: returns a row's button, or None. Read-only users get no buttons.
    """

    def __init__(
        self,
        frame: Frame,
        label: str,
        noun: str,
        columns: Sequence[Column],
        *,
        key: Read | None = None,
        sort: tuple[str, bool] | None = None,
        search_text: Callable[[Any], str] | None = None,
        act: Callable[[Any], RowAction | None] | None = None,
        empty: str = "No entries.",
    ) -> None:
        self._zone = frame.zone
        self._key = key
        self._act = act if frame.may_write else None
        self._columns = {column.name: column for column in columns}
        self._noun = noun
        self._name = label.lower().replace(" ", "-")
        self._default_sort = sort
        self._query = ui.context.client.request.query_params
        self._sort = self._requested_order() or sort
        self._search_text = search_text
        self._rows: list[Any] = []
        self._filter = self._query.get(self._name, "").strip().casefold()
        self._page = 0
        self._empty = empty
        self.row_filter: Callable[[Any], bool] | None = None
        self.tools = ui.element("div").classes("tools")
        with self.tools:
            if search_text is not None:
                typed = self._query.get(self._name, "")
                search = ui.input(label=f"Filter {noun}s", value=typed, on_change=self._filtered)
                search.props("outlined dense clearable debounce=250").classes("search")
        with ui.element("div").classes("tablebox"):
            self._table = Table(label)
        self._table.on("sort", self._sorted)
        self._table.on("act", self._pressed)
        with ui.element("div").classes("pager"):
            self._count = ui.label("").classes("soft")
            self._older = button("Previous", lambda: self._change_page(-1), label=f"Previous page of {label}")
            self._newer = button("Next", lambda: self._change_page(1), label=f"Next page of {label}")
            for turn in (self._older, self._newer):
                turn.set_visibility(False)
        self._update_columns()

    def choice(
        self, name: str, options: Mapping[str, str], label: str, on_change: Callable[[], object] | None = None
    ) -> Callable[[], str]:
        """Add a dropdown above the table, defaulting to the first option; returns a getter for the choice."""

        def changed(value: str | None) -> None:
            self._set_url_param(name, value or "")
            self._page = 0
            (on_change or self.refresh)()

        with self.tools:
            return dropdown(name, options, label, changed)

    def period(self, on_change: Callable[[], object]) -> Callable[[], tuple[Instant | None, Instant | None]]:
        """Add From and To inputs above the table; returns a getter for the range, with None for an empty input. The URL
        has them in UTC, for viewers in other zones."""
        zone = self._zone

        def field(name: str, label: str) -> ui.input:
            def changed(event: events.ValueChangeEventArguments[str | None]) -> object:
                at = zone.minute(event.value)
                self._set_url_param(name, "" if at is None else UTC_ZONE.field(at))
                self._page = 0
                return on_change()

            given = zone.field(UTC_ZONE.minute(self._query.get(name, "")))
            box = ui.input(label=label, value=given, on_change=changed).classes("time")
            return box.props("type=datetime-local outlined dense stack-label debounce=500")

        with self.tools:
            since = field("from", "From")
            until = field("to", "To")

        def chosen() -> tuple[Instant | None, Instant | None]:
            last = zone.minute(until.value)
            return zone.minute(since.value), None if last is None else Instant(last + MINUTE)

        return chosen

    def show(self, rows: Iterable[Any]) -> None:
        """Replace all rows, in any order."""
        self._rows = list(rows)
        self.refresh()

    def refresh(self) -> None:
        """Sort, filter and page the rows again, and send what changed."""
        chosen = [row for row in self._rows if self._matches(row)]
        pages = max(1, -(-len(chosen) // PAGE_SIZE))
        self._page = min(self._page, pages - 1)
        end = (self._page + 1) * PAGE_SIZE
        shown = [
            self._format_row(*each) for each in enumerate(self._first(chosen, end)[end - PAGE_SIZE : end])
        ]
        self._table.show(shown)
        self._show_count(len(chosen), pages)

    def _id(self, index: int, row: Any) -> Any:
        return index if self._key is None else read(row, self._key)

    def _format_row(self, index: int, row: Any) -> dict[str, Any]:
        fields: dict[str, Any] = {"id": self._id(index, row)}
        for column in self._columns.values():
            fields |= column.cells(row, self._zone)
        act = self._act(row) if self._act is not None else None
        if act is not None:
            fields |= {"act": act.text, "act_label": act.label}
        return fields

    def _first(self, rows: list[Any], count: int) -> list[Any]:
        """The first `count` rows in the chosen order. This avoids sorting up to 10,000 rows at each update."""
        if self._sort is None:
            return rows
        name, descending = self._sort
        key = self._columns[name].key
        assert key is not None
        first = nlargest if descending else nsmallest
        return first(count, rows, key=lambda row: sort_key(read(row, key)))

    def _show_count(self, count: int, pages: int) -> None:
        text = plural(count, self._noun) if count else self._empty
        if count != len(self._rows):
            text = f"{count:,} of {plural(len(self._rows), self._noun)}"
        if pages > 1:
            text += f", page {self._page + 1} of {pages}"
        self._count.set_text(text)
        for turn, on in ((self._older, self._page > 0), (self._newer, self._page < pages - 1)):
            turn.set_visibility(pages > 1)
            if on is ("disabled" in turn.props):
                enable(turn, on)

    def _matches(self, row: Any) -> bool:
        if self.row_filter is not None and not self.row_filter(row):
            return False
        return (
            not self._filter or self._search_text is None or self._filter in self._search_text(row).casefold()
        )

    def _update_columns(self) -> None:
        name, descending = self._sort or ("", False)
        order = "descending" if descending else "ascending"
        buttons = () if self._act is None else (Column("act", "Action", "button"),)
        self._table.props["columns"] = [
            column.props(order if column.name == name else None)
            for column in (*self._columns.values(), *buttons)
        ]
        self._table.update()

    def _filtered(self, event: events.ValueChangeEventArguments[str | None]) -> None:
        self._filter = str(event.value or "").strip().casefold()
        self._page = 0
        self._set_url_param(self._name, str(event.value or "").strip())
        self.refresh()

    def _sorted(self, event: events.GenericEventArguments) -> None:
        column = self._columns.get(str(event.args))
        if column is None or column.key is None:
            return
        descending = self._sort == (column.name, False)
        self._sort = (column.name, descending)
        self._page = 0
        self._set_url_param(
            f"{self._name}-sort",
            "" if self._sort == self._default_sort else f"{'-' * descending}{column.name}",
        )
        self._update_columns()
        self.refresh()

    def _requested_order(self) -> tuple[str, bool] | None:
        """The sort order in the URL: a column's name, prefixed with `-` for descending."""
        requested = self._query.get(f"{self._name}-sort", "")
        column = self._columns.get(requested.removeprefix("-"))
        if column is None or column.key is None:
            return None
        return (column.name, requested.startswith("-"))

    def _set_url_param(self, name: str, value: str) -> None:
        self._table.props["kept"] = {**self._table.props["kept"], name: value}
        self._table.update()

    async def _pressed(self, event: events.GenericEventArguments) -> None:
        """Run the row's action, unless its button has changed in the meantime."""
        for index, row in enumerate(self._rows):
            act = self._act(row) if self._act is not None else None
            if act is not None and [self._id(index, row), act.text] == event.args:
                await act.press()
                return

    def _change_page(self, by: int) -> None:
        self._page = max(0, self._page + by)
        self.refresh()


def read(row: Any, how: Read) -> Any:
    """Read a field of the row, or apply a function to it."""
    if callable(how):
        return how(row)
    return row[how] if isinstance(row, Mapping) else getattr(row, how)


@fleet_cache
def sort_key(value: Any) -> tuple[bool, Any]:
    """A sort key that puts unknown values below all others, and `node-10` after `node-9`."""
    if isinstance(value, tuple):
        return True, tuple(map(sort_key, value))
    if isinstance(value, str):
        return True, _natural_key(value)
    return (value is not None, 0 if value is None else value)


def _natural_key(text: str) -> tuple[str | int, ...]:
    """Split a string for natural sorting; the numbers are at odd indexes."""
    parts = re.split("([0-9]+)", text.casefold())
    return tuple(int(part[:99]) if index % 2 else part for index, part in enumerate(parts))
