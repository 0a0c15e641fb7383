"""Serves `transactionReceipts`: fetches each new block's receipts once, and sends each subscriber those that it wants.

No node needs to offer the subscription itself, so it outlives any node that has eth_getBlockReceipts."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Sequence
from functools import partial

import msgspec
from msgspec import Raw

from nodegate.base.process.offload import offload
from nodegate.chains.evm.relay.block_logs import HEDGE_DELAY
from nodegate.chains.evm.relay.feed import Feed
from nodegate.chains.evm.relay.recent_blocks import MAX_BLOCKS, Block, Change
from nodegate.relay.reads import MAX_ATTEMPTS, first_result
from nodegate.relay.subscriptions.sources import Sources

log = logging.getLogger("nodegate.subscriptions")

METHOD = "eth_getBlockReceipts"

OFFERED_SECONDS, REFUSED_SECONDS = 60.0, 5.0
"""Seconds for which it is cached that some node offers eth_getBlockReceipts, and that none does."""

MAX_SEARCHED_NODES = 20

Receipts = dict[str, Raw]
"""A block's receipts as JSON, in order, by the hashes of their transactions."""


class _Response(msgspec.Struct):
    result: list[Raw]


class _Receipt(msgspec.Struct, rename="camel"):
    transaction_hash: str
    block_hash: str | None = None
    gas_used: object = None


class ReceiptPublisher:
    """Publishes the receipts of one pool's new blocks, in order.

    - `retry_delays`: seconds between attempts to fetch one block's receipts."""

    def __init__(self, reads: Sources, feed: Feed, retry_delays: Sequence[float]) -> None:
        self._retry_delays = retry_delays
        self._reads = reads
        self._feed = feed
        self._due: deque[Block] = deque()
        self._has_due = asyncio.Event()
        # The round-robin index of the node that last returned receipts. Others may lack the method.
        self._turn = 0
        self._is_offered = False
        # The event loop's time until which the nodes are not asked again whether they have receipts.
        self._known_until = 0.0
        self._asking = asyncio.Lock()

    async def is_offered(self, head: Block | None) -> bool:
        """Return whether any node has the method for receipts."""
        clock = asyncio.get_running_loop().time
        async with self._asking:
            if clock() >= self._known_until:
                self._is_offered = await self._find_node(head.hash if head else "latest")
                self._known_until = clock() + (OFFERED_SECONDS if self._is_offered else REFUSED_SECONDS)
        return self._is_offered

    async def _find_node(self, block: str) -> bool:
        async def responds(turn: int) -> bool | None:
            response = await self._reads.request(METHOD, [block], turn)
            return await offload(len(response), _has_result, response) or None

        nodes = min(len(self._reads.rotation()) or 1, MAX_SEARCHED_NODES)
        for start in range(self._turn, self._turn + nodes, MAX_ATTEMPTS):
            turn, has_responded = await first_result(responds, start, HEDGE_DELAY)
            if has_responded:
                self._turn = turn
                return True
        return False

    def add(self, change: Change) -> None:
        """Schedule the receipts of the added blocks. Those of removed blocks are no longer sent."""
        if not self._feed.receipt_topics:
            self._due.clear()
            return
        removed = {block.hash for block in change.removed}
        self._due = deque(block for block in self._due if block.hash not in removed)
        self._due += (block for block in change.added if block.transactions != 0)
        if change.has_gap or len(self._due) > MAX_BLOCKS:
            self._lose()
        self._has_due.set()

    async def run(self) -> None:
        while True:
            await self._has_due.wait()
            self._has_due.clear()
            while self._due:
                block = self._due[0]
                receipts = await self._fetch(block)
                if not self._is_next(block):
                    continue
                self._due.popleft()
                if receipts is None:
                    log.warning(
                        "pool %s: no node returns all receipts of block %d", self._reads.pool, block.number
                    )
                    self._lose()
                else:
                    await self._publish(receipts)

    def _is_next(self, block: Block) -> bool:
        return bool(self._due) and self._due[0] is block

    def _lose(self) -> None:
        self._due.clear()
        for topic in list(self._feed.receipt_topics):
            self._feed.lose(
                topic, f"some receipts could not be fetched: reconnect, and fetch them with {METHOD}"
            )

    async def _fetch(self, block: Block) -> Receipts | None:
        """Fetch a block's receipts, retrying while the nodes store them. Give up if the block is orphaned."""
        for attempt, delay in enumerate(self._retry_delays):
            start = self._turn + attempt * MAX_ATTEMPTS
            turn, receipts = await first_result(partial(self._fetch_at, block), start, HEDGE_DELAY)
            if receipts is not None:
                self._turn = turn
                return receipts
            await asyncio.sleep(delay)
            if not self._is_next(block):
                break
        return None

    async def _fetch_at(self, block: Block, turn: int) -> Receipts | None:
        response = await self._reads.request(METHOD, [block.hash], turn)
        return await offload(len(response), receipts_in, response, block, is_voted=self._reads.needs_panel)

    async def _publish(self, receipts: Receipts) -> None:
        order = {name: index for index, name in enumerate(receipts)}
        for topic in list(self._feed.receipt_topics):
            wanted = sorted(filter(order.__contains__, topic.hashes or receipts), key=order.__getitem__)
            if wanted:
                self._feed.publish(topic, b"[%b]" % b",".join(receipts[name] for name in wanted))
                # Let other tasks run, because a notification may be megabytes.
                await asyncio.sleep(0)


def _has_result(response: bytes) -> bool:
    """True if a JSON-RPC response has a result and no error. A `null` result counts: the node has the method, but not
    yet the block."""
    try:
        fields = msgspec.json.decode(response, type=dict[str, Raw])
    except (ValueError, RecursionError):
        return False
    return "result" in fields and bytes(fields.get("error", b"null")) == b"null"


def receipts_in(response: bytes, block: Block, *, is_voted: bool) -> Receipts | None:
    """Parse the receipts in a response to eth_getBlockReceipts. Return None unless they are complete, and belong to
    `block`.

    - `is_voted`: the response is the result of a vote among third parties. If these agreed only on the logs, the
      receipts' other fields are missing, and the response is rejected."""
    receipts = {}
    try:
        for text in msgspec.json.decode(response, type=_Response).result:
            receipt = msgspec.json.decode(text, type=_Receipt)
            if (receipt.block_hash or block.hash).lower() != block.hash.lower():
                return None
            if is_voted and receipt.gas_used is None:
                return None
            receipts[receipt.transaction_hash.lower()] = text
    except (ValueError, RecursionError):
        return None
    return receipts if len(receipts) >= (block.transactions or 0) else None
