"""Untrusted text on an operator's terminal."""

from __future__ import annotations

import json
from io import StringIO

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from rich.console import Console
from rich.text import Text

from nodegate.cli.shared import output
from nodegate.cli.shared.output import Listing

HOSTILE = "\x1b[2J[red]x[/red]\u202egnp.exe\x9b31m\x07"


def test_a_terminal_gets_no_control_characters_and_no_markup_of_others(
    capsys: pytest.CaptureFixture[str],
) -> None:
    screen = output.console()
    screen.print(Text(HOSTILE))
    screen.print(output.facts_table({"node": HOSTILE, "name": Text(HOSTILE)}))
    shown = capsys.readouterr().out
    assert shown.count("[red]x[/red]") == 3
    assert all(line.isprintable() for line in shown.splitlines())


def test_json_escapes_them_and_means_the_same() -> None:
    document = {"text": f"{HOSTILE} für 節點 \U000e0001"}
    text = output.json_text(document)
    assert text.isprintable()
    assert "für 節點" in text
    assert json.loads(text) == document


LONG = "3 of 3 failures: the connection was refused, and before that it was 20 heights behind"


def listing(*ids: str, reason: str = LONG) -> Listing:
    return Listing(
        ("ID", "POOL", "STATUS", "HEIGHT", "REASONS"),
        [(node_id, "main", "down", "1,500,042", reason) for node_id in ids],
        right=("HEIGHT",),
        below=("REASONS",),
        spare=("HEIGHT", "POOL"),
    )


def shown(what: Listing, width: int) -> list[str]:
    out = StringIO()
    Console(width=width, file=out).print(what)
    return [line.rstrip() for line in out.getvalue().splitlines()]


def test_columns_that_do_not_fit_move_below_their_row_and_are_then_dropped() -> None:
    eu = "node-eu-1.example.org-14265"
    assert shown(listing(eu, reason="gone"), 80) == [
        "ID                           POOL  STATUS     HEIGHT  REASONS",
        "node-eu-1.example.org-14265  main  down    1,500,042  gone",
    ]
    assert shown(listing(eu), 80) == [
        "ID                           POOL  STATUS     HEIGHT",
        "node-eu-1.example.org-14265  main  down    1,500,042",
        "  3 of 3 failures: the connection was refused, and before that it was 20 heights",
        "  behind",
    ]
    assert shown(listing(eu), 42)[:2] == [
        "ID                           POOL  STATUS",
        "node-eu-1.example.org-14265  main  down",
    ]


@settings(max_examples=100)
@given(st.lists(st.text("abc-.1", min_size=1, max_size=63), min_size=1, max_size=4), st.integers(75, 200))
def test_ids_are_whole_on_every_screen_and_no_line_is_wider(ids: list[str], width: int) -> None:
    lines = shown(listing(*ids), width)
    assert [line.split()[0] for line in lines if " down" in line and not line.startswith("  ")] == ids
    assert all(len(line) <= width for line in lines)
    assert " ".join(" ".join(lines).split()).count(LONG) == len(ids)


def test_lines_for_other_programs_have_all_columns() -> None:
    head, row = listing("a").lines()
    assert head.split() == ["ID", "POOL", "STATUS", "HEIGHT", "REASONS"]
    assert row.endswith(LONG)


@pytest.mark.parametrize(
    ("milliseconds", "text"), [(None, None), (0.0, "0.0 ms"), (99.4, "99.4 ms"), (100.0, "100 ms")]
)
def test_short_times_have_a_fraction(milliseconds: float | None, text: str | None) -> None:
    assert output.latency(milliseconds) == text
