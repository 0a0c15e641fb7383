"""Tells HAProxy which nodes have indexed the logs of a new block, before it sends them eth_getLogs (`guard/log_index.lua`).

Nodes index blocks in order. So one that returns all logs of the newest block with any also has those of older blocks."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from nodegate.relay.subscriptions.block_logs import BlockLogs, IndexState
from nodegate.relay.subscriptions.chain import Block

MAX_EMPTY_BLOCKS = 16
"""Blocks without logs to step over in search of one with some."""

MAX_VERIFIED = 4096
"""Pairs of node and block to remember."""

MAX_CHECKS = 256
"""In flight per pool. Nodes beyond that go unchecked."""

NODE_TIMEOUT = 1.5
"""Seconds to wait for any node."""

STRAGGLER_TIMEOUT = 0.1
"""Seconds to wait for the other nodes once one has indexed the block. Their checks continue for later requests."""

_USABLE = frozenset({IndexState.INDEXED, IndexState.UNKNOWN})


class NodeIndex(NamedTuple):
    """A node's state, and the height of the block to which it applies; 0 if unknown."""

    state: IndexState
    height: int = 0


class LogIndex:
    """The checks of one pool's nodes, which concurrent requests share."""

    def __init__(self, logs: BlockLogs) -> None:
        self._logs = logs
        self._verified: OrderedDict[tuple[str, str], None] = OrderedDict()  # server and block hash
        self._checks: dict[tuple[str, str], asyncio.Task[NodeIndex]] = {}  # by server and block name

    async def close(self) -> None:
        checks = list(self._checks.values())
        for check in checks:
            check.cancel()
        await asyncio.gather(*checks, return_exceptions=True)

    async def states(self, name: str, servers: Sequence[str]) -> dict[str, NodeIndex]:
        """The state of these servers for the block with this number, tag or hash. Empty if nothing can be known."""
        if not self._logs.trusts_evidence or len(self._checks) >= MAX_CHECKS:
            return {}
        checks = {server: self._start(server, name) for server in servers}
        pending = set(checks.values())
        has_result = False
        with suppress(TimeoutError):
            async with asyncio.timeout(NODE_TIMEOUT) as timeout:
                while pending:
                    done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                    if not has_result and any(check.result().state in _USABLE for check in done):
                        has_result = True
                        timeout.reschedule(asyncio.get_running_loop().time() + STRAGGLER_TIMEOUT)
        straggler = NodeIndex(IndexState.ABSENT)
        return {server: check.result() if check.done() else straggler for server, check in checks.items()}

    def _start(self, server: str, name: str) -> asyncio.Task[NodeIndex]:
        key = (server, name)
        if key not in self._checks:
            self._checks[key] = asyncio.create_task(self._check(server, name))
            self._checks[key].add_done_callback(lambda _: self._checks.pop(key))
        return self._checks[key]

    async def _check(self, server: str, name: str) -> NodeIndex:
        block = await self._logs.header(name, server)
        if block is None:
            return NodeIndex(IndexState.ABSENT)
        state = await self._state_at(server, block)
        if state is IndexState.INDEXED:
            self._verified[server, block.hash] = None
            if len(self._verified) > MAX_VERIFIED:
                self._verified.popitem(last=False)
        return NodeIndex(state, block.number)

    async def _state_at(self, server: str, block: Block) -> IndexState:
        for _ in range(MAX_EMPTY_BLOCKS):
            if (server, block.hash) in self._verified:
                break
            if (state := await self._logs.index_state(block, server)) is not IndexState.EMPTY:
                return state
            parent = await self._logs.header(block.parent, server)
            if parent is None:
                break
            block = parent
        return IndexState.INDEXED
