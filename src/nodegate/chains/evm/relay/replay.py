"""Fetches the changes that a pool's filters have missed since their last poll, as after a restart of the relay.

For example, a client has received the logs up to block 100. The next relay follows the chain from block 103 on, so the
filter first gets the logs of blocks 101 to 103. If a reorg has replaced block 100 meanwhile, the filter begins with the
old block's logs, marked as removed, and the logs of the new block 100."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace

from cachetools import FIFOCache

from nodegate.chains.evm.relay.evidence import Log
from nodegate.chains.evm.relay.feed import Feed, Filter
from nodegate.chains.evm.relay.follower import Follower
from nodegate.chains.evm.relay.recent_blocks import Block, Change, parse_block
from nodegate.chains.evm.topics import LOGS
from nodegate.errors import Malformed, Unavailable
from nodegate.relay.tasks import BackgroundTasks, cancel_all

log = logging.getLogger("nodegate.subscriptions")

MAX_MISSED_BLOCKS = 1024
"""The most blocks, added and removed together, that are replayed for a filter. A filter that has missed more is
discarded."""

MAX_KNOWN_BLOCKS = 2 * MAX_MISSED_BLOCKS
"""The most block headers that are cached while filters catch up after a restart, so that filters which have missed the
same blocks need not fetch them again."""

CONCURRENT_BLOCKS = 16
"""The number of missed blocks that are fetched concurrently. One at a time, a filter might never catch up with a fast
chain."""
CONCURRENT_LOGS = 4
"""The number of missed blocks whose logs are fetched concurrently."""

MAX_ROUNDS = 4
"""The most concurrent tasks that fetch missed blocks, each for a group of filters. With only one, a filter that has
missed many blocks would delay all filters that are polled after it."""

RETRY_DELAY = 0.5
"""Seconds between attempts to fetch the changes that a filter has missed."""

BLOCK_TIMEOUT = 2.0
"""Seconds to keep retrying if no node has a block that a filter needs in order to catch up, or the logs of an orphaned
one. After that, the filter is discarded."""
LOGS_TIMEOUT = 30.0
"""Seconds of retries before a filter is discarded because no node has a new block's logs, which may be indexed late."""


