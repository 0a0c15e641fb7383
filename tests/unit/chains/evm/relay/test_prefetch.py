"""Logs are fetched in advance only within the memory budget."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from nodegate.chains.evm.relay.prefetch import WINDOW, LogPrefetcher
from nodegate.chains.evm.relay.recent_blocks import Block
from nodegate.relay.memory.budget import MemoryBudget


@pytest.mark.parametrize(("transactions", "in_flight"), [(10, WINDOW), (500, 3), (5000, 1)])
async def test_larger_blocks_are_fetched_fewer_at_a_time(transactions: int, in_flight: int) -> None:
    fetched = []

    async def complete(block: Block) -> list:
        fetched.append(block.number)
        return [{"blockHash": block.hash}]

    first, *following = (
        Block(hash=hex(number), parent="", number=number, header=b"", transactions=transactions)
        for number in range(2 * WINDOW)
    )
    budget = MemoryBudget()
    prefetcher = LogPrefetcher(SimpleNamespace(complete=complete), budget.reserve("pool"))
    assert await prefetcher.complete(first, following) == [{"blockHash": first.hash}]
    assert fetched == list(range(in_flight))
    await prefetcher.clear()
    assert budget.used == 0
