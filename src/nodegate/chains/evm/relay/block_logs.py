"""Fetches the logs of new blocks, and detects nodes that have announced a block but not yet indexed all of its logs."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Any

from nodegate.chains.evm.relay.evidence import Log, contradicts_bloom, logs_in_receipts
from nodegate.chains.evm.relay.recent_blocks import Block, parse_block
from nodegate.chains.evm.topics import is_log
from nodegate.errors import Malformed, Unavailable
from nodegate.haproxy.guard.library import Guard
from nodegate.model.call_stats import CallOutcome
from nodegate.relay.jsonrpc import json_field, json_object
from nodegate.relay.reads import MAX_ATTEMPTS, first_result
from nodegate.relay.routing.index_states import IndexState
from nodegate.relay.subscriptions.sources import Sources

log = logging.getLogger("nodegate.subscriptions")

HEDGE_DELAY = 2.0
"""Seconds to wait for a block's logs before another node is asked too. It is long, because the call can be
expensive."""

MAX_INDEX_DELAY = 20.0
"""Seconds that nodes get to index a block's logs. If, after that time, no node returns all the logs that the block's
bloom or receipts indicate, the relay stops verifying this pool's logs against them."""

REVIEW_INTERVAL = 10.0
"""Seconds between rechecks of a block whose logs have stayed incomplete on every node."""

NO_RECEIPTS_TTL = 600.0
"""Seconds for which a node that does not offer eth_getBlockReceipts is not asked again."""

HASH_LENGTH = 66

_NOT_YET = frozenset({CallOutcome.MISSING, CallOutcome.PRUNED})
"""The errors which show that a node supports eth_getBlockReceipts, but lacks the requested block's data."""


