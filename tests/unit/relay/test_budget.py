"""The memory budget: shares, backpressure, and refusals."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.relay.memory import budget as module
from nodegate.relay.memory.budget import MAX_WAITERS_PER_CLIENT, MemoryBudget, OverBudget

TOTAL = 3200
SHARE = 1280


@given(st.lists(st.tuples(st.integers(0, 19), st.integers(0, TOTAL))))
def test_no_sequence_of_reservations_exceeds_the_total_or_a_share(steps: list[tuple[int, int]]) -> None:
    budget = MemoryBudget(TOTAL)
    reservations = [budget.reserve(str(number // 2)) for number in range(20)]
    for number, size in steps:
        before = reservations[number].size
        fits = reservations[number].try_resize(size)
        assert reservations[number].size == (size if fits else before)
        assert fits or size > before
        assert budget.used == sum(each.size for each in reservations) <= TOTAL
        assert reservations[number].size + reservations[number ^ 1].size <= SHARE


@pytest.mark.parametrize(("greedy", "needed"), [(3, TOTAL // 20), (30, TOTAL // 320)])
def test_clients_that_take_all_they_can_leave_memory_for_one_that_needs_little(
    greedy: int, needed: int
) -> None:
    budget = MemoryBudget(TOTAL)
    for client in range(greedy):
        reservation = budget.reserve(str(client))
        while reservation.try_grow(1):
            pass
    assert budget.reserve("bystander").try_grow(needed)


async def test_of_two_that_wait_for_each_others_memory_one_is_refused_at_once_and_the_other_goes_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "WAIT_TIMEOUT", None)
    budget = MemoryBudget(TOTAL)
    with budget.reserve("ann") as first:
        with budget.reserve("ann") as second:
            await first.grow(SHARE // 2)
            await second.grow(SHARE // 2)
            waiting = asyncio.create_task(first.grow(1))
            await asyncio.sleep(0)
            with pytest.raises(OverBudget):
                await asyncio.wait_for(second.grow(1), 60)
            assert not waiting.done()
        await waiting
        assert budget.used == SHARE // 2 + 1


async def test_waiting_is_bounded_in_time_and_in_number_and_leaves_nothing_reserved() -> None:
    budget = MemoryBudget(TOTAL)
    with budget.reserve("ann") as share:
        await share.grow(SHARE)
        with pytest.raises(OverBudget):
            await budget.reserve("ann").grow(1, within=0.01)
        waiting = [
            asyncio.create_task(budget.reserve("ann").grow(1)) for _ in range(MAX_WAITERS_PER_CLIENT + 1)
        ]
        with pytest.raises(OverBudget):
            await waiting.pop()
        assert not any(task.done() for task in waiting)
        for task in waiting:
            task.cancel()  # they are granted their memory before they notice
    await asyncio.wait(waiting)
    assert budget.used == 0
