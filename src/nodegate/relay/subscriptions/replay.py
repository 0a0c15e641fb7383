"""Fetches what the filters of one pool have missed since their last poll, as after a restart of the relay.

For example, a client has got the logs up to block 100. The next relay follows the chain from block 103 on, so the filter first gets
the logs of blocks 101 to 103. If a reorg has replaced block 100 meanwhile, they follow that block's removed logs and its successor's."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace

from nodegate.common.errors import Malformed, Unavailable
from nodegate.relay.subscriptions.chain import Block, Change, parse_block
from nodegate.relay.subscriptions.evidence import Log
from nodegate.relay.subscriptions.feed import Feed, Filter
from nodegate.relay.subscriptions.follower import Follower
from nodegate.relay.subscriptions.topics import LOGS
from nodegate.relay.tasks import BackgroundTasks, cancel_all

log = logging.getLogger("nodegate.subscriptions")

MAX_MISSED_BLOCKS = 1024
"""Added and removed ones together. A filter that has missed more is lost."""

MAX_KNOWN_BLOCKS = 2 * MAX_MISSED_BLOCKS
"""Fetched blocks that are kept for the next filters."""

CONCURRENT_BLOCKS = 16
CONCURRENT_LOGS = 4
"""Blocks that are fetched at once, and those whose logs are. One at a time, a filter might never catch up with a fast chain."""

MAX_ROUNDS = 4
"""Groups of filters that catch up at the same time, so that one with a long gap does not delay those that are polled after it."""

RETRY_DELAY = 0.5
"""Seconds between attempts."""

BLOCK_TIMEOUT = 2.0
LOGS_TIMEOUT = 30.0
"""Seconds after its first failed attempt at which a filter is lost: if no node has a block or its removed logs, as after a rewind,
and if none has the logs of a new block, which may be indexed late."""


class Replay:
    """For the filters of the topic with this `name`: heads or logs. Those that wait at the same time share their calls to nodes."""

    def __init__(self, follower: Follower, name: str) -> None:
        self._name = name
        self._follower = follower
        self._waiting: dict[Filter, asyncio.Event] = {}
        self._queued: list[Filter] = []  # those of them that are in no round yet
        self._rounds = 0
        self._failing_since: dict[Filter, float] = {}  # loop time
        self._blocks: dict[str, Block] = {}
        self._turn = 0  # of the node that returned a block last
        self._tasks = BackgroundTasks()

    def start(self, filter_: Filter) -> asyncio.Event:
        """Catch up a filter of the follower's feed. The event is set once it no longer `is_behind`, or is lost."""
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
        """Wake its polls, unless it needs another attempt."""
        if filter_.is_behind and not filter_.lost:
            return False
        self._failing_since.pop(filter_, None)
        self._waiting.pop(filter_).set()
        return True

    async def _attempt(self, filters: Collection[Filter]) -> None:
        with suppress(Malformed, Unavailable):  # no filter is lost because all nodes are down
            await self._follower.ready()
            await self._catch_up([each for each in filters if not each.lost])

    async def _catch_up(self, filters: Collection[Filter]) -> None:
        """Put the changes up to the feed's position before those that it publishes from now on. Raises like `_block`."""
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
            elif change.added or not change.removed:  # or else the follower has begun at a node that lags
                groups.append((change, group))
        await self._fill(groups)

    async def _change(self, start: str, head: Block) -> Change:
        """From the block with the hash `start` to `head`. Raises like `_block`."""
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
        """Collect each filter's change in a copy that shares its memory charge, and move it to the filter if all of it arrives."""
        copies = {each: replace(each, items=[]) for _, group in groups for each in group}
        # All changes end at the same block, so each filter joins the longest one at its own first block.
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
        """Raises Unavailable."""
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
        """The filters are `joining` by the index of their first block. Raises Unavailable."""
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
        """The logs of one block after the other. Raises Unavailable."""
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
        """A block of any branch. Raises Unavailable if no node returns it, and Malformed."""
        block = self._known(block_hash) or await self._fetch("eth_getBlockByHash", block_hash)
        if block.hash != block_hash:
            raise Malformed(f"a node returned block {block.hash} instead of {block_hash}")
        return block

    async def _prefetch(self, highest: int, lowest: int) -> int:
        """Fetch the highest blocks of a range at once, and return the lowest height that was tried. A block that is missing or
        on another branch is then fetched by its hash."""
        numbers = range(highest, lowest - 1, -1)[:CONCURRENT_BLOCKS]
        fetches = (self._fetch("eth_getBlockByNumber", hex(number)) for number in numbers)
        await asyncio.gather(*fetches, return_exceptions=True)
        return highest + 1 - len(numbers)

    async def _fetch(self, method: str, name: str) -> Block:
        self._turn, result = await self._follower.reads.call(method, [name, False], self._turn)
        block = replace(parse_block(result), header=b"", hashes="")
        if len(self._blocks) >= MAX_KNOWN_BLOCKS:
            del self._blocks[next(iter(self._blocks))]
        self._blocks[block.hash] = block
        return block

    async def _fail(self, filters: Collection[Filter], timeout: float) -> None:
        """A failure counts only while any node reports its head."""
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
        await asyncio.sleep(0)  # a log may be for thousands of filters
