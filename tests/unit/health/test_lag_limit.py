"""The lag limit of kinds that state it in seconds."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from nodegate.health.rules import criteria_of
from nodegate.kinds import adapter_of
from nodegate.model import Criteria, Instant, Reading, Seconds, Status
from nodegate.settings.pools import PoolSettings

Build = Callable[..., Any]
EVM = adapter_of("evm").criteria
STRICT = Criteria(max_lag=1, lag_seconds=Seconds(2.0))
FIRST = 1000
PROBE_OFFSETS = {"a": 0.0, "b": 0.7, "c": 1.9}


def probe(
    pool: Any, reading: Callable[[str, float], Reading | int], end: int, start: int = 0
) -> Iterator[float]:
    """Probe each node every two seconds, each at its own moment. Yields the time after each probe."""
    for second in range(start, end, 2):
        for name, offset in PROBE_OFFSETS.items():
            now = second + offset
            pool.see(now, **{name: reading(name, now)})
            yield now


def head(now: float, block_time: float) -> Reading:
    blocks = int(now // block_time)
    return Reading(height=FIRST + blocks, head_time=Instant(int(blocks * block_time)))


def pool_with(fleet: Build, criteria: Criteria) -> Any:
    pool = fleet(3)
    pool.criteria = criteria
    return pool


def limit(pool: Any) -> int:
    return pool.health.pools["main"].criteria.max_lag


@pytest.mark.parametrize(("block_time", "least", "most"), [(12, 2, 2), (2, 5, 6), (0.25, 36, 48)])
def test_the_limit_follows_the_block_time(fleet: Build, block_time: float, least: int, most: int) -> None:
    pool = pool_with(fleet, EVM)
    for now in probe(pool, lambda _, now: head(now, block_time), 120):
        assert now < 60 or least <= limit(pool) <= most


@pytest.mark.parametrize(("criteria", "delay"), [(EVM, 6.0), (STRICT, 1.0)])
def test_a_slightly_late_node_of_a_fast_chain_is_up_from_the_start(
    fleet: Build, criteria: Criteria, delay: float
) -> None:
    pool = pool_with(fleet, criteria)
    for now in probe(pool, lambda name, now: head(now - delay * (name == "c"), 0.25), 60):
        assert now < 2 or pool.statuses() == "up up up"


@pytest.mark.parametrize("block_time", [0.25, 12])
def test_a_node_that_is_minutes_behind_is_down_at_its_first_probe(fleet: Build, block_time: float) -> None:
    pool = pool_with(fleet, EVM)
    list(probe(pool, lambda name, now: head(now - 120 * (name == "c"), block_time), 2))
    assert pool.statuses() == "up up down"


@pytest.mark.sampled
@pytest.mark.parametrize("frozen", PROBE_OFFSETS)
@pytest.mark.parametrize("block_time", [0.25, 1, 6, 600])
def test_a_frozen_node_is_out_within_ten_seconds_or_three_blocks(
    fleet: Build, block_time: float, frozen: str
) -> None:
    pool = pool_with(fleet, STRICT)
    first_missed = (30 // block_time + 1) * block_time
    deadline = first_missed + max(10, block_time + 8)  # the second block, then four probes

    def reading(name: str, now: float) -> Reading:
        return head(min(now, 30) if name == frozen else now, block_time)

    for now in probe(pool, reading, int(deadline) + 4):
        assert now < deadline or pool[frozen].status is Status.DOWN
    assert pool.serving == set(PROBE_OFFSETS) - {frozen}


def test_a_burst_of_blocks_ejects_no_node_and_does_not_hide_a_later_lag(fleet: Build) -> None:
    pool = pool_with(fleet, replace(STRICT, min_stall=Seconds(7200)))
    for now in probe(pool, lambda _, now: FIRST + int(50 * min(max(0, now - 4), 20)), 600):
        assert now < 2 or pool.statuses() == "up up up"
    list(probe(pool, lambda name, _: 2 * FIRST + 3 * (name != "c"), 610, start=600))
    assert pool.statuses() == "up up down"


@pytest.mark.parametrize(
    "wrong",
    [
        lambda now: head(now * 100, 12),
        lambda now: Reading(height=5, head_time=Instant(now)),
        lambda now: replace(head(now, 12), head_time=Instant(0)),
    ],
    ids=["too high", "too low", "wrong timestamp"],
)
def test_one_wrong_node_does_not_change_the_limit(fleet: Build, wrong: Callable[[float], Reading]) -> None:
    pool = pool_with(fleet, EVM)
    for now in probe(pool, lambda name, now: wrong(now) if name == "b" else head(now, 12), 120):
        assert 2 <= limit(pool) <= (8 if now < 60 else 2)
    assert {"a", "c"} <= pool.serving


def test_of_two_nodes_on_a_slow_chain_the_one_whose_blocks_are_old_is_down(fleet: Build) -> None:
    pool = fleet(2)
    pool.criteria = EVM
    for now in range(0, 120, 2):
        pool.see(now, a=head(now, 12), b=head(now - 48, 12))
    assert pool.statuses() == "up down"


@pytest.mark.parametrize("block_time", [0.25, 12])
def test_a_configured_limit_is_a_fixed_number_of_blocks(fleet: Build, block_time: float) -> None:
    pool = pool_with(fleet, criteria_of(EVM, PoolSettings(max_lag=8)))
    for _ in probe(pool, lambda _, now: head(now, block_time), 120):
        assert limit(pool) == 8


def test_the_remembered_heights_are_bounded(fleet: Build) -> None:
    pool = pool_with(fleet, EVM)
    list(probe(pool, lambda _, now: head(now, 0.25), 300))
    assert len(pool.health.pools["main"].recent_heights) <= 16


def test_a_wrong_chain_is_reported_by_name_and_the_remedy_has_only_its_id(fleet: Build) -> None:
    pool = pool_with(fleet, EVM)
    base = Reading(height=1, chain="8453")
    pool.see(0, a=base, b=base, c=Reading(height=1, chain="10"))
    assert pool["c"].reasons[0].startswith("on chain '10' (OP Mainnet), but the pool is on '8453' (Base):")
    assert "set chain = '10' in" in pool["c"].reasons[0]
