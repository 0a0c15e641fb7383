from __future__ import annotations

from dataclasses import dataclass

import pytest

from nodegate.daemon import clock
from nodegate.daemon.clock import SteadyClock
from nodegate.ports import retention_time


@dataclass
class Machine:
    """Its two clocks."""

    steady: float = 1000.0
    wall: float = 1.7e9

    def monotonic(self) -> float:
        return self.steady

    def time(self) -> float:
        return self.wall

    def goes_on(self, seconds: float) -> None:
        self.steady += seconds
        self.wall += seconds


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = Machine()
    monkeypatch.setattr(clock, "time", machine)
    return machine


def test_the_clock_starts_at_the_wall_time_and_advances_with_it(machine: Machine) -> None:
    steady = SteadyClock()
    assert steady.now() == pytest.approx(1.7e9)
    machine.goes_on(60)
    assert steady.now() == pytest.approx(1.7e9 + 60)


@pytest.mark.parametrize("step", [-600.0, -1.0, 1.0, 600.0])
def test_a_step_of_the_system_clock_is_followed_without_a_step(machine: Machine, step: float) -> None:
    steady = SteadyClock()
    machine.wall += step
    last = steady.now()
    passed = 0
    assert last == pytest.approx(1.7e9)
    while abs(last - machine.wall) > 0.001:
        machine.goes_on(1.0)
        passed += 1
        now = steady.now()
        assert 0.79 < now - last < 1.21
        last = now
    assert passed <= abs(step) / clock.SLEW_RATE + 2


def test_asking_often_does_not_make_it_run_away(machine: Machine) -> None:
    steady = SteadyClock()
    machine.wall -= 100
    for _ in range(10_000):
        machine.goes_on(0.001)
        steady.now()
    assert steady.now() == pytest.approx(1.7e9 + 8.0, abs=0.01)


@pytest.mark.parametrize("uptime", [None, 10.0, 86_400.0], ids=["at boot", "early", "late"])
def test_a_clock_that_is_years_ahead_for_a_while_expires_nothing(
    machine: Machine, uptime: float | None
) -> None:
    error = 2 * 365 * 86_400
    if uptime is None:
        machine.wall += error
    steady = SteadyClock()
    if uptime is not None:
        machine.goes_on(uptime)
        steady.now()
        machine.wall += error
    machine.goes_on(8)
    assert retention_time(steady) < machine.wall - error + 2
    machine.wall -= error
    machine.goes_on(clock.CONFIRM_AFTER)
    assert retention_time(steady) == retention_time(steady.system) == pytest.approx(machine.wall, abs=0.01)
