"""Fetches the logs of new blocks, and detects nodes that have announced a block but not yet indexed all of its logs."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from typing import Any

from nodegate.common.errors import Malformed, Unavailable
from nodegate.common.model.call_stats import CallOutcome
from nodegate.haproxy.guard.library import classify
from nodegate.relay.jsonrpc import json_field, json_object
from nodegate.relay.reads import MAX_ATTEMPTS, NodeClient, first_result
from nodegate.relay.subscriptions.chain import Block, parse_block
from nodegate.relay.subscriptions.evidence import Log, contradicts_bloom, logs_in_receipts
from nodegate.relay.subscriptions.topics import is_log

log = logging.getLogger("nodegate.subscriptions")

HEDGE_DELAY = 2.0
"""Seconds before a hedged request for a block's logs, which can be expensive."""

MAX_INDEX_DELAY = 20.0
"""Seconds. If a block's logs are then still incomplete on every node, the chain's evidence counts as unreliable."""

REVIEW_INTERVAL = 10.0
"""Seconds between further checks of such a block."""

NO_RECEIPTS_TTL = 600.0
"""Seconds for which a node that does not offer eth_getBlockReceipts is not asked again."""

_NOT_YET = frozenset({CallOutcome.MISSING, CallOutcome.PRUNED})
"""Errors of a node that offers a method, but lacks the block's data."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeLogs:
    """A block's logs at one node: `indexed` from eth_getLogs, and `in_receipts` if it has returned all receipts.
    `is_complete` is false if the block's own data shows, or is about to show, that `indexed` lacks some."""

    indexed: list[Log]
    in_receipts: list[Log] | None = None
    is_complete: bool


class BlockLogs:
    """The logs of one pool. A node is a number or a server name, as in `NodeClient.send`.

    Some chains have blooms or receipts for logs that eth_getLogs never returns. So while one block stays incomplete on
    all nodes, the evidence is ignored. `on_gap` is called when that begins, and when it ends because that block's logs
    have arrived: in both cases subscribers may have missed logs."""

    def __init__(self, reads: NodeClient, on_gap: Callable[[], None]) -> None:
        self.trusts_evidence = True
        self._reads = reads
        self._on_gap = on_gap
        self._incomplete: int | None = None  # the height of a block that no node has returned completely
        self._review_at = 0.0  # loop time
        self._has_receipts = False  # any node has returned some
        self._no_receipts_until: dict[int | str, float] = {}

    async def complete(self, block: Block) -> list[Log]:
        """All logs of a block, from the first node that has them. Raises Unavailable."""
        attempt = partial(self._complete_at, block)
        _, logs = await first_result(attempt, self._reads.best, HEDGE_DELAY)
        if logs is None:
            raise Unavailable(f"no node of pool {self._reads.pool} has all logs of block {block.number}")
        return logs

    async def _complete_at(self, block: Block, node: int) -> list[Log] | None:
        found = await self._fetch(block, node, {"blockHash": block.hash})
        if found is None:
            return None
        if found.is_complete:
            return found.indexed
        if found.in_receipts is not None or self.trusts_evidence:
            return found.in_receipts
        return found.indexed

    async def by_range(self, block: Block, node: int | str) -> NodeLogs | None:
        """A block's logs as a range returns them, which uses the node's index; None without a result."""
        number = hex(block.number)
        found = await self._fetch(block, node, {"fromBlock": number, "toBlock": number})
        if found is not None and not found.is_complete:
            self._note_incomplete(block)
        return found

    async def header(self, name: str, node: int | str) -> Block | None:
        """The block with this number or tag at a node; None without a result."""
        response = await self._reads.request("eth_getBlockByNumber", [name, False], node)
        try:
            return parse_block(json_field(response, "result"))
        except Malformed:
            return None

    async def _fetch(self, block: Block, node: int | str, criteria: dict[str, str]) -> NodeLogs | None:
        response, (has_receipts, in_receipts) = await asyncio.gather(
            self._reads.request("eth_getLogs", [criteria], node), self._receipts(block, node)
        )
        result = _result_of(response)
        if not isinstance(result, list):
            return None
        indexed = [each for each in result if is_log(each)]
        if has_receipts:
            is_complete = in_receipts is not None and len(indexed) >= len(in_receipts)
        else:
            is_complete = not await asyncio.to_thread(contradicts_bloom, block, indexed)
        if is_complete and self.trusts_evidence and self._incomplete == block.number:
            self._incomplete = None
        elif not is_complete and in_receipts is None:
            self._note_incomplete(block)
        return NodeLogs(indexed=indexed, in_receipts=in_receipts, is_complete=is_complete)

    async def _receipts(self, block: Block, node: int | str) -> tuple[bool, list[Log] | None]:
        """Whether a node offers the block's receipts, and their logs if it has all of them already."""
        now = asyncio.get_running_loop().time()
        if not block.transactions or now < self._no_receipts_until.get(node, 0.0):
            return False, None
        response = await self._reads.request("eth_getBlockReceipts", [block.hash], node)
        result = _result_of(response)
        if isinstance(result, list):
            self._has_receipts = self._has_receipts or bool(result)
            return True, logs_in_receipts(block, result)
        outcome = classify("eth_getBlockReceipts", HTTPStatus.OK, response)
        if outcome is CallOutcome.UNSUPPORTED:
            self._no_receipts_until = {
                each: until for each, until in self._no_receipts_until.items() if until > now
            }
            self._no_receipts_until[node] = now + NO_RECEIPTS_TTL
        has_failed = not response or outcome is CallOutcome.INTERNAL
        return outcome in _NOT_YET or (has_failed and self._has_receipts), None

    def _note_incomplete(self, block: Block) -> None:
        if self._incomplete is None:
            self._incomplete = block.number
            self._review_at = asyncio.get_running_loop().time() + MAX_INDEX_DELAY

    async def review(self) -> None:
        """Check the block that was found incomplete again, if that is due, and update `trusts_evidence`."""
        now = asyncio.get_running_loop().time()
        if (height := self._incomplete) is None or now < self._review_at:
            return
        self._review_at = now + REVIEW_INTERVAL
        is_complete = await self._is_complete_anywhere(height)
        if is_complete is None and not self.trusts_evidence:
            return  # the block has been pruned, or the nodes are down
        is_reliable = is_complete is not False
        self._incomplete = None if is_reliable else height
        if is_reliable != self.trusts_evidence:
            self.trusts_evidence = is_reliable
            change = "are complete now" if is_reliable else "stay incomplete; logs are no longer verified"
            log.warning("pool %s: the logs of block %d %s", self._reads.pool, height, change)
            self._on_gap()

    async def _is_complete_anywhere(self, height: int) -> bool | None:
        """None if no node returns the block and its logs."""
        is_complete = None
        for node in range(self._reads.best, self._reads.best + MAX_ATTEMPTS):
            block = await self.header(hex(height), node)
            if block is not None and (found := await self.by_range(block, node)) is not None:
                if found.is_complete:
                    return True
                is_complete = False
        return is_complete


def _result_of(response: bytes) -> Any:
    """The result in a response; None after an error. A null result is an empty list, as on some chains."""
    document = json_object(response)
    if "result" not in document or document.get("error") is not None:
        return None
    return [] if document["result"] is None else document["result"]
