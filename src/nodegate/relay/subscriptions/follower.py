"""Follows what is new in a pool, and tells the feed. Each second another node is asked for its head, so that none
which stands still is believed for long. A node that offers a WebSocket also tells at once."""

from __future__ import annotations

import asyncio
import json
import logging
import zlib
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from nodegate.common.errors import Malformed, Unavailable
from nodegate.relay.jsonrpc import to_bytes
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.reads import Reads
from nodegate.relay.subscriptions.chain import KEPT, Block, Chain, read_block
from nodegate.relay.subscriptions.feed import Feed
from nodegate.relay.subscriptions.node_socket import NodeSocket, PendingPoller
from nodegate.relay.subscriptions.topics import Topic, is_log

log = logging.getLogger("nodegate.subscriptions")

EVERY = 1.0
"""Seconds between two questions for the head."""

LEAPS_BELIEVED = 5
"""Answers in a row, from one node after the other, until a head far above or below all known ones is believed. By then a
node that makes its height up has been found out, and one that is a little behind is not alone."""

HANDED_OUT_AFTER = (0.02, 0.05, 0.1, 0.2)
"""Seconds between tries to get a block that a node has told of."""

LOGS_PATIENCE = 2.0
"""Seconds after which another node is asked for a block's logs, too: they may be real work."""

LOGS_AGAIN = (0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 10.0)
"""Seconds between tries to get the logs of a block: a node may not know it yet, or all are away for a moment."""

MAX_RETAINED_BYTES = 8 * 2**20
"""Of the compressed logs that a pool keeps for reorganisations."""


