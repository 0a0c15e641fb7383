"""Slow uploads, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import ExitStack, suppress
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.memory.uploads import read_body

SECONDS = 100
MIB = 2**20


class SteadyUpload:
    """An upload of `rate` bytes per second. Each read advances the event loop's clock by a second."""

    def __init__(self, rate: int, meanwhile: Callable[[], object]) -> None:
        self.rate = rate
        self.meanwhile = meanwhile
        self.elapsed = 0

    def at_eof(self) -> bool:
        return self.elapsed == SECONDS

    def is_eof(self) -> bool:
        return self.at_eof()

    async def readany(self) -> bytes:
        self.elapsed += 1
        self.meanwhile()
        return bytes(self.rate)


async def seconds_of_upload(budget: MemoryBudget, rate: int, meanwhile: Callable[[], object] = bool) -> int:
    upload = SteadyUpload(rate, meanwhile)
    with (
        patch.object(asyncio.get_running_loop(), "time", lambda: upload.elapsed),
        budget.reserve("device") as reservation,
        suppress(TimeoutError),
    ):
        reservation.try_grow(MIB)
        assert len(await read_body(upload, reservation, 2**22)) == rate * SECONDS
    return upload.elapsed


@pytest.mark.parametrize(("rate", "lasts"), [(100, SECONDS), (2000, SECONDS), (20_000, SECONDS), (1, 31)])
async def test_only_a_dripping_upload_ends_while_nobody_needs_its_memory(rate: int, lasts: int) -> None:
    budget = MemoryBudget()
    for other in "ab":
        assert budget.reserve(other).try_grow(int(budget.total * 0.3))
    assert await seconds_of_upload(budget, rate) == lasts


@pytest.mark.parametrize(("rate", "lasts"), [(2000, 4), (20_000, 11)])
async def test_a_slow_upload_ends_once_a_smaller_client_needs_its_memory(rate: int, lasts: int) -> None:
    budget = MemoryBudget()

    def crowd() -> None:
        """Small clients take all that they may, and leave again."""
        with ExitStack() as held:
            for client in range(400):
                held.enter_context(budget.reserve(str(client))).try_grow(MIB // 2)

    assert await seconds_of_upload(budget, rate, crowd) == lasts


def fill_with_slow_uploads(budget: MemoryBudget, addresses: int, size: int) -> list[str]:
    """Let the addresses take all that they may. Return the list to which each is appended when it loses an upload."""
    ended: list[str] = []
    uploads = [budget.reserve(f"slow-{number % addresses}") for number in range(budget.total // size)]
    for upload in [each for each in uploads if each.try_grow(size)]:
        upload.offer(lambda upload=upload: ended.append(upload.client))
    return ended


@given(addresses=st.integers(1, 16), size=st.integers(100_000, 4 * MIB), wanted=st.integers(1, 4 * MIB))
def test_slow_uploads_leave_another_client_its_buffers(addresses: int, size: int, wanted: int) -> None:
    budget = MemoryBudget()
    fill_with_slow_uploads(budget, addresses, size)
    assert budget.reserve("wallet").try_spare(wanted)
    assert budget.used <= budget.total


def test_the_address_that_holds_most_gives_way_and_no_more_than_needed() -> None:
    budget = MemoryBudget(20 * MIB)
    device = budget.reserve("device")
    device.try_grow(46_000)
    device.offer(lambda: pytest.fail("the device holds least"))
    ended = fill_with_slow_uploads(budget, 1, MIB)
    assert budget.reserve("busy").try_grow(3 * MIB)
    assert not ended
    assert budget.reserve("wallet").try_grow(2 * MIB)
    assert ended == ["slow-0"] * 2


def test_no_upload_ends_for_a_request_that_could_not_fit_anyway() -> None:
    budget = MemoryBudget()
    ended = fill_with_slow_uploads(budget, 2, MIB)
    assert not budget.reserve("slow-0").try_grow(budget.total // 2)
    assert not ended
