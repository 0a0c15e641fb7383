"""Follows a pool's chain, and publishes new blocks and logs to the pool's subscribers.

Each second, the follower polls the next node for its head, so that a stalled node is not trusted for long. A node with
a WebSocket also pushes its heads at once. A reorg is followed only when most nodes have it. Nodes are addressed by
*turn*: a round-robin index into the nodes in service (see `sources`).

If only paid providers serve the pool, it saves calls: it polls only when the next block is expected, does not fetch the
full block for a pushed head, and asks no second node about a head that simply extends the chain."""

from __future__ import annotations

import asyncio
import json
import logging
import zlib
from collections import Counter, deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from nodegate.chains.evm.relay import polling
from nodegate.chains.evm.relay.block_logs import BlockLogs
from nodegate.chains.evm.relay.block_sources import BlockSources
from nodegate.chains.evm.relay.feed import Feed
from nodegate.chains.evm.relay.forwarding import Forwarder
from nodegate.chains.evm.relay.log_index import LogIndex
from nodegate.chains.evm.relay.node_socket import NodeSocket, PendingPoller
from nodegate.chains.evm.relay.prefetch import LogPrefetcher, blocks_at
from nodegate.chains.evm.relay.receipts import ReceiptPublisher
from nodegate.chains.evm.relay.recent_blocks import MAX_BLOCKS, Block, Chain, Change, parse_block
from nodegate.chains.evm.topics import HEADS, LOGS, RECEIPTS, Topic
from nodegate.errors import Malformed, Unavailable
from nodegate.relay.announcements import announce_block
from nodegate.relay.guards import Guards
from nodegate.relay.jsonrpc import hash_prefix, to_bytes
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.tasks import BackgroundTasks, cancel_all, keep_running

log = logging.getLogger("nodegate.subscriptions")

POLL_INTERVAL = 1.0
"""Seconds between polls for the head."""

JUMP_CONFIRMATIONS = 5
"""The number of consecutive polls, at one node after another, that must return a head far from all
known blocks before it is accepted. That leaves time to detect a node that fakes its height, and keeps
one lagging node from deciding alone."""

MAX_TRACED_DEPTH = 64
"""How many blocks before the oldest known one are searched for a reorg's common ancestor."""

MAX_VOTERS = 5
"""The most nodes that are asked which branch they have before a reorg is followed."""
VOTE_TIMEOUT = 2.0
"""Seconds to wait for the slowest of the nodes that vote on a reorg."""

SECOND_OPINION_TIMEOUT = 0.1
"""Seconds for which the relay delays publishing a new head while it asks a second node for its block at that height, to
detect a fork."""

BLOCK_RETRY_DELAYS = (0.02, 0.05, 0.1, 0.2)
"""Seconds between attempts to fetch a block that a node has announced."""

LOGS_RETRY_DELAYS = (0.05, 0.1, 0.2, 0.3, 0.5, *[1.0] * 5, *[2.0] * 12)
"""Seconds between attempts to fetch a block's logs: nodes may index them late, or all may be briefly down."""

MAX_RETAINED_BYTES = 8 * 2**20
"""The most bytes of compressed recent logs that are kept per pool. After a reorg, subscribers get them again with
`removed: true`."""