class Replay:
    """Fetches the missed changes of one pool's filters. Filters that wait at the same time share their calls to nodes.

    - `name`: the filters' topic, either heads or logs."""

    def __init__(self, follower: Follower, name: str) -> None:
        self._name = name
        self._follower = follower
        self._waiting: dict[Filter, asyncio.Event] = {}
        # The filters with missed changes that no task has started to fetch yet.
        self._queued: list[Filter] = []
        self._rounds = 0
        # The event loop's time at which catching up first failed, for each filter.
        self._failing_since: dict[Filter, float] = {}
        self._blocks: FIFOCache[str, Block] = FIFOCache(MAX_KNOWN_BLOCKS)
        # The round-robin index of the node that last returned a block.
        self._turn = 0
        self._tasks = BackgroundTasks()

    def start(self, filter_: Filter) -> asyncio.Event:
        """Start fetching a filter's missed changes. Return an event that is set once the filter has caught up or is
        discarded.

        The filter must already be subscribed to new blocks, so that it misses none in the meantime."""
        if filter_ not in self._waiting:
            if not self._queued and self._rounds < MAX_ROUNDS:
                self._rounds += 1
                self._tasks.start(self._run())
            self._waiting[filter_] = asyncio.Event()
            self._queued.append(filter_)
        return self._waiting[filter_]

    async def close(self) -> None:
        await self._tasks.close()

    async def _run(self) -> None:
        while attempted := self._queued:
            self._queued = []
            try:
                await self._attempt(attempted)
            except Exception:
                log.exception("filters cannot continue")
                for each in attempted:
                    each.lost = True
            if unfinished := [each for each in attempted if not self._finish(each)]:
                await asyncio.sleep(RETRY_DELAY)
                self._queued += unfinished
        self._rounds -= 1
        if not self._rounds:
            self._blocks.clear()

    def _finish(self, filter_: Filter) -> bool:
        """If a filter has caught up on its missed changes, or has been discarded, wake the polls that wait for it and
        return True. Return False if it needs another attempt."""
        if filter_.is_behind and not filter_.lost:
            return False
        self._failing_since.pop(filter_, None)
        self._waiting.pop(filter_).set()
        return True

    async def _attempt(self, filters: Collection[Filter]) -> None:
        # If no node returns the head, the filters stay as they are, and the caller retries. An outage of all nodes must
        # not discard them.
        with suppress(Malformed, Unavailable):
            await self._follower.ready()
            await self._catch_up([each for each in filters if not each.lost])

    async def _catch_up(self, filters: Collection[Filter]) -> None:
        """Fetch the changes that each filter has missed, from its client's last poll up to the last published block.
        Insert them before any changes that arrive meanwhile. Raises Malformed and Unavailable."""
        target = await self._follower.position(self._name)
        if self._name == LOGS:
            self._follower.expect_removals()
        by_start: defaultdict[str, list[Filter]] = defaultdict(list)
        for each in filters:
            each.take()
            by_start[each.position.block].append(each)
        head = await self._block(target)
        groups: list[tuple[Change, list[Filter]]] = []
        for start, group in by_start.items():
            try:
                change = await self._change(start, head)
            except (Malformed, Unavailable):
                await self._fail(group, BLOCK_TIMEOUT)
                continue
            if change.has_gap:
                for each in group:
                    each.lost = True
            elif change.added or not change.removed:
                # These filters can catch up now. Filters for which blocks were only removed are retried later instead.
                # That case is no reorg: the relay got its head from a lagging node, and is still behind the filter's
                # client.
                groups.append((change, group))
        await self._fill(groups)

    async def _change(self, start: str, head: Block) -> Change:
        """Return the blocks removed and added between the block with the hash `start` and the head. Raises Malformed
        and Unavailable."""
        removed: list[Block] = []
        added: list[Block] = []
        old = await self._block(start)
        new = head
        prefetched = head.number
        while old.hash != new.hash:
            distance = abs(new.number - old.number)
            if len(removed) + len(added) + max(distance, 1) > MAX_MISSED_BLOCKS:
                return Change(has_gap=True)
            if old.number >= new.number:
                removed.append(old)
                old = await self._block(old.parent)
            else:
                added.append(new)
                if self._known(new.parent) is None and new.number <= prefetched:
                    prefetched = await self._prefetch(new.number - 1, 0 if removed else old.number + 1)
                new = await self._block(new.parent)
        return Change(removed=tuple(removed), added=tuple(reversed(added)))

    async def _fill(self, groups: Collection[tuple[Change, list[Filter]]]) -> None:
        """Give each group of filters the heads or logs of the blocks that it has missed.

        They are first collected in a temporary copy of each filter, so that a failure halfway leaves the filter
        unchanged."""
        copies = {each: replace(each, items=[]) for _, group in groups for each in group}
        # All filters catch up to the same block. So the longest run of blocks is replayed once, and each filter joins
        # at its first missed block.
        longest = max((change.added for change, _ in groups), key=len, default=())
        joining: defaultdict[int, list[Filter]] = defaultdict(list)
        joined: list[Filter] = []
        for change, group in groups:
            try:
                await self._publish_removed(change.removed, [copies[each] for each in group])
            except Unavailable:
                await self._fail(group, BLOCK_TIMEOUT)
            else:
                joining[len(longest) - len(change.added)] += (copies[each] for each in group)
                joined += group
        try:
            await self._publish_added(longest, joining)
        except Unavailable:
            await self._fail(joined, LOGS_TIMEOUT)
        else:
            for each in joined:
                each.prepend(copies[each])
                each.is_behind = False
        for copy in copies.values():
            copy.take()

    async def _publish_removed(self, blocks: Sequence[Block], filters: Collection[Filter]) -> None:
        """Give log filters the logs of orphaned blocks, marked as removed. Raises Unavailable."""
        if self._name != LOGS:
            return
        feed = Feed()
        for each in filters:
            feed.add(each)
        async with aclosing(self._logs_of(blocks)) as fetched:
            async for logs in fetched:
                await _publish(feed, [{**each, "removed": True} for each in logs])

    async def _publish_added(
        self, blocks: Sequence[Block], joining: Mapping[int, Collection[Filter]]
    ) -> None:
        """Give filters the heads or logs of the blocks that they have missed. Raises Unavailable.

        - `joining`: the filters, by the index of the first block that they need."""
        feed = Feed()
        async with aclosing(self._logs_of(blocks)) as fetched:
            for index, block in enumerate(blocks):
                for each in joining.get(index, ()):
                    feed.add(each)
                if self._name == LOGS:
                    await _publish(feed, await anext(fetched))
                else:
                    feed.publish_head(block)

    async def _logs_of(self, blocks: Sequence[Block]) -> AsyncGenerator[list[Log], None]:
        """Yield each block's logs in order, while fetching a few blocks ahead. Raises Unavailable."""
        fetching: deque[asyncio.Task[list[Log]]] = deque()
        try:
            for index in range(len(blocks)):
                for block in blocks[index + len(fetching) : index + CONCURRENT_LOGS]:
                    fetching.append(asyncio.create_task(self._follower.logs.complete(block)))
                yield await fetching.popleft()
        finally:
            await cancel_all(fetching)

    def _known(self, block_hash: str) -> Block | None:
        return self._blocks.get(block_hash) or self._follower.chain.get(block_hash)

    async def _block(self, block_hash: str) -> Block:
        """Return the block with this hash, from memory or a node, even if it is orphaned. Raises Unavailable and
        Malformed."""
        block = self._known(block_hash) or await self._fetch("eth_getBlockByHash", block_hash)
        if block.hash != block_hash:
            raise Malformed(f"a node returned block {block.hash} instead of {block_hash}")
        return block

    async def _prefetch(self, highest: int, lowest: int) -> int:
        """Fetch up to 16 blocks concurrently, from `highest` down towards `lowest`, and cache them. Return the lowest
        height that was requested.

        This only speeds up the caller's walk along parent hashes, so failures are ignored."""
        numbers = range(highest, lowest - 1, -1)[:CONCURRENT_BLOCKS]
        fetches = (self._fetch("eth_getBlockByNumber", hex(number)) for number in numbers)
        await asyncio.gather(*fetches, return_exceptions=True)
        return highest + 1 - len(numbers)

    async def _fetch(self, method: str, name: str) -> Block:
        self._turn, result = await self._follower.reads.call(method, [name, False], self._turn)
        block = replace(parse_block(result), header=b"", hashes="")
        self._blocks[block.hash] = block
        return block

    async def _fail(self, filters: Collection[Filter], timeout: float) -> None:
        """Record a failed attempt to catch up, and discard the filters that have been failing for `timeout` seconds.

        If no node even returns its head, the whole pool is down. The timers are then reset, so that the filters survive
        the outage."""
        try:
            await self._fetch("eth_getBlockByNumber", "latest")
        except (Malformed, Unavailable):
            self._failing_since.clear()
            return
        now = asyncio.get_running_loop().time()
        for each in filters:
            each.lost |= now - self._failing_since.setdefault(each, now) >= timeout


async def _publish(feed: Feed, logs: Sequence[Log]) -> None:
    for each in logs:
        feed.publish_log(each)
        # Let other tasks run, because one log may go to thousands of filters.
        await asyncio.sleep(0)