class Follower:
    """The news of `pool`. `place` is the UNIX socket where HAProxy takes the service's own requests."""

    def __init__(self, pool: str, place: Path, budget: MemoryBudget) -> None:
        self.feed = Feed()
        self.chain = Chain()
        self.reads = Reads(pool, place)
        self._socket = NodeSocket(self.reads, self.feed, self._hear)
        self._poller = PendingPoller(self.reads, self.feed, self._socket)
        self._turn = 0  # the number of the node that was asked last
        self._leaps = 0  # answers in a row that no chain leads to
        self._offering = asyncio.Lock()
        self._first = asyncio.Lock()
        # Blocks whose logs are to be told: added or removed.
        self._due: deque[tuple[bool, Block]] = deque(maxlen=2 * KEPT)
        self._logs_due = asyncio.Event()
        self._told: dict[str, bytes] = {}  # compressed logs by block, as long as it may be removed
        self._reservation = budget.reserve(f"pool {pool}")
        runs = (self._watch, self._socket.run, self._poller.run, self._tell_logs)
        self._tasks = [asyncio.create_task(keep_running(run)) for run in runs]

    async def ready(self) -> None:
        """Know the head, so that whatever comes after this is told. Raises Unavailable when no node tells it."""
        async with self._first:  # one look is enough for all who come together
            if not self.feed.wanted:  # else it is looked at all the time
                await self._look()

    async def offers(self, topic: Topic) -> bool:
        """Have nodes asked for a topic that was just added to the feed. Returns whether any node offers it."""
        return (
            self._poller.delivers(topic)
            or await self._socket.offers(topic)
            or await self._poller.offers(topic)
        )

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self.reads.session.close()

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(EVERY)
            if not self.feed.wanted:
                self.chain = Chain()  # nobody is owed what happens from now on
                continue
            with suppress(Unavailable):
                await self._look()

    async def _look(self) -> None:
        self._turn += 1
        number, found = await self.reads.ask("eth_getBlockByNumber", ["latest", False], self._turn)
        try:
            head = read_block(found)
            self._leaps = self._leaps + 1 if self.chain.is_leap(head) else 0
            if await self._offer(head, number):
                self._socket.missed += 1
        except Malformed as error:
            raise Unavailable(f"pool {self.reads.pool}: {error}") from error

    async def _hear(self, head: Block, number: int) -> None:
        """The node `number` tells of its head by WebSocket. Raises as `_offer`."""
        if head not in self.chain:
            number, found = await self._handed_out(head, number)
            head = replace(head, hashes=read_block(found).hashes)
        await self._offer(head, number)

    async def _handed_out(self, head: Block, number: int) -> tuple[int, object]:
        """The block from a node that hands it out, which some tell of a moment before, and whose it is. Raises Unavailable."""
        for pause in HANDED_OUT_AFTER:
            with suppress(Unavailable):
                return await self.reads.ask("eth_getBlockByHash", [head.hash, False], number)
            await asyncio.sleep(pause)
        raise Unavailable(f"no node of pool {self.reads.pool} has block {head.number}, of which one has told")

    async def _offer(self, head: Block, number: int) -> bool:
        """Whether the head of node `number` was new. Raises Malformed, and Unavailable when no node has the blocks
        before it."""
        async with self._offering:
            if self.chain.is_leap(head) and self._leaps < LEAPS_BELIEVED:
                return False
            while isinstance(change := self.chain.offer(head), str):
                _, found = await self.reads.ask("eth_getBlockByHash", [change, False], number)
                if (parent := read_block(found)).hash != change:
                    raise Malformed(f"a node has told {parent.hash} when it was asked for {change}")
                self.chain.add_ancestor(parent)
            if (top := self.chain.head) and head.hash == top.hash:
                # Who hears of the block may ask for it at once.
                await self.reads.tell(
                    head.number, number, "".join(each.hashes for each in change.added[::-1])
                )
            for block in change.added:
                self.reads.best = number
                self.feed.tell_head(block)
            self._due += [(False, block) for block in change.removed]
            self._due += [(True, block) for block in change.added]
            self._logs_due.set()
            return bool(change.added)

    async def _tell_logs(self) -> None:
        while True:
            await self._logs_due.wait()
            self._logs_due.clear()
            while self._due:
                added, block = self._due.popleft()
                if added and self.feed.wants_logs:
                    await self._tell(self._retain(block, await self._logs_of(block)))
                elif not added and (retained := self._told.pop(block.hash, None)):
                    await self._tell(
                        {**each, "removed": True} for each in json.loads(zlib.decompress(retained))
                    )

    def _retain(self, block: Block, logs: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Keep a block's `logs` for a reorganisation, in place of the oldest ones, and return them."""
        self._told[block.hash] = zlib.compress(to_bytes(logs), 1)
        while (size := sum(map(len, self._told.values()))) > MAX_RETAINED_BYTES or len(self._told) > KEPT:
            del self._told[next(iter(self._told))]
        # Kept even if the budget is exhausted: clients must not be able to make others miss removed logs.
        self._reservation.try_resize(size)
        return logs

    async def _tell(self, logs: Iterable[Mapping[str, Any]]) -> None:
        """Tell the feed of logs, and let others have their turn after each: thousands may want it."""
        for each in logs:
            self.feed.tell_log(each)
            await asyncio.sleep(0)

    async def _logs_of(self, block: Block) -> list[dict[str, Any]]:
        """The logs of a block; none when it has left the chain before any node told them."""
        question = [{"blockHash": block.hash}]
        for pause in LOGS_AGAIN:
            if block not in self.chain:
                return []
            try:
                _, found = await self.reads.ask("eth_getLogs", question, self.reads.best, LOGS_PATIENCE)
            except Unavailable:
                await asyncio.sleep(pause)
            else:
                return [each for each in found if is_log(each)] if isinstance(found, list) else []
        log.warning("pool %s: no node tells the logs of block %d", self.reads.pool, block.number)
        return []


PAUSE = 1.0
"""Seconds after which a loop that failed begins again."""


async def keep_running(run: Callable[[], Awaitable[None]]) -> None:
    """Run what should never end, and again when it fails, for ever."""
    while True:
        try:
            await run()
        except Exception:
            log.exception("%s failed; it begins again", run)
        await asyncio.sleep(PAUSE)
