"""The table of commands on screens of different widths."""

from __future__ import annotations

from dataclasses import fields
from io import StringIO
from typing import Any

import pytest
from rich.console import Console

from nodegate.cli.capture import _bytes, _summary, _time, commands_listing
from nodegate.host.capture.report import Report, Row

STALL = Row(
    command="getTransactionsToApprove",
    calls=12_345,
    answered=12_328,
    unanswered=17,
    failed=3,
    unpaired=0,
    pending=0,
    request_bytes=1_200_000,
    request_bytes_max=200,
    answer_bytes=99_999_999,
    answer_bytes_max=90_000,
    p50=0.1523,
    p90=0.198,
    p99=0.305,
    longest=12.4,
    clients=1_024,
)


def shown(width: int) -> list[list[str]]:
    out = StringIO()
    Console(width=width, file=out).print(commands_listing([STALL]))
    return [line.split() for line in out.getvalue().splitlines()]


@pytest.mark.parametrize("width", [70, 80, 100, 110, 130])
def test_columns_are_never_truncated(width: int) -> None:
    header, row = shown(width)
    assert header[:4] == ["COMMAND", "CALLS", "ANSWERED", "UNANSWERED"]
    assert row[:4] == ["getTransactionsToApprove", "12,345", "12,328", "17"]
    assert not any("…" in word for word in header + row)


def test_a_wide_screen_has_all_columns() -> None:
    header, _ = shown(130)
    assert header[4:] == ["ERRORS", "P50", "P90", "P99", "MAX", "IN", "OUT", "CLIENTS"]


def test_the_least_important_go_first() -> None:
    header, _ = shown(110)
    assert "OUT" not in header
    assert {"P50", "P99", "MAX"} <= set(header)


@pytest.mark.parametrize(
    ("known", "text"),
    [
        ({}, "10 requests in 0.0 s: 8 answered, 0 unanswered"),
        ({"seconds": 5.0}, "10 requests (2/s) in 5.0 s: 8 answered, 0 unanswered"),
        ({"pending": 1, "unfinished": 2}, "10 requests in 0.0 s: 8 answered, 0 unanswered, 1 pending, 2 incomplete"),
        ({"unpaired": 3}, "10 requests in 0.0 s: 8 answered, 0 unanswered; 3 responses inferred from ACKs"),
    ],
)  # fmt: skip
def test_the_first_line_summarises_the_outcomes_of_the_requests(known: dict[str, Any], text: str) -> None:
    counts = {"requests": 10, "answered": 8, "seconds": 0.0}
    nothing = dict.fromkeys((field.name for field in fields(Report)), 0) | counts | known
    assert _summary(Report(**nothing)).plain == text


def test_times_and_sizes_have_the_unit_that_people_read() -> None:
    assert [_time(seconds) for seconds in (None, 0.0, 0.999, 1.0)] == [None, "0.0 ms", "999 ms", "1.0 s"]
    assert [_bytes(*each) for each in ((9, 0), (999, 1), (1000, 1), (3000, 2))] == [
        "-",
        "999 B",
        "1.0 kB",
        "1.5 kB",
    ]
