"""Terminal output: tables that fit any width, and prompts. Also re-exports the functions of the module `plain`."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, TypeVar

import typer
from pydantic import TypeAdapter, ValidationError
from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderableType, RenderResult
from rich.padding import Padding
from rich.segment import Segment
from rich.table import Table
from rich.text import Text

from nodegate.base.text.formats import span
from nodegate.cli.shared.plain import clean as clean  # noqa: PLC0414
from nodegate.cli.shared.plain import json_text as json_text  # noqa: PLC0414
from nodegate.cli.shared.plain import note as note  # noqa: PLC0414
from nodegate.cli.shared.plain import print_json as print_json  # noqa: PLC0414
from nodegate.errors import Unsafe

SEVERITIES: Mapping[str, str] = {"info": "dim", "warning": "yellow", "critical": "bold red"}
NONE = "-"


class Screen(Console):
    """A console that replaces control characters in the text it prints."""

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        for text, style, control in super().render(renderable, options):
            yield Segment(text if control else clean(text), style, control)


def console() -> Console:
    """Console for standard output. Only a terminal wraps lines, so that `grep` sees whole rows."""
    if sys.stdout.isatty():
        return Screen(highlight=False)
    return Screen(highlight=False, width=4096)


def cell(value: object) -> Text:
    """A table cell that is never parsed as markup; a Text is returned unchanged, with its colours."""
    if isinstance(value, Text):
        return value
    return Text(NONE if value is None or value == "" else clean(str(value)))


def facts_table(facts: Mapping[str, object]) -> Table:
    """A table with one name and value per row; None is shown as a dash."""
    table = Table(box=None, pad_edge=False, show_header=False)
    table.add_column(style="bold", no_wrap=True)
    table.add_column(overflow="fold")
    for name, value in facts.items():
        table.add_row(name, cell(value))
    return table


def table(
    names: Sequence[str],
    rows: Iterable[Sequence[object]],
    *,
    right: Collection[str] = (),
    fold: str | None = None,
) -> Table:
    """A table with the headings `names`. The columns named in `right` are right-aligned, and only the column named
    `fold` wraps."""
    made = Table(box=None, pad_edge=False, header_style="bold")
    for name in names:
        justify: Literal["left", "right"] = "right" if name in right else "left"
        overflow: Literal["fold", "ellipsis"] = "fold" if name == fold else "ellipsis"
        made.add_column(name, justify=justify, no_wrap=name != fold, overflow=overflow)
    for row in rows:
        made.add_row(*map(cell, row))
    return made


def ago(moment: str | None) -> str | None:
    """Format the time since an ISO 8601 timestamp."""
    if moment is None:
        return None
    then = datetime.fromisoformat(moment).timestamp()
    return span(time.time() - then)


def number(value: int | None) -> str | None:
    """Format with thousands separators."""
    if value is None:
        return None
    return f"{value:,}"


def latency(milliseconds: float | None) -> str | None:
    """Format milliseconds, with one decimal below 100."""
    if milliseconds is None:
        return None
    if milliseconds < 100:
        return f"{milliseconds:.1f} ms"
    return f"{milliseconds:.0f} ms"


def ask(question: str, kind: Any, default: str | None = None) -> Any:
    """Prompt for a value that pydantic validates as `kind`. Raises Abort at end of input."""

    def value(text: str) -> Any:
        try:
            return TypeAdapter(kind).validate_python(text.strip())
        except ValidationError as error:
            message = error.errors()[0]["msg"].removeprefix("Value error, ")
            raise typer.BadParameter(message) from None

    return typer.prompt(question, default=default, value_proc=value, err=True)


def is_interactive() -> bool:
    """True if a user at a terminal can be prompted. Scripts are never prompted."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def confirm() -> None:
    """Prompt for confirmation. Raises Unsafe unless the user confirms."""
    if not typer.confirm("go on?", err=True):
        raise Unsafe("nothing is changed")