class BlockLogs:
    """Fetches the logs of one pool's blocks, and verifies with each block's receipts or bloom that none is missing.

    Some chains have blooms or receipts for logs that eth_getLogs never returns. So verification is suspended while a
    block's logs stay incomplete on all nodes. Methods take a node as a server name or a round-robin index.

    - `on_gap`: called when verification is suspended or resumed, because subscribers may have missed logs.
    - `guard_of`: returns a pool's guard, which classifies the nodes' errors."""

    def __init__(
        self, reads: Sources, on_gap: Callable[[], None], guard_of: Callable[[str], Guard | None]
    ) -> None:
        self._guard_of = guard_of
        self.trusts_evidence = True
        self._reads = reads
        self._on_gap = on_gap
        # The height of a block for which no node has returned all logs.
        self._incomplete_height: int | None = None
        # The event loop's time at which to check again whether a block's logs are still incomplete on every node.
        self._review_at = 0.0
        # Whether the pool is known to serve eth_getBlockReceipts. A single third party's response does not count.
        self._has_receipts = False
        # The last height at which each third party's logs were found incomplete, by node id.
        self._late_at: dict[str, int] = {}
        # The event loop's time until which each server is not asked for receipts, because it lacks the method.
        self._no_receipts_until: dict[str, float] = {}

    async def complete(self, block: Block) -> list[Log]:
        """All logs of a block, from the first node that has them. Raises Unavailable."""
        attempt = partial(self._complete_at, block)
        _, logs = await first_result(attempt, self._reads.best, HEDGE_DELAY)
        if logs is None:
            raise Unavailable(f"no node of pool {self._reads.pool} has all logs of block {block.number}")
        return logs

    async def _complete_at(self, block: Block, node: int) -> list[Log] | None:
        """Fetch a block's logs from one node. Return None if the node fails, or if its logs are incomplete."""
        fetching = self._logs({"blockHash": block.hash}, node)
        if self._reads.spares_calls:
            indexed = await fetching
            if (
                indexed is not None
                and block.bloom
                and not await asyncio.to_thread(contradicts_bloom, block, indexed)
            ):
                self._record_check(block, node, is_complete=True)
                return indexed
            has_receipts, in_receipts = await self._receipts(block, node)
        else:
            indexed, (has_receipts, in_receipts) = await asyncio.gather(fetching, self._receipts(block, node))
        if in_receipts is not None:
            # Use the longer of two lists: the result of eth_getLogs, or the logs in the receipts. eth_getLogs may lag
            # behind the receipts, but on some chains it also returns logs that are in no receipt.
            return max(indexed or [], in_receipts, key=len)
        if indexed is None or not self.trusts_evidence:
            return indexed
        is_complete = not has_receipts and not await asyncio.to_thread(contradicts_bloom, block, indexed)
        self._record_check(block, node, is_complete=is_complete)
        if not is_complete:
            return None
        return indexed

    async def index_state(self, block: Block, node: int | str) -> IndexState:
        """Check whether a node has indexed all logs of a block, by comparing them with the receipts or the bloom.

        The logs are requested by range, because a request by block hash may bypass the node's index."""
        if block.transactions == 0:
            return IndexState.EMPTY
        span = {"fromBlock": hex(block.number), "toBlock": hex(block.number)}
        fetch_span = partial(self._reads.request, "eth_getLogs", [span], node)
        response = b""
        if (block.bloom or self._has_receipts) and self._reads.is_distant(node):
            # This node has a long round trip, so request the block's receipts and logs concurrently. A nearby node is
            # asked for the logs only if the receipts leave that necessary.
            (has_receipts, in_receipts), response = await asyncio.gather(
                self._receipts(block, node), fetch_span()
            )
        else:
            has_receipts, in_receipts = await self._receipts(block, node)
        if in_receipts == []:
            return IndexState.EMPTY
        if has_receipts and in_receipts is None:
            self._record_check(block, node, is_complete=False)
            return IndexState.LATE
        if not has_receipts and not block.bloom:
            return IndexState.UNKNOWN
        response = response or await fetch_span()
        indexed = _logs_in(response)
        if await self._is_orphan(block, indexed, node):
            response = await self._reads.request("eth_getLogs", [{"blockHash": block.hash}], node)
            indexed = _logs_in(response)
        if indexed is None:
            # The node has returned no logs, so its index cannot be verified. If it refuses eth_getLogs, that is
            # harmless: it will refuse the client's call too. After an internal error, it might still give the client
            # incomplete logs, so it is treated like a node that has timed out.
            has_failed = self._outcome(response, "eth_getLogs") is CallOutcome.INTERNAL
            return IndexState.SLOW if has_failed else IndexState.UNKNOWN
        if in_receipts is not None:
            is_complete = len(indexed) >= len(in_receipts)
        else:
            is_complete = not await asyncio.to_thread(contradicts_bloom, block, indexed)
        self._record_check(block, node, is_complete=is_complete)
        return IndexState.INDEXED if is_complete else IndexState.LATE

    async def _is_orphan(self, block: Block, at_height: list[Log] | None, node: int | str) -> bool:
        """Return whether `block` is not on the node's chain, because the node has a different block at that height, or
        none.

        - `at_height`: the logs that the node has returned for that height. Their block hash saves a call."""
        if at_height:
            return bool(at_height[0].get("blockHash", block.hash) != block.hash)
        try:
            canonical = await self.header(hex(block.number), node)
        except Unavailable:
            return False
        return canonical is None or canonical.hash != block.hash

    async def header(self, name: str, node: int | str) -> Block | None:
        """Fetch a block from one node by number, tag or hash; None if the node lacks it. Raises Unavailable if the node
        fails."""
        method = "eth_getBlockByHash" if len(name) == HASH_LENGTH else "eth_getBlockByNumber"
        response = await self._reads.request(method, [name, False], node)
        try:
            return parse_block(json_field(response, "result"))
        except Malformed:
            if _result_of(response) is None and self._outcome(response, method) is CallOutcome.INTERNAL:
                raise Unavailable(f"a node of pool {self._reads.pool} has failed {method}") from None
            return None

    async def _logs(self, criteria: dict[str, str], node: int | str) -> list[Log] | None:
        return _logs_in(await self._reads.request("eth_getLogs", [criteria], node))

    def _outcome(self, response: bytes, method: str) -> CallOutcome:
        guard = self._guard_of(self._reads.pool)
        if not response or not guard:
            return CallOutcome.INTERNAL
        return guard.classify(HTTPStatus.OK, response, method).outcome

    async def _receipts(self, block: Block, node: int | str) -> tuple[bool, list[Log] | None]:
        """Fetch a block's receipts, and return (whether the node offers receipts, the logs in them).

        The logs are None unless the node already has the receipts of all transactions."""
        now = asyncio.get_running_loop().time()
        server = self._reads.server_at(node)
        if not block.transactions or now < self._no_receipts_until.get(server, 0.0):
            return False, None
        response = await self._reads.request("eth_getBlockReceipts", [block.hash], node)
        result = _result_of(response)
        if isinstance(result, list):
            if result and self._reads.third_party_at(node) is None:
                self._has_receipts = True
            return True, logs_in_receipts(block, result)
        if isinstance(node, int) and self._reads.needs_panel:
            # Only third parties serve the pool, and they have not agreed on the block's receipts. Fall back to the
            # bloom. If receipts were required and only two owners offered them, one could block all log notifications
            # by lying.
            return False, None
        outcome = self._outcome(response, "eth_getBlockReceipts")
        if outcome is CallOutcome.UNSUPPORTED:
            self._no_receipts_until = {
                each: until for each, until in self._no_receipts_until.items() if until > now
            }
            self._no_receipts_until[server] = now + NO_RECEIPTS_TTL
        has_failed = outcome is CallOutcome.INTERNAL
        return outcome in _NOT_YET or (has_failed and self._has_receipts), None

    def _record_check(self, block: Block, node: int | str, *, is_complete: bool) -> None:
        """Record whether a node has returned all logs of a block. One incomplete block at a time is remembered and
        checked again later, to detect a chain whose logs never match its blooms or receipts."""
        if not self.trusts_evidence:
            return
        if (name := self._reads.third_party_at(node)) is not None and (
            is_complete or not self._confirms_late(name, block)
        ):
            return
        if is_complete and self._incomplete_height == block.number:
            self._incomplete_height = None
        elif not is_complete and self._incomplete_height is None:
            self._incomplete_height = block.number
            self._review_at = asyncio.get_running_loop().time() + MAX_INDEX_DELAY

    def _confirms_late(self, name: str, block: Block) -> bool:
        """Record that a third party's node lacks some logs of a block. Return whether other owners' nodes confirm that.

        The relay stops verifying logs if a block's logs stay incomplete on all nodes. Without this confirmation, one
        volunteer could trigger that with a block whose logs all nodes have pruned."""
        trust = self._reads.trust()
        self._late_at = {node: height for node, height in self._late_at.items() if node in trust.voters}
        self._late_at[name] = block.number
        return trust.confirms([node for node, height in self._late_at.items() if height == block.number])

    async def review(self) -> None:
        """Ask the nodes again for a block whose logs were incomplete, once they have had time to index it.

        If they are still incomplete everywhere, the chain's blooms and receipts count as unreliable, and logs are no
        longer verified. Verification resumes once a node returns them all."""
        now = asyncio.get_running_loop().time()
        if (height := self._incomplete_height) is None or now < self._review_at:
            return
        self._review_at = now + REVIEW_INTERVAL
        is_complete = await self._is_complete_anywhere(height)
        if is_complete is None and not self.trusts_evidence:
            # Keep the verification of logs suspended. No node returns logs for the block that caused the suspension,
            # because they are pruned or the nodes are down. That does not show that verification works again.
            return
        is_reliable = is_complete is not False
        self._incomplete_height = None if is_reliable else height
        if is_reliable != self.trusts_evidence:
            self.trusts_evidence = is_reliable
            change = "are complete now" if is_reliable else "stay incomplete; logs are no longer verified"
            log.warning("pool %s: the logs of block %d %s", self._reads.pool, height, change)
            self._on_gap()

    async def _is_complete_anywhere(self, height: int) -> bool | None:
        """Return whether any node has all logs at this height; None if no node returns the block and its logs."""
        is_complete = None
        for node in range(self._reads.best, self._reads.best + MAX_ATTEMPTS):
            block = None
            with suppress(Unavailable):
                block = await self.header(hex(height), node)
            if block is None:
                continue
            state = await self.index_state(block, node)
            if state in {IndexState.INDEXED, IndexState.EMPTY}:
                return True
            if state is IndexState.LATE:
                is_complete = False
        return is_complete


def _logs_in(response: bytes) -> list[Log] | None:
    result = _result_of(response)
    if not isinstance(result, list):
        return None
    return list(filter(is_log, result))


def _result_of(response: bytes) -> Any:
    """Return a response's result, or None after an error. A `null` result becomes `[]`, because some chains return it
    for a block without logs or receipts."""
    document = json_object(response)
    if "result" not in document or document.get("error") is not None:
        return None
    if document["result"] is None:
        return []
    return document["result"]
