from __future__ import annotations

import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.base.text.formats import plural
from nodegate.model import Instant, Intent, Status
from nodegate.monitoring.history import Point
from nodegate.web.dashboard import formats
from nodegate.web.dashboard.formats import UTC_ZONE, device_zone

T0 = Instant(1_700_000_000.0)


@pytest.mark.parametrize(
    ("value", "text"),
    [(None, "-"), (0, "0"), (0.04, "0.0"), (3.25, "3.2"), (99.94, "99.9"), (12345.6, "12,346")],
)
def test_a_rate_has_as_many_digits_as_it_deserves(value: float | None, text: str) -> None:
    assert formats.rate(value) == text


@pytest.mark.parametrize(("value", "text"), [(None, "-"), (0.0012, "1.2 ms"), (2.5, "2.50 s")])
def test_a_latency_is_in_milliseconds_up_to_a_second(value: float | None, text: str) -> None:
    assert formats.ms(value) == text


def test_a_node_that_safety_lets_serve_although_it_is_down_says_so() -> None:
    row = {"status": Status.DOWN, "intent": Intent.SERVE, "standby": False}
    assert formats.state(row | {"serving": True}) == "down, kept in service"
    assert formats.state(row | {"serving": False}) == "down"


def test_a_healthy_backup_is_on_standby_and_an_unhealthy_one_shows_its_status() -> None:
    row = {"intent": Intent.SERVE, "standby": True, "serving": True}
    assert formats.state(row | {"status": Status.UP}) == "standby"
    assert formats.state(row | {"status": Status.DEGRADED}) == "degraded"


@pytest.mark.parametrize(
    ("share", "text"),
    [
        (None, "-"),
        (0, "0%"),
        (0.0002, "<0.1%"),
        (0.034, "3.4%"),
        (0.0999, "10%"),
        (0.999, "99%"),
        (1, "100%"),
    ],
)
def test_a_percentage_is_never_rounded_to_none_or_all(share: float | None, text: str) -> None:
    assert formats.percent(share) == text


def test_counts_and_nouns() -> None:
    assert (plural(1, "node"), plural(1200, "node")) == ("1 node", "1,200 nodes")
    assert (formats.number(None), formats.number(1_500_000)) == ("-", "1,500,000")


@pytest.mark.parametrize(
    ("status", "intent", "text"),
    [
        ("up", "serve", "up"),
        ("up", "drain", "draining"),
        ("down", "drain", "draining, down"),
        ("up", "remove", "leaving"),
    ],
)
def test_a_node_that_drains_is_not_just_up(status: str, intent: str, text: str) -> None:
    assert (
        formats.state(
            {"status": Status(status), "intent": Intent(intent), "standby": False, "serving": False}
        )
        == text
    )


def test_charts_begin_with_the_daemon_and_an_hour_ago_at_the_earliest() -> None:
    assert formats.window(T0, Instant(T0 + 10)) == T0 + 10 - formats.MIN_WINDOW_SECONDS
    assert formats.window(T0, Instant(T0 + 1000)) == T0
    assert formats.window(T0, Instant(T0 + 9000)) == T0 + 9000 - formats.HOUR


def test_a_line_needs_two_points_and_a_span() -> None:
    one = Point(at=T0, value=1.0)
    assert formats.spark((), T0, Instant(T0 + 60)) == ""
    assert formats.spark((one,), T0, Instant(T0 + 60)) == ""
    assert formats.spark((one, one), T0, T0) == ""


def test_a_line_goes_from_left_to_right_and_up_for_more() -> None:
    points = [Point(at=Instant(T0 + 60 * step), value=float(step)) for step in range(3)]
    assert formats.spark(points, T0, Instant(T0 + 120)) == "M0.0 19.0L40.0 10.0L80.0 1.0"


@pytest.mark.parametrize(("value", "path"), [(0.0, "M0.0 19.0L80.0 19.0"), (7.0, "M0.0 1.0L80.0 1.0")])
def test_rates_share_the_baseline_zero(value: float, path: str) -> None:
    points = [Point(at=Instant(T0 + at), value=value) for at in (0, 60)]
    assert formats.spark(points, T0, Instant(T0 + 60), from_zero=True) == path


@given(
    values=st.lists(st.floats(-1e12, 1e12), min_size=2, max_size=40),
    offsets=st.lists(st.floats(-1e4, 1e4), min_size=40, max_size=40),
)
@settings(max_examples=100)
def test_a_line_never_leaves_its_box(values: list[float], offsets: list[float]) -> None:
    points = [Point(at=Instant(T0 + at), value=value) for value, at in zip(values, offsets, strict=False)]
    path = formats.spark(points, T0, Instant(T0 + 3600))
    assert re.fullmatch(r"M[\d. L]+", path)
    for pair in path[1:].split("L"):
        x, y = map(float, pair.split())
        assert 0 <= x <= formats.WIDTH
        assert 0 <= y <= formats.HEIGHT


SUMMER = Instant(1_720_000_000.0)  # 2024-07-03 09:46:40 UTC


def test_all_times_are_those_of_the_chosen_zone() -> None:
    berlin = device_zone("Europe/Berlin", 120)
    assert (UTC_ZONE.clock(SUMMER), berlin.clock(SUMMER)) == ("09:46:40", "11:46:40")
    assert berlin.date("2024-12-31T23:30:00.000Z") == "2025-01-01 00:30:00"
    assert berlin.text("banned until 2024-07-03T09:46:40.000Z") == "banned until 2024-07-03 11:46:40"
    assert (UTC_ZONE.abbreviation(SUMMER), berlin.abbreviation(SUMMER)) == ("UTC", "CEST")
    assert berlin.chart_millis(SUMMER) - UTC_ZONE.chart_millis(SUMMER) == 7_200_000


@pytest.mark.parametrize("name", ["Mars/Olympus", "../zones", "", None, "x" * 5000, "a\x00b"])
def test_a_zone_that_this_machine_does_not_know_counts_by_its_offset(name: object) -> None:
    zone = device_zone(name, 330)
    assert (zone.clock(SUMMER), zone.abbreviation(SUMMER)) == ("15:16:40", "UTC+05:30")
    assert device_zone(name, 1e9).clock(SUMMER) == "09:46:40"


@pytest.mark.parametrize("at", [None, "", "soon", Instant(1e300)])
def test_an_invalid_time_is_shown_as_a_dash(at: Instant | str | None) -> None:
    assert UTC_ZONE.date(at) == "-"