R = TypeVar("R")
Columns = dict[str, Callable[[R], object]]
"""By each column's heading, the function that returns a row's cell."""

GAP = "  "
MAX_STYLED_ROWS = 1000
"""Listings with more rows are printed without colours, for speed: they are read with `grep` or `less`."""


class Listing:
    """A table that adapts to the terminal's width. `names` are its headings, and Text cells keep their colours.

    If the table is too wide, the columns named in `below` are first printed under their rows. Then those named in
    `spare` are dropped, in order. The remaining columns are never truncated, because users copy their values.
    """

    def __init__(
        self,
        names: Sequence[str],
        rows: Iterable[Sequence[object]],
        *,
        right: Collection[str] = (),
        below: Sequence[str] = (),
        spare: Sequence[str] = (),
    ) -> None:
        self._names = names
        self._right = right
        self._below = below
        self._spare = spare
        self._rows = tuple(rows)
        self._texts = [tuple(map(_plain, row)) for row in self._rows]
        columns = zip(names, *self._texts, strict=True)
        self._widths = {column[0]: max(map(cell_len, column)) for column in columns}

    @classmethod
    def of(cls, rows: Iterable[R], columns: Columns[R], **layout: Sequence[str]) -> Listing:
        """A listing with one line for each of the `rows`. `layout` may have `right`, `below` and `spare`."""
        return cls(tuple(columns), ([show(row) for show in columns.values()] for row in rows), **layout)

    def __len__(self) -> int:
        return len(self._rows)

    def __rich_console__(self, screen: Console, options: ConsoleOptions) -> RenderResult:
        inline = self._inline_columns(options.max_width)
        below = [name for name in self._below if name in self._names and name not in inline]
        yield self._line({name: Text(name, "bold") for name in inline})
        for row, texts in zip(self._rows, self._texts, strict=True):
            cells = {
                name: value if isinstance(value, Text) else Text(text)
                for name, value, text in zip(self._names, row, texts, strict=True)
            }
            yield self._line({name: cells[name] for name in inline})
            for name in below:
                if cells[name].plain != NONE:
                    label = f"{name.lower()}: " if len(below) > 1 else ""
                    yield Padding(Text.assemble(label, cells[name]), (0, 0, 0, len(GAP)), expand=False)

    def lines(self) -> Iterator[str]:
        """One plain line per row, without colours; about 100 times faster than rendering."""
        pads = [str.rjust if name in self._right else str.ljust for name in self._names]
        for texts in (self._names, *self._texts):
            parts = (
                pad(text, width) for pad, text, width in zip(pads, texts, self._widths.values(), strict=True)
            )
            yield GAP.join(parts).rstrip()

    def _inline_columns(self, width: int) -> list[str]:
        """The columns that fit side by side in `width`."""
        names = list(self._names)
        for name in (*self._below, *self._spare):
            if sum(self._widths[each] + len(GAP) for each in names) - len(GAP) <= width:
                break
            if name in names:
                names.remove(name)
        return names

    def _line(self, cells: Mapping[str, Text]) -> Text:
        parts = []
        for name, text in cells.items():
            blanks = " " * (self._widths[name] - text.cell_len)
            if name in self._right:
                parts.append(Text.assemble(blanks, text))
            else:
                parts.append(Text.assemble(text, blanks))
        line = Text(GAP).join(parts)
        line.rstrip()
        return line


def show(listing: Listing) -> None:
    """Print a listing: fitted to the terminal, or as plain lines if it is piped or very long."""
    screen = console()
    if screen.is_terminal and len(listing) <= MAX_STYLED_ROWS:
        screen.print(listing)
        return
    for line in listing.lines():
        print(line)


def _plain(value: object) -> str:
    """Format a value on one line, without control characters."""
    if value is None:
        return NONE
    return clean(str(value)).replace("\n", " ") or NONE
