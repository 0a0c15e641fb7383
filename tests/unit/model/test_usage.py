"""What providers have counted, and when their quotas are new."""

from __future__ import annotations

from datetime import UTC, datetime

from hypothesis import given
from hypothesis import strategies as st

from nodegate.model import Instant, Provider, Usage, quotas_of, total_usage


def at(text: str) -> Instant:
    return Instant(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp())


NOON = at("2026-12-31T12:00")


def test_quotas_are_new_at_midnight_and_on_the_first_in_utc() -> None:
    usage = Usage().plus(7, NOON)
    day, month = quotas_of(Provider(requests_per_day=10, requests_per_month=100), usage, NOON)
    assert (day.left, day.renews_at) == (3, at("2027-01-01T00:00"))
    assert (month.left, month.renews_at) == (93, at("2027-01-01T00:00"))
    later = at("2027-01-01T00:00")
    assert [quota.spent for quota in quotas_of(Provider(requests_per_day=10), usage, later)] == [0]
    later = at("2027-02-28T23:59")
    (month,) = quotas_of(Provider(requests_per_month=9), usage.plus(1, later), later)
    assert (month.spent, month.renews_at) == (1, at("2027-03-01T00:00"))


@given(back=st.integers(0, 400 * 86_400))
def test_a_clock_that_was_ahead_delays_the_next_quota_by_a_day_at_most(back: int) -> None:
    ahead = Usage().plus(1000, Instant(NOON + back))
    for usage in (ahead.at(NOON), total_usage([ahead, Usage().plus(7, NOON)], NOON)):
        (quota,) = quotas_of(Provider(requests_per_day=1000), usage, NOON)
        assert quota.renews_at - NOON <= 1.5 * 86_400
    if back > 2 * 86_400:
        assert total_usage([ahead, Usage().plus(7, NOON)], NOON).today == 7