class Follower:
    """Tracks one pool's chain, and publishes its new blocks and logs to the subscribers.

    - `path`: HAProxy's UNIX socket for the relay's own calls to nodes."""

    def __init__(self, pool: str, path: Path, budget: MemoryBudget, guards: Guards) -> None:
        self.feed = Feed()
        self.chain = Chain()
        self.reads = BlockSources(pool, path, is_urgent=True)
        self.logs = BlockLogs(self.reads, self.feed.lose_logs, guards.for_pool)
        self.log_index = LogIndex(self.logs, self.reads)
        self._prefetcher = LogPrefetcher(self.logs, budget.reserve(f"prefetch {pool}"))
        self._socket = NodeSocket(self.reads, self.feed, self._on_pushed_head)
        self._poller = PendingPoller(self.reads, self.feed, self._socket)
        self._forwarder = Forwarder(self.reads, self.feed)
        self._receipts = ReceiptPublisher(self.reads, self.feed, LOGS_RETRY_DELAYS)
        self._path = path
        # The round-robin index of the node that was polled last.
        self._turn = 0
        # The number of consecutive polled heads that could not be linked to the known blocks.
        self._jumps = 0
        # The event loop's time until which new heads are published without asking a second node whether it has a
        # different block.
        self._second_opinion_at = 0.0
        # The event loop's time of the next poll for the head. It is used to save calls if only paid providers serve the
        # pool; otherwise the relay polls every second.
        self._poll_due_at = 0.0
        self._offering = asyncio.Lock()
        self._applying = BackgroundTasks()
        self._first_poll = asyncio.Lock()
        # Blocks whose logs have yet to be published: (True if added and False if removed, block).
        self._due: deque[tuple[bool, Block]] = deque(maxlen=2 * MAX_BLOCKS)
        self._logs_due = asyncio.Event()
        # This lock is held while one block's logs are published, so that no eth_getFilterChanges call sees only a part
        # of them.
        self._publishing_logs = asyncio.Lock()
        # The hash of the last block that has been published, by topic name.
        self._positions: dict[str, str] = {}
        # The compressed logs of recent blocks, by block hash. After a reorg, subscribers get them again with `removed:
        # true`. None means that they are not in memory, and would have to be fetched from a node.
        self._retained: dict[str, bytes | None] = {}
        self._reservation = budget.reserve(f"pool {pool}")
        runs = (self._watch, self._socket.run, self._poller.run, self._publish_due_logs, self._review_logs)
        self._tasks = [asyncio.create_task(keep_running(run)) for run in (*runs, self._receipts.run)]

    async def ready(self) -> None:
        """Fetch the head, so that all later blocks are published. Raises Unavailable if no node reports it."""
        # The lock keeps clients that subscribe at the same time from each asking a node for the head.
        async with self._first_poll:
            # Fetch the head only if it may be stale or is unknown. While there are subscribers, a background loop keeps
            # it current.
            if not self.feed.has_subscribers or self.chain.head is None:
                await self._poll()

    async def offers(self, topic: Topic) -> bool:
        """Make sure that a newly subscribed topic gets its notifications, by subscribing at a node or polling one if
        necessary. Return False if no node supports the topic."""
        if topic.is_forwarded:
            return await self._forwarder.offers(topic)
        if topic.name == RECEIPTS and not await self._receipts.is_offered(self.chain.head):
            return False
        return (
            self._poller.delivers(topic)
            or await self._socket.offers(topic)
            or await self._poller.offers(topic)
        )

    async def position(self, name: str) -> str:
        """Return the hash of the last block published for a topic; empty for topics other than heads and logs.

        If a block's logs are just being published, this waits for the last of them. Until its next `await`, the caller
        can thus be sure that no filter holds only a part of a block's logs."""
        if name != LOGS:
            return self._positions.get(name, "")
        async with self._publishing_logs:
            return self._positions.get(name, "")

    def expect_removals(self) -> None:
        """Mark all known blocks so that a reorg sends their logs with `removed: true`.

        Normally that happens only for logs that this process has published. But a filter that was restored after a
        restart has also received logs from before then."""
        known = [*self.chain.hashes(), *(block.hash for _, block in self._due)]
        self._retained = dict.fromkeys(known) | self._retained

    async def announce_to(self, client: str) -> None:
        """Report to HAProxy that a client has seen the newest published block, so that its later reads go to nodes that
        have that block."""
        if (head := self.chain.head) is not None:
            hashes = hash_prefix(head.hash)
            await announce_block(
                self._path, self.reads.pool, height=head.number, hashes=hashes, clients=[client]
            )

    async def close(self) -> None:
        await cancel_all(self._tasks)
        await self._applying.close()
        await self._forwarder.close()
        await self._prefetcher.clear()
        await self.log_index.close()
        await self.reads.session.close()

    async def _watch(self) -> None:
        while True:
            await self._until_poll_is_due()
            if self.feed.has_subscribers:
                with suppress(Unavailable):
                    await self._poll()
            elif not self._first_poll.locked() and not self._offering.locked():
                # Without subscribers, polling stops. Forget the known blocks, so that the next subscriber does not
                # cause all blocks since then to be fetched.
                self.chain = Chain()

    async def _until_poll_is_due(self) -> None:
        await asyncio.sleep(POLL_INTERVAL)
        clock = asyncio.get_running_loop().time
        while (left := self._poll_due_at - clock()) > 0:
            if not self.feed.has_subscribers or not self.reads.spares_calls:
                return
            await asyncio.sleep(min(left, POLL_INTERVAL))

    def _block_time(self) -> float:
        return polling.block_time(self.chain.timestamps(polling.RECENT_BLOCKS))

    async def _review_logs(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL)
            await self.logs.review()

    async def _poll(self) -> None:
        self._turn += 1
        started = asyncio.get_running_loop().time()
        turn, result = await self.reads.call("eth_getBlockByNumber", ["latest", False], self._turn)
        try:
            head = parse_block(result)
            self._jumps = self._jumps + 1 if self.chain.is_jump(head) else 0
            is_new = await self._offer(head, turn)
        except Malformed as error:
            raise Unavailable(f"pool {self.reads.pool}: {error}") from error
        self._socket.missed += is_new
        # Poll less often while a node's WebSocket pushes every new head. Keep the normal rate if the head just polled
        # was not accepted, for example because it may be on a fork: further polls have to resolve that.
        has_socket = self._socket.delivers(Topic(HEADS)) and head in self.chain and not self._socket.missed
        delay = polling.delay_after_poll(self._block_time(), found_block=is_new, has_socket=has_socket)
        self._poll_due_at = started + delay

    async def _on_pushed_head(self, head: Block, turn: int) -> None:
        """Handle a head that a node has pushed over its WebSocket. Raises Malformed and Unavailable."""
        if self.reads.spares_calls:
            # Providers charge per call, so the full block is not fetched. Its transaction count is set to a lower bound
            # instead: 1 if the header shows used gas.
            head = replace(head, transactions=int(head.used_gas))
        elif head not in self.chain:
            turn, result = await self._fetch_announced(head, turn)
            full = parse_block(result)
            head = replace(head, hashes=full.hashes, transactions=full.transactions, bloom=full.bloom)
        if await self._offer(head, turn):
            now = asyncio.get_running_loop().time()
            self._poll_due_at = now + polling.delay_after_push(self._block_time())

    async def _fetch_announced(self, head: Block, turn: int) -> tuple[int, object]:
        """Fetch an announced block, with retries, because some nodes serve it a moment late.

        Returns (round-robin index of the node that responded, block). Raises Unavailable."""
        for delay in BLOCK_RETRY_DELAYS:
            with suppress(Unavailable):
                return await self.reads.call("eth_getBlockByHash", [head.hash, False], turn)
            await asyncio.sleep(delay)
        raise Unavailable(
            f"no node of pool {self.reads.pool} has block {head.number}, although one announced it"
        )

    async def _offer(self, head: Block, turn: int) -> bool:
        """Apply a node's head to the chain, publish the change, and return whether any block was added.

        Raises Malformed, or Unavailable if no node has the head's ancestors."""
        await self._offering.acquire()
        # Shield the work: the caller is cancelled if its client leaves, or if its WebSocket moves to another node. A
        # block could otherwise be in the chain without ever being published.
        applying = self._applying.start(self._apply(head, turn))
        applying.add_done_callback(lambda _: self._offering.release())
        return await asyncio.shield(applying)

    async def _apply(self, head: Block, turn: int) -> bool:
        await self._prefetch_ancestors(head, turn)
        if self.chain.is_jump(head):
            if self._jumps < JUMP_CONFIRMATIONS or await self._is_lagging(head):
                return False
        elif await self._is_minority_fork(head, turn):
            return False
        if self.chain.head is None:
            self._positions = dict.fromkeys((HEADS, LOGS), head.hash)
        while isinstance(change := self.chain.offer(head), str):
            await self._fetch_ancestor(change, turn)
        if change.has_gap and change.removed:
            change = await self._trace_reorg(change, turn)
        heads = change.added
        if (top := self.chain.head) and head.hash == top.hash:
            # Report the new block to HAProxy before notifying subscribers. A client may request it at once, and
            # HAProxy must then choose a node that has it.
            await announce_block(
                self._path,
                self.reads.pool,
                height=top.number,
                hashes="".join(each.hashes for each in heads[::-1]) or hash_prefix(top.hash),
                clients=self.feed.notified_clients,
                server=self.reads.source_of(top.hash),
                is_reorg=bool(change.removed),
            )
        for block in heads:
            self.reads.best = turn
            self.feed.publish_head(block)
            self._positions[HEADS] = block.hash
        if change.has_gap or len(self._due) + len(change.removed) + len(change.added) > 2 * MAX_BLOCKS:
            self.feed.lose_logs()
        self._due += [(False, block) for block in change.removed]
        self._due += [(True, block) for block in change.added]
        self._logs_due.set()
        self._receipts.add(change)
        return bool(change.added)

    async def _trace_reorg(self, change: Change, turn: int) -> Change:
        """Complete a reorg that began before the oldest known block: fetch both branches back to their common ancestor,
        as far as nodes still have them.

        Just after startup the relay knows few blocks, so this can be necessary even for a short reorg."""
        removed = list(change.removed)
        added = list(reversed(change.added))
        lowest = removed[-1].number - MAX_TRACED_DEPTH
        try:
            for _ in range(2 * MAX_TRACED_DEPTH):
                old, new = removed[-1], added[-1]
                # If the new branch's oldest fetched block is the common ancestor itself, drop it from the added blocks.
                # That can happen on a chain that skips heights.
                if old.parent == new.hash:
                    added.pop()
                if old.parent in (new.parent, new.hash) or new.number <= lowest:
                    break
                branch = removed if old.number > new.number else added
                branch.append(await self._fetch_block(branch[-1].parent, turn))
        except (Malformed, Unavailable):
            added += await self._ancestors_since(removed[-1].timestamp, added[-1], turn)
        has_gap = not added or removed[-1].parent != added[-1].parent
        # Have the logs of all orphaned blocks sent with `removed: true`, even those that the relay never published.
        # Subscribers may have fetched them with eth_getLogs.
        if not has_gap:
            self._retained |= {block.hash: None for block in removed if block.hash not in self._retained}
        return Change(removed=tuple(removed), added=tuple(reversed(added)), has_gap=has_gap)

    async def _ancestors_since(self, timestamp: int, block: Block, turn: int) -> list[Block]:
        """Return the ancestors of a block that are newer than a timestamp, newest first.

        It is the fallback for finding a reorg's new blocks if the nodes have deleted the old branch, which hides the
        common ancestor. The timestamp is that of an orphaned block, so any newer block must come after the fork."""
        ancestors: list[Block] = []
        with suppress(Malformed, Unavailable):
            while 0 < timestamp < block.timestamp and len(ancestors) < MAX_TRACED_DEPTH:
                block = await self._fetch_block(block.parent, turn)
                ancestors.append(block)
        return [each for each in ancestors if each.timestamp > timestamp]

    async def _prefetch_ancestors(self, head: Block, turn: int) -> None:
        """Fetch the blocks between the published head and a new head concurrently, if the node is distant.

        Following their parent hashes would take one long round trip per block."""
        top = self.chain.head
        if top is None or not self.reads.is_distant(turn) or self.chain.is_jump(head):
            return
        if self.chain.has_parent_of(head) or self.chain.ancestor(head.parent):
            return
        for block in await blocks_at(self.reads, range(top.number + 1, head.number), turn):
            self.chain.add_ancestor(block)

    async def _fetch_ancestor(self, block_hash: str, turn: int) -> Block:
        block = await self._fetch_block(block_hash, turn)
        self.chain.add_ancestor(block)
        return block

    async def _fetch_block(self, block_hash: str, turn: int) -> Block:
        _, result = await self.reads.call("eth_getBlockByHash", [block_hash, False], turn)
        if (block := parse_block(result)).hash != block_hash:
            raise Malformed(f"a node returned block {block.hash} instead of {block_hash}")
        return block

    async def _is_lagging(self, head: Block) -> bool:
        """Whether a head below the last published block merely comes from a lagging node. That is so if some node still
        has the published block; otherwise the chain itself may have been rolled back."""
        top = self.chain.head
        return top is not None and head.number < top.number and top.hash in await self._hashes_at(top.number)

    async def _is_minority_fork(self, head: Block, turn: int) -> bool:
        """Return whether a node's head must be ignored, because too few nodes have its branch.

        That is so if more nodes contradict the head than share it, or if it would replace a published block that at
        least as many nodes have. A head that no other node has yet is published without waiting for them."""
        if (top := self.chain.head) is None or head in self.chain:
            return False
        first = head
        for _ in range(head.number - top.number):
            if first.number <= top.number or self.chain.has_parent_of(first):
                break
            first = self.chain.ancestor(first.parent) or await self._fetch_ancestor(first.parent, turn)
        if first.parent != top.hash:
            published = self.chain.first_from(first.number) or top
            votes = await self._hashes_at(first.number)
            # On a chain that skips heights, the published branch and the competing one may begin at different heights.
            # Then also count the nodes' blocks at the height where the published branch begins.
            if published.number != first.number:
                votes += await self._hashes_at(published.number)
            return votes[first.hash] <= votes[published.hash]
        if self.reads.spares_calls or not await self._is_contradicted(head, turn):
            return False
        votes = await self._hashes_at(head.number)
        return votes[head.hash] < max(votes.values(), default=0)

    async def _is_contradicted(self, head: Block, turn: int) -> bool:
        """Ask a second node whether it has a different block at a new head's height.

        If it has not, this check is skipped for the next second, to limit the calls on fast chains."""
        if (now := asyncio.get_running_loop().time()) < self._second_opinion_at:
            return False
        others = await self._hashes_at(head.number, nodes=1, timeout=SECOND_OPINION_TIMEOUT, without=turn)
        if not others.keys() - {head.hash}:
            self._second_opinion_at = now + POLL_INTERVAL
        return now >= self._second_opinion_at

    async def _hashes_at(
        self,
        height: int,
        *,
        nodes: int = MAX_VOTERS,
        timeout: float = VOTE_TIMEOUT,
        without: int | None = None,
    ) -> Counter[str | None]:
        """Ask several nodes for their block at a height, and count how many return each hash.

        - `without`: the round-robin index of a node to leave out."""
        params = [hex(height), False]
        blocks = await self.reads.survey(
            "eth_getBlockByNumber", params, nodes=nodes, timeout=timeout, without=without
        )
        return Counter(str(block.get("hash")) for block in blocks if isinstance(block, dict))

    async def _publish_due_logs(self) -> None:
        while True:
            await self._logs_due.wait()
            self._logs_due.clear()
            while self._due:
                added, block = self._due.popleft()
                logs = await (self._added_logs(block) if added else self._removed_logs(block))
                if logs is None:
                    continue
                async with self._publishing_logs:
                    await self._publish_logs(logs)
                    if added:
                        self._positions[LOGS] = block.hash
                    elif self._positions.get(LOGS) == block.hash:
                        self._positions[LOGS] = block.parent
            await self._prefetcher.clear()

    async def _added_logs(self, block: Block) -> list[dict[str, Any]] | None:
        """Fetch a new block's logs, and keep a copy in case a reorg has to report them as removed. Return None if the
        block is orphaned before any logs are found; the caller then skips it."""
        if not self.feed.has_log_subscribers:
            return []
        logs = self._retain(block, await self._logs_of(block))
        return None if not logs and (False, block) in self._due else logs

    async def _removed_logs(self, block: Block) -> list[dict[str, Any]]:
        if block.hash not in self._retained:
            return []
        retained = self._retained.pop(block.hash)
        if not self.feed.has_log_subscribers:
            return []
        try:
            logs = json.loads(zlib.decompress(retained)) if retained else await self.logs.complete(block)
        except Unavailable:
            self.feed.lose_logs()
            return []
        return [{**each, "removed": True} for each in logs]

    def _retain(self, block: Block, logs: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Keep a compressed copy of a block's logs, in case a reorg has to report them as removed. The oldest blocks'
        copies are evicted to stay within the size limit. Return `logs` unchanged."""
        self._retained[block.hash] = zlib.compress(to_bytes(logs), 1)
        while len(self._retained) > MAX_BLOCKS:
            del self._retained[next(iter(self._retained))]
        size = sum(len(each) for each in self._retained.values() if each)
        for block_hash, retained in self._retained.items():
            if retained and size > MAX_RETAINED_BYTES:
                self._retained[block_hash] = None
                size -= len(retained)
        # Count the kept logs against the memory budget, but keep them even if it is exhausted. Otherwise a client that
        # exhausts it could keep others from getting a reorg's removed logs.
        self._reservation.try_resize(size)
        return logs

    async def _publish_logs(self, logs: Iterable[Mapping[str, Any]]) -> None:
        """Publish logs, and let other tasks run after each one, because a log may have thousands of subscribers."""
        for each in logs:
            self.feed.publish_log(each)
            await asyncio.sleep(0)

    async def _logs_of(self, block: Block) -> list[dict[str, Any]]:
        """Fetch a block's logs, retrying while the nodes index it.

        Return an empty list if the block is orphaned meanwhile, or if all retries fail. A failure also ends the pool's
        log subscriptions and filters, which would otherwise have a silent gap."""
        for delay in LOGS_RETRY_DELAYS:
            if (False, block) in self._due or not self.feed.has_log_subscribers:
                return []
            due = self._due if self.reads.is_distant(self.reads.best) else ()
            following = (each for is_added, each in due if is_added)
            if (logs := await self._prefetcher.complete(block, following)) is not None:
                return logs
            await asyncio.sleep(delay)
        log.warning("pool %s: no node returns all logs of block %d", self.reads.pool, block.number)
        self.feed.lose_logs()
        return []
