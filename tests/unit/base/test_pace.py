from __future__ import annotations

import asyncio

import pytest

from nodegate.base import pace as module
from nodegate.base.pace import Pace, tick_delay


async def test_an_idle_gateways_jobs_wake_as_soon_as_it_gets_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "IDLE_INTERVAL", 1e12)
    pace = Pace()
    await pace.sleep(0.001)
    pace.set_idle(is_idle=True)
    sleeping = asyncio.create_task(pace.sleep(0.001))
    await asyncio.sleep(0.02)
    assert not sleeping.done()
    pace.set_idle(is_idle=False)
    await sleeping


async def test_an_idle_gateways_jobs_still_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "IDLE_INTERVAL", 0.01)
    pace = Pace()
    pace.set_idle(is_idle=True)
    await pace.sleep(0.001)
    assert pace.is_idle


@pytest.mark.parametrize("now", [100.0, 100.001, 100.3, 100.99])
def test_jobs_that_sleep_at_different_times_wake_together_and_no_later_than_their_interval(
    now: float,
) -> None:
    assert now + tick_delay(now, 1.0) == pytest.approx(101.0)


def test_a_job_whose_timer_fired_early_does_not_run_twice() -> None:
    assert 99.999 + tick_delay(99.999, 1.0) == pytest.approx(101.0)


def test_an_interval_below_the_timers_resolution_is_unchanged() -> None:
    assert tick_delay(100.0, 0.0) == 0.0
    assert tick_delay(100.0, 0.001) == 0.001
