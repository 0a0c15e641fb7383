"""Slow uploads, in virtual time."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from unittest.mock import patch

import pytest

from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.memory.uploads import read_body

SECONDS = 100


class SteadyUpload:
    """An upload of `rate` bytes per second. Each read advances the event loop's clock by a second."""

    def __init__(self, rate: int) -> None:
        self.rate = rate
        self.elapsed = 0

    def at_eof(self) -> bool:
        return self.elapsed == SECONDS

    def is_eof(self) -> bool:
        return self.at_eof()

    async def readany(self) -> bytes:
        self.elapsed += 1
        return bytes(self.rate)


@pytest.mark.parametrize(
    ("rate", "fill", "lasts"),
    [(100, 0.0, SECONDS), (2000, 0.45, SECONDS), (20_000, 0.55, SECONDS), (2000, 0.55, 12), (1, 0.0, 31)],
)
async def test_an_upload_ends_early_only_if_it_drips_or_is_slow_while_memory_is_scarce(
    rate: int, fill: float, lasts: int
) -> None:
    budget = MemoryBudget()
    for other in "ab":
        assert budget.reserve(other).try_grow(int(budget.total * fill / 2))
    upload = SteadyUpload(rate)
    with patch.object(asyncio.get_running_loop(), "time", lambda: upload.elapsed), suppress(TimeoutError):
        assert len(await read_body(upload, budget.reserve("device"), 2**22)) == rate * SECONDS
    assert upload.elapsed == lasts
