"""Usage reports for API keys: their documents, reporting periods and CSV format. Days and months are in UTC."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterator, Sequence
from datetime import date, timedelta
from operator import attrgetter
from typing import Literal

from pydantic import BaseModel, ConfigDict, Field

from nodegate.errors import BadDocument
from nodegate.keys.definitions import first_retained_day
from nodegate.model.api_keys import next_month

Dimension = Literal["day", "key", "pool", "method"]
ALL_DIMENSIONS: tuple[Dimension, ...] = ("day", "key", "pool", "method")
DIMENSIONS: tuple[Dimension, ...] = ("day", "key", "method")
"""The columns by which a usage report is grouped by default."""
BILL_DIMENSIONS: tuple[Dimension, ...] = ("key", "pool", "method")
"""The columns by which the usage report for a calendar month is grouped by default."""

LAST_MONTH = "last"

_MONTH = re.compile(r"[1-9][0-9]{3}-(0[1-9]|1[0-2])")


# This base class duplicates `models.View`, because importing that large module would slow the start of `nodegate keys`.
class _View(BaseModel):
    model_config = ConfigDict(frozen=True, extra="ignore")


class UsageRow(_View):
    """Calls that were served, and their cost. A field is null if the usage is not grouped by it."""

    day: date | None = None
    key: str | None = None
    pool: str | None = Field(None, description="also null for usage that was counted without its pool")
    method: str | None = None
    calls: int
    units: int
    notifications: int = Field(0, description="sent to the subscriptions that the method has opened")


class UsageDocument(_View):
    """The usage of the whole cluster from one day to another, both included, in UTC."""

    since: date
    until: date
    by: tuple[Dimension, ...]
    rows: tuple[UsageRow, ...]
    incomplete: tuple[str, ...] = Field((), description="why usage may be missing; empty if none is")


def month_period(text: str, today: date) -> tuple[date, date]:
    """The first and last day of a month such as `2030-01`, or of `LAST_MONTH`. Raises BadDocument."""
    if text == LAST_MONTH:
        last = today.replace(day=1) - timedelta(1)
        return last.replace(day=1), last
    if not _MONTH.fullmatch(text):
        raise BadDocument.at(
            "request", f"{text!r} is not a month: write {today:%Y-%m}, or {LAST_MONTH}", key="month"
        )
    first = date.fromisoformat(f"{text}-01")
    oldest = first_retained_day(today)
    if not oldest <= first <= today:
        message = f"there is no usage for {text}: it is kept from {oldest:%Y-%m} to {today:%Y-%m}"
        raise BadDocument.at("request", message, key="month")
    return first, next_month(first) - timedelta(1)


def usage_csv(usage: UsageDocument, *, notifications: bool = False) -> str:
    """Format a usage report as CSV. A column with the number of subscription notifications is added if `notifications`
    is true, or if the report is grouped by pool.

    Names of keys, pools and methods that a spreadsheet would convert, such as `007`, `TRUE` or `mar-1`, get a leading
    apostrophe. Formulas need no escaping, because no valid name begins like one.
    """
    columns = [*usage.by, "calls", "units"]
    rows = usage.rows
    if notifications or "pool" in usage.by:
        columns.append("notifications")
    else:
        rows = tuple(row for row in rows if row.calls)
    text = io.StringIO()
    writer = csv.writer(text)
    writer.writerow(columns)
    writer.writerows(zip(*(_column(rows, name) for name in columns), strict=True))
    return text.getvalue()


_CONVERTED = re.compile(
    r"(?i)[^a-z_].*|true|false|(?:jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?"
    r"|sep(?:t|tember)?|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?)[-.]?[0-9][-.0-9]*"
)


def _column(rows: Sequence[UsageRow], name: str) -> Iterator[object]:
    """Return the CSV cells of one column of a usage report. Each distinct value is formatted only once, because the
    names of keys and methods repeat in many rows."""
    values = list(map(attrgetter(name), rows))
    cells = {value: _cell(value) for value in set(values)}
    return map(cells.__getitem__, values)


def _cell(value: object) -> object:
    if isinstance(value, str) and _CONVERTED.fullmatch(value):
        return f"'{value}"
    return value
