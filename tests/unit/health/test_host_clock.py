"""Health while this host's clock is wrong, and after its correction."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from nodegate.model import Instant, Reading

Build = Callable[..., Any]
START = 100_000


def head(time: int) -> Reading:
    return Reading(height=time, head_time=Instant(time))


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize(("error", "word"), [(3600, "late"), (-3600, "early")])
def test_a_wrong_clock_is_named_and_its_correction_counts_at_once(
    fleet: Build, size: int, error: int, word: str
) -> None:
    pool = fleet(size, max_head_age=60)
    for time in (START, START + 5):
        pool.see(time + error, **dict.fromkeys(pool.nodes, head(time)))
    assert pool["a"].reasons == (
        f"all nodes advance, but their blocks seem 60 min {word}: check this host's clock",
    )
    pool.clock_error = error
    for time in (START + 10, START + 15):
        pool.see(time + error, **dict.fromkeys(pool.nodes, head(time)))
    assert pool.statuses().split() == ["up"] * size


@pytest.mark.parametrize("pace", [0, 10])
def test_the_clock_is_not_blamed_for_nodes_that_stall_or_catch_up(fleet: Build, pace: int) -> None:
    pool = fleet(3, max_head_age=60)
    for elapsed in (0, 5, 10):
        pool.see(START + 3600 + elapsed, **dict.fromkeys(pool.nodes, head(START + pace * elapsed)))
    assert pool["a"].reasons[0].startswith("syncing")


@pytest.mark.parametrize("delay", [5, 20, 55, 3600])
def test_a_stalled_node_is_never_said_to_advance(fleet: Build, delay: int) -> None:
    pool = fleet(2, max_head_age=60, max_stall=40)
    for elapsed in range(0, 200, 5):
        pool.see(START + delay + elapsed, **dict.fromkeys(pool.nodes, head(START + min(elapsed, 60))))
        reasons = " ".join(pool["a"].reasons)
        assert "advance" not in reasons or (delay > 60 and "stalled" not in reasons)
    assert "stalled" in reasons


def test_the_clock_is_not_blamed_for_one_late_node(fleet: Build) -> None:
    pool = fleet(3, max_head_age=60)
    for time in (START, START + 5, START + 10):
        pool.see(time, a=head(time - 3600), b=head(time), c=head(time))
    assert "clock" not in str(pool["a"].reasons)
