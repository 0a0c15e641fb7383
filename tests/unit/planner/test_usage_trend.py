from __future__ import annotations

from datetime import UTC, datetime

import pytest

from nodegate.model import Instant, Usage
from nodegate.planner.usage_trend import WINDOW, UsageTrend

START = datetime(2026, 12, 28, tzinfo=UTC).timestamp()


def test_the_rate_is_that_of_the_last_day_also_in_a_new_month() -> None:
    trend = UsageTrend()
    usage = Usage().plus(1_000_000, Instant(START))
    assert trend.rates({"paid": usage}, Instant(START)) == {}
    for minute in range(1, 6 * 1440):
        now = Instant(START + 60 * minute)
        usage = usage.plus(600 if minute < 1440 else 60, now)
        rate = trend.rates({"paid": usage}, now).get("paid")
        if minute < 1440:
            assert rate == pytest.approx(10)
        elif now > START + 2 * WINDOW and minute != 4 * 1440:
            assert rate == pytest.approx(1)
