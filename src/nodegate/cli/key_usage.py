"""`nodegate keys usage`: usage reports for API keys."""

from __future__ import annotations

import sys
from datetime import UTC, date, datetime, timedelta
from typing import Annotated, Any

from typer import Argument, Option

from nodegate.cli.shared import output
from nodegate.cli.shared.options import JsonOptions, span_seconds
from nodegate.errors import BadDocument
from nodegate.keys.views.usage import ALL_DIMENSIONS, UsageDocument
from nodegate.model.api_keys import KEY_PREFIX

CHART_WIDTH = 40


def key_name(name: str) -> str:
    """Return `name` for use in a URL. Raises BadDocument if it is a key's secret, which must not appear in a URL."""
    if KEY_PREFIX in name:
        raise BadDocument.at(
            "NAME", "that is a secret, not a key's name; `nodegate keys list` shows how each secret ends"
        )
    return name


def usage(
    *,
    name: Annotated[str | None, Argument(metavar="NAME", help="Only this key.")] = None,
    month: Annotated[
        str | None,
        Option("--month", metavar="MONTH", help="The bill for a calendar month: 2030-01, or `last`."),
    ] = None,
    since: Annotated[
        str | None,
        Option(
            metavar="DAY",
            help="First day: a date such as 2030-01-31, or 7d for the last 7 days; with --until, 7d is a week ago "
            "(default: the first of the month).",
        ),
    ] = None,
    until: Annotated[str | None, Option(metavar="DAY", help="Last day (default: today, in UTC).")] = None,
    by: Annotated[
        str | None,
        Option(
            metavar="FIELDS",
            help="Comma-separated fields to group by: day, key, pool, method "
            "(default: day,key,method; with --month, key,pool,method).",
        ),
    ] = None,
    chart: Annotated[bool, Option("--chart", help="Add a bar chart of the calls.")] = False,
    as_csv: Annotated[bool, Option("--csv", help="Print CSV.")] = False,
    options: JsonOptions,
) -> None:
    """Show the calls, compute units and notifications that keys were served, for the whole cluster."""
    query: dict[str, Any] = {
        "key": name and key_name(name),
        "by": _groups(by),
        "month": month,
        "since": _first_day(since, until),
        "until": _day(until, "--until"),
    }
    if as_csv:
        sys.stdout.write(options.client().send("GET", "usage", format="csv", **query).text)
        return
    document = options.call(UsageDocument, "GET", "usage", **query)
    if not options.printed(document):
        _print_usage(document, is_bill=month is not None, chart=chart)


def _groups(text: str | None) -> list[str] | None:
    if text is None:
        return None
    groups = [each.strip() for each in text.split(",")]
    if not set(groups) <= set(ALL_DIMENSIONS):
        raise BadDocument.at("--by", f"{text!r} is not a list of day, key, pool and method")
    return groups


def _first_day(text: str | None, until: str | None) -> date | None:
    """Parse --since. Without --until, `7d` means the last seven days including today; with it, seven days ago."""
    day = _day(text, "--since")
    if day and text and text.endswith("d") and until is None:
        return min(day + timedelta(1), datetime.now(UTC).date())
    return day


def _day(text: str | None, option: str) -> date | None:
    if text is None:
        return None
    try:
        if seconds := span_seconds(text):
            return (datetime.now(UTC) - timedelta(seconds=seconds)).date()
        return date.fromisoformat(text)
    except (ValueError, OverflowError):
        raise BadDocument.at(option, f"{text!r} is not a day: write 2030-01-31, or 7d") from None


def _print_usage(document: UsageDocument, *, is_bill: bool, chart: bool) -> None:
    numbers = ["calls", "units"]
    if is_bill or any(row.notifications for row in document.rows):
        numbers.append("notifications")
    names = [name.upper() for name in (*document.by, *numbers)]
    rows = [
        [getattr(row, name) for name in document.by] + [output.number(getattr(row, name)) for name in numbers]
        for row in document.rows
    ]
    if chart:
        names.append("")
        highest = max((row.calls for row in document.rows), default=0) or 1
        for cells, row in zip(rows, document.rows, strict=True):
            cells.append("█" * max(1, round(CHART_WIDTH * row.calls / highest)))
    if rows:
        output.show(output.Listing(names, rows, right=[name.upper() for name in numbers]))
    calls = sum(row.calls for row in document.rows)
    output.note(f"{calls:,} calls from {document.since} to {document.until} (UTC)")
