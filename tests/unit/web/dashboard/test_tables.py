from __future__ import annotations

from pathlib import Path

import pytest

pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")

from nodegate.model.access_line import parse_line
from nodegate.views.requests import request_row
from nodegate.web.dashboard.formats import UTC_ZONE
from nodegate.web.dashboard.tables import COLUMNS, group_errors, read_methods
from support.dataplane.access_lines import line, raw, refused


def test_equal_errors_of_one_client_are_one_row_with_the_newest() -> None:
    lines = [refused(9 - number, id=str(number), rule="rate") for number in range(3)]
    lines += [
        refused(0, id="other", rule="rate", client="192.0.2.9"),
        refused(0, id="key", rule="rate", key="wallet"),
    ]
    rows = group_errors(request_row(parse_line(each)) for each in lines)
    assert [(row["id"], row["client"], row["count"]) for row in rows] == [
        ("0", line().client, 3),
        ("other", "192.0.2.9", 1),
        ("key", "wallet", 1),
    ]
    time, verdict = (column.cells(rows[0], UTC_ZONE) for column in COLUMNS[:2])
    assert (time["time_under"], time["href"], verdict["verdict_under"]) == (
        "latest of 3",
        "/ui/search?q=0",
        "rate",
    )
    failed = group_errors([request_row(line(verdict="failed", status=502))])[0]
    assert COLUMNS[0].cells(failed, UTC_ZONE)["time_under"] == ""
    assert COLUMNS[1].cells(failed, UTC_ZONE)["verdict_under"] == "status 502"


def test_the_methods_of_a_node_are_counted_with_their_failures_and_mean_times(tmp_path: Path) -> None:
    assert read_methods(tmp_path, "n1") == ([], "The access log is disabled (gateway.access_log).")
    lines = [
        raw(0, total_ms=10),
        raw(1, total_ms=5, status=500),
        raw(2, status=404, total_ms=0),
        raw(3, verdict="failed", total_ms=1),
        raw(4, method="-", path="/x"),
        raw(5, node="n2"),
    ]
    (tmp_path / "access.log").write_bytes(b"\n".join([*lines, b""]))
    rows, text = read_methods(tmp_path, "n1")
    assert {row["method"]: (row["requests"], row["failed"], row["mean"]) for row in rows} == {
        "getNodeInfo": (4, 2, 4.0),
        "/x": (1, 0, 9.0),
    }
    assert text == f"From the newest part of the access log, {line(0).time} to {line(5).time}."
