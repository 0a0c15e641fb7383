"""Each API key's record of recent requests."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.haproxy.config.frontend.log_format import FIELDS
from nodegate.keys import activity as key_activity
from nodegate.keys.activity import MAX_REQUESTS, MIN_IDLE_SECONDS, KeyActivity, digest
from nodegate.keys.views.activity import KeyActivityDocument, Period
from nodegate.model import Instant
from nodegate.monitoring.telemetry.access_log import CHUNK_BYTES, LogFollower
from support.dataplane.access_lines import START, raw


def logged(second: float = 0, **fields: Any) -> bytes:
    """A line with HAProxy's order of fields, by default of the key `acme`."""
    values = json.loads(raw(second, **{"key": "acme"} | fields))
    order = [name or "key" for name in FIELDS]
    ordered = {name: values.pop(name) for name in order} | values
    return json.dumps(ordered, separators=(",", ":")).encode() + b"\n"


def recorded(*lines: bytes, now: float = 0) -> KeyActivity:
    activity = KeyActivity()
    activity.add(digest(lines), Instant(START + now))
    return activity


def document(
    activity: KeyActivity,
    key: str = "acme",
    *,
    pool: str | None = None,
    period: Period = "hour",
    now: float = 0,
) -> KeyActivityDocument:
    return activity.document(key, pool=pool, period=period, now=Instant(START + now))


def test_requests_are_counted_and_listed_by_outcome() -> None:
    found = document(
        recorded(
            logged(),
            logged(key="-", verdict="refused"),
            logged(id="refused", verdict="refused", status=429),
            logged(1, id="failed", verdict="failed", status=-1),
            logged(2, id="5xx", status=502),
            logged(id="slow", total_ms=1000),
            logged(id="websocket", status=101, total_ms=60_000),
            logged(id="stream", termination="CD", total_ms=60_000),
            b"broken\n",
        )
    )
    assert found.total.model_dump(include={"requests", "refused", "failed"}) == {
        "requests": 7,
        "refused": 1,
        "failed": 2,
    }
    assert [row.id for row in found.refused] == ["refused"]
    assert [row.id for row in found.failed] == ["5xx", "failed"]
    assert [row.id for row in found.slow] == ["slow"]


def test_percentiles_are_in_the_bucket_of_the_true_value() -> None:
    total = document(recorded(*[logged(total_ms=7)] * 95, *[logged(total_ms=300)] * 5)).total
    assert 5 <= (total.p50_ms or 0) <= (total.p90_ms or 0) <= 10
    assert 200 <= (total.p99_ms or 0) <= 500
    assert document(KeyActivity()).total.p50_ms is None


def test_a_noisy_key_overwrites_only_its_own_refusals() -> None:
    activity = recorded(logged(id="quiet", verdict="refused"), logged(key="noisy", id="slow", total_ms=5000))
    for start in range(0, 1000, 7):
        flood = (logged(key="noisy", id=str(number), verdict="refused") for number in range(start, start + 7))
        activity.add(digest(flood), Instant(START))
    noisy = document(activity, "noisy")
    assert [row.id for row in noisy.refused] == [str(1000 - back) for back in range(MAX_REQUESTS)]
    assert [row.id for row in noisy.slow] == ["slow"]
    assert [row.id for row in document(activity).refused] == ["quiet"]


def test_a_new_record_replaces_only_an_idle_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_activity, "MAX_RECORDS", 1)
    activity = recorded(logged(), logged(key="late"))
    assert document(activity, "late").pools == ()
    activity.add(digest([logged(key="late")]), Instant(START + MIN_IDLE_SECONDS))
    assert document(activity, "late").pools == ("main",)
    assert document(activity).pools == ()


def test_counts_are_by_pool_and_period() -> None:
    now = 7200
    activity = recorded(logged(0), logged(now), logged(now, pool="other"), logged(-200_000), now=now)
    assert document(activity, now=now).total.requests == 2
    assert document(activity, now=now).steps[-1].requests == 2
    assert document(activity, now=now, pool="other").total.requests == 1
    assert document(activity, now=now, period="day").total.requests == 3
    assert document(activity, now=now + 3600).total.requests == 0


@given(st.text() | st.just('","key":"other","verdict":"served","status":200,'))
def test_client_input_cannot_pass_for_a_field_and_bodies_are_not_kept(text: str) -> None:
    activity = recorded(logged(id="one", verdict="refused", path=text, reason=text, body=text))
    assert document(activity).total.refused == 1
    [line] = activity.lines_with('"one"')
    assert line.body is None


def test_the_log_is_read_once_across_rotations(tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    follower = LogFollower()
    lines = [logged(id=str(number)) for number in range(5)]
    assert list(follower.read(tmp_path)) == []
    log.write_bytes(lines[0] + lines[1][:100])
    assert b"".join(follower.read(tmp_path)) == lines[0]
    log.write_bytes(lines[0] + lines[1])
    log.rename(tmp_path / "access.log.2")
    (tmp_path / "access.log.1").write_bytes(lines[2])
    log.write_bytes(lines[3] + lines[4])
    assert b"".join(follower.read(tmp_path)) == b"".join(lines[1:])
    assert list(follower.read(tmp_path)) == []


def test_a_backlog_is_read_in_bounded_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LogFollower, "MAX_CHUNKS", 1)
    data = logged() * 5000
    (tmp_path / "access.log").write_bytes(data)
    follower = LogFollower()
    reads = [b"".join(follower.read(tmp_path)) for _ in range(4)]
    assert max(map(len, reads)) <= CHUNK_BYTES
    assert b"".join(reads) == data
