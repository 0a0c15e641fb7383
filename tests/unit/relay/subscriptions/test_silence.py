from __future__ import annotations

import pytest

from nodegate.relay.subscriptions.silence import MIN_SECONDS, Silence


@pytest.mark.parametrize("pause", [12, 30, 250])
def test_a_feed_with_regular_pauses_is_suspected_at_most_once(pause: int) -> None:
    silence = Silence(0)
    silence.end(pause)
    for now in range(2 * pause, 100 * pause, pause):
        assert not silence.is_suspicious(now)
        silence.end(now)


def test_a_feed_that_has_become_busy_is_soon_suspected_early_again() -> None:
    silence = Silence(0)
    for now in range(3600, 3640):
        silence.end(now)
    assert silence.is_suspicious(3640 + MIN_SECONDS)


def test_a_feed_that_is_always_quiet_costs_a_few_subscriptions_an_hour() -> None:
    silence = Silence(0)
    now, comparisons = MIN_SECONDS, 0
    while now < 24 * 3600:
        now += silence.comparison_seconds(now)
        comparisons += 1
    assert comparisons <= 24 * 6 + 5
