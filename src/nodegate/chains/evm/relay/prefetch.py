"""Fetches several blocks, or their logs, concurrently.

With one fetch at a time, subscriptions would fall ever further behind if a round trip is longer than the block time."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice, takewhile

from nodegate.chains.evm.relay.block_logs import BlockLogs
from nodegate.chains.evm.relay.evidence import Log
from nodegate.chains.evm.relay.recent_blocks import Block, parse_block
from nodegate.errors import Malformed, Unavailable
from nodegate.relay.fan_out import fan_out
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.subscriptions.sources import Sources
from nodegate.relay.tasks import cancel_all

WINDOW = 6
"""The most blocks that are fetched concurrently. With a round trip of 300 ms, that keeps up with twenty blocks a
second."""

BYTES_PER_TRANSACTION = 8 * 1024
"""An estimate of the memory for a transaction's receipt and logs."""


async def blocks_at(reads: Sources, heights: Iterable[int], turn: int) -> list[Block]:
    """Fetch the blocks at these heights concurrently, and return them in any order. Stop at the first failure.

    - `turn`: the round-robin index of the node to ask first."""
    blocks: list[Block] = []

    async def fetch(height: int) -> Block:
        _, result = await reads.call("eth_getBlockByNumber", [hex(height), False], turn)
        return parse_block(result)

    with suppress(Malformed, Unavailable):
        async with fan_out(fetch, heights, needed=lambda: WINDOW) as results:
            async for _, block in results:
                blocks.append(block)
    return blocks


class LogPrefetcher:
    """Fetches a block's logs, and meanwhile those of the blocks that are due next, while memory is spare."""

    def __init__(self, logs: BlockLogs, reservation: Reservation) -> None:
        self._reservation = reservation
        self._logs = logs
        self._fetches: dict[Block, asyncio.Task[list[Log] | None]] = {}

    async def complete(self, block: Block, following: Iterable[Block]) -> list[Log] | None:
        """Fetch all logs of a block, and start fetching those of the following blocks. Return None if no node has them
        all."""
        self._reservation.release()
        wanted = {block, *takewhile(self._try_reserve, islice(following, WINDOW - 1))}
        await cancel_all([self._fetches.pop(each) for each in self._fetches.keys() - wanted])
        for each in sorted(wanted - self._fetches.keys(), key=lambda each: each.number):
            self._fetches[each] = asyncio.create_task(self._fetch(each))
        return await self._fetches.pop(block)

    async def clear(self) -> None:
        """Drop the logs that were fetched in advance."""
        await cancel_all(self._fetches.values())
        self._fetches.clear()
        self._reservation.release()

    def _try_reserve(self, block: Block) -> bool:
        return self._reservation.try_spare(BYTES_PER_TRANSACTION * (block.transactions or 1))

    async def _fetch(self, block: Block) -> list[Log] | None:
        try:
            return await self._logs.complete(block)
        except Unavailable:
            return None
