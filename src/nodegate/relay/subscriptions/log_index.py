"""Finds out which nodes have indexed the logs of a new block, before they get eth_getLogs (`routing/logs.py`).

Nodes index blocks in order. So one that returns all logs of the newest block with any also has those of older blocks."""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from nodegate.common.errors import Unavailable
from nodegate.nodes.kinds.fields import optional_hash, optional_quantity
from nodegate.relay.subscriptions.block_logs import HASH_LENGTH, BlockLogs, IndexState
from nodegate.relay.subscriptions.chain import Block
from nodegate.relay.subscriptions.sources import Sources
from nodegate.relay.tasks import cancel_all

MAX_EMPTY_BLOCKS = 16
"""Blocks without logs to step over in search of one with some."""

MAX_VERIFIED = 4096
"""Pairs of node and block to remember."""

MAX_LOOKUPS = 256
"""In flight per pool. Beyond that, nodes count as slow."""

MAX_OWNER_LOOKUPS = 32
"""The same for each third party, whose nodes must not use up the others' lookups and connections by not responding."""

NODE_TIMEOUT = 1.5
"""Seconds to wait for any node."""

STRAGGLER_TIMEOUT = 0.1
"""Seconds to wait for the other nodes once a trusted one has indexed the block. Their checks continue for later requests."""

_USABLE = frozenset({IndexState.INDEXED, IndexState.UNKNOWN})


class NodeIndex(NamedTuple):
    """A node's state, and the block to which it applies, if that is known."""

    state: IndexState
    height: int = 0
    hash: str = "-"


_SLOW = NodeIndex(IndexState.SLOW)


class LogIndex:
    """The checks of one pool's nodes, which concurrent requests share."""

    def __init__(self, logs: BlockLogs, sources: Sources) -> None:
        self._sources = sources
        self._logs = logs
        self._verified: OrderedDict[tuple[str, str], None] = OrderedDict()  # server and block hash
        self._checks: dict[tuple[str, str], asyncio.Task[IndexState]] = {}  # in flight, by the same
        # With the owner, if that is a third party.
        self._lookups: dict[asyncio.Task[NodeIndex], str | None] = {}

    async def close(self) -> None:
        await cancel_all([*self._lookups, *self._checks.values()])

    async def states(self, name: str, servers: Sequence[str]) -> dict[str, NodeIndex]:
        """The state of these servers for the block with this number, tag or hash. Empty if nothing can be known."""
        if not self._logs.trusts_evidence:
            return {}
        owners = {server: self._owner_at(server) for server in servers}
        lookups = self._start(name, owners)
        pending = set(lookups.values())
        # Otherwise the fastest claim would make honest nodes look slow, and get their clients.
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
        """The lookups at those servers whose owners are below their limit."""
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
        except Unavailable:  # the node may have the block, and return a part of its logs to the client
            return _SLOW

    async def _index_at(self, server: str, name: str) -> NodeIndex:
        # The header is always fetched, because a reorg may have replaced the block.
        block = await self._logs.header(name, server) or await self._before_null_round(server, name)
        if block is None:
            return NodeIndex(IndexState.ABSENT)
        key = (server, block.hash)
        if key not in self._checks:
            self._checks[key] = asyncio.create_task(self._check(server, block))
            self._checks[key].add_done_callback(lambda _: self._checks.pop(key))
        return NodeIndex(await self._checks[key], block.number, optional_hash(block.hash) or "-")

    async def _before_null_round(self, server: str, name: str) -> Block | None:
        """The block before the height `name`, if the node's chain has skipped that height."""
        if len(name) >= HASH_LENGTH or (height := optional_quantity(name)) is None:
            return None
        head = await self._logs.header("latest", server)
        if head is None or head.number < height:
            return None
        # The node may also have imported the block just now.
        for number in range(height, max(0, height - MAX_EMPTY_BLOCKS), -1):
            if (block := await self._logs.header(hex(number), server)) is not None:
                return block
        return None

    async def _check(self, server: str, block: Block) -> IndexState:
        state = await self._state_at(server, block)
        if state is IndexState.INDEXED:
            self._verified[server, block.hash] = None
            if len(self._verified) > MAX_VERIFIED:
                self._verified.popitem(last=False)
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
