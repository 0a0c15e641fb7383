"""Finds out which nodes have indexed the logs of a new block, before they get eth_getLogs (`routing/logs.py`).

Nodes index blocks in order. So it is enough to check the newest block that has logs: a node that returns all of them
also has the logs of older blocks."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress

from cachetools import FIFOCache

from nodegate.chains.evm.relay.block_logs import HASH_LENGTH, BlockLogs
from nodegate.chains.evm.relay.recent_blocks import Block
from nodegate.errors import Unavailable
from nodegate.kinds.fields import optional_hash, optional_quantity
from nodegate.relay.routing.index_states import IndexState, NodeIndex
from nodegate.relay.subscriptions.sources import Sources
from nodegate.relay.tasks import cancel_all

MAX_EMPTY_BLOCKS = 16
"""How many blocks the relay searches backwards for one that has logs. It needs such a block to test whether a node's
eth_getLogs is up to date."""

MAX_VERIFIED = 4096
"""The most (server, block) pairs for which the relay remembers that eth_getLogs has returned all of the block's
logs."""

MAX_LOOKUPS = 256
"""The most concurrent tests, per pool, of whether a node has indexed a block's logs. Beyond that, a node is not tested,
and is treated as if it had timed out."""

MAX_OWNER_LOOKUPS = 32
"""The most concurrent tests, at one volunteer's nodes, of whether they have indexed a block's logs. By not responding,
these nodes could otherwise use up the whole pool's limit and connections."""

NODE_TIMEOUT = 1.5
"""Seconds to wait for the test of whether a node has indexed a block's logs. After that, the client's eth_getLogs is
routed without this node's result."""

STRAGGLER_TIMEOUT = 0.1
"""Seconds to keep waiting for the other nodes, once a trusted node is found to have indexed a block's logs. Slower
nodes' tests continue in the background, so that later requests can use their results."""

_USABLE = frozenset({IndexState.INDEXED, IndexState.UNKNOWN})


_SLOW = NodeIndex(IndexState.SLOW)


class LogIndex:
    """Checks which of a pool's nodes have indexed a block's logs. Concurrent requests share the checks."""

    def __init__(self, logs: BlockLogs, sources: Sources) -> None:
        self._sources = sources
        self._logs = logs
        # The (server, block hash) pairs whose logs were found complete, oldest first.
        self._verified: FIFOCache[tuple[str, str], None] = FIFOCache(MAX_VERIFIED)
        # The running tasks that compare a node's eth_getLogs with a block's receipts or bloom, by server and
        # block hash.
        self._checks: dict[tuple[str, str], asyncio.Task[IndexState]] = {}
        # The running tasks that find out whether a node has indexed a block's logs. Each maps to the node's owner, or
        # to None for a trusted node.
        self._lookups: dict[asyncio.Task[NodeIndex], str | None] = {}

    async def close(self) -> None:
        await cancel_all([*self._lookups, *self._checks.values()])

    async def states(self, name: str, servers: Sequence[str]) -> dict[str, NodeIndex]:
        """Return whether each server has indexed the logs of a block, which is given by number, tag or hash.

        This compares each server's eth_getLogs with the block's receipts or bloom. If those have proved unreliable on
        this chain, nothing is tested, and the result is empty."""
        if not self._logs.trusts_evidence:
            return {}
        owners = {server: self._owner_at(server) for server in servers}
        lookups = self._start(name, owners)
        pending = set(lookups.values())
        # Once a trusted node is found to have the block's logs, the others get only a moment longer to respond. A third
        # party does not have this effect: with a quick false claim, it could make honest nodes time out, and get their
        # clients.
        trusted = {lookup for server, lookup in lookups.items() if owners[server] is None}
        has_result = False
        allowance = self._sources.members().allowance(*servers)
        with suppress(TimeoutError):
            async with asyncio.timeout(NODE_TIMEOUT + allowance) as timeout:
                while pending:
                    done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                    if not has_result and any(lookup.result().state in _USABLE for lookup in done & trusted):
                        has_result = True
                        timeout.reschedule(asyncio.get_running_loop().time() + STRAGGLER_TIMEOUT)
        finished = {server: lookup.result() for server, lookup in lookups.items() if lookup.done()}
        return dict.fromkeys(servers, _SLOW) | finished

    def _owner_at(self, server: str) -> str | None:
        node = self._sources.third_party_at(server)
        return None if node is None else self._sources.trust().owners.get(node, "")

    def _start(self, name: str, owners: Mapping[str, str | None]) -> dict[str, asyncio.Task[NodeIndex]]:
        """Start checking a block's logs at each server, as far as the concurrency limits allow. Return the tasks by
        server."""
        in_flight = Counter(self._lookups.values())
        lookups = {}
        for server, owner in owners.items():
            limit = MAX_LOOKUPS if owner is None else MAX_OWNER_LOOKUPS
            if in_flight[owner] < limit and in_flight.total() < MAX_LOOKUPS:
                lookup = lookups[server] = asyncio.create_task(self._look_up(server, name))
                self._lookups[lookup] = owner
                lookup.add_done_callback(self._lookups.pop)
        return lookups

    async def _look_up(self, server: str, name: str) -> NodeIndex:
        try:
            return await self._index_at(server, name)
        except Unavailable:
            # The node has failed during the test of its logs. Report that like a timeout, and not as a missing block:
            # the node may have the block with only some of its logs indexed, and would return those without an error.
            return _SLOW

    async def _index_at(self, server: str, name: str) -> NodeIndex:
        # Fetch the block even if this node's logs were verified at its height before, because a reorg may have replaced
        # it.
        block = await self._logs.header(name, server) or await self._before_null_round(server, name)
        if block is None:
            return NodeIndex(IndexState.ABSENT)
        key = (server, block.hash)
        if key not in self._checks:
            self._checks[key] = asyncio.create_task(self._check(server, block))
            self._checks[key].add_done_callback(lambda _: self._checks.pop(key))
        return NodeIndex(await self._checks[key], block.number, optional_hash(block.hash) or "-")

    async def _before_null_round(self, server: str, name: str) -> Block | None:
        """Return the last block before a height that the node's chain has skipped (a null round), or None."""
        if len(name) >= HASH_LENGTH or (height := optional_quantity(name)) is None:
            return None
        head = await self._logs.header("latest", server)
        if head is None or head.number < height:
            return None
        # Search backwards for the nearest block. Start at the height that seemed to be skipped, because the node may
        # have imported a block there just now.
        for number in range(height, max(0, height - MAX_EMPTY_BLOCKS), -1):
            if (block := await self._logs.header(hex(number), server)) is not None:
                return block
        return None

    async def _check(self, server: str, block: Block) -> IndexState:
        state = await self._state_at(server, block)
        if state is IndexState.INDEXED:
            self._verified[server, block.hash] = None
        return state

    async def _state_at(self, server: str, block: Block) -> IndexState:
        for _ in range(MAX_EMPTY_BLOCKS):
            if (server, block.hash) in self._verified:
                break
            if (state := await self._logs.index_state(block, server)) is not IndexState.EMPTY:
                return state
            parent = await self._logs.header(block.parent, server)
            if parent is None:
                return IndexState.SLOW if block.number else IndexState.INDEXED
            block = parent
        return IndexState.INDEXED
