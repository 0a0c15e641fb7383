from __future__ import annotations

import asyncio

import pytest

from nodegate.common import pace as module
from nodegate.common.pace import Pace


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
