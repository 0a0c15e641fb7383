"""Decides which responses enter the cache, and looks for the evidence in the background.

A result is stored once a second node has returned the same. A pool that has no second node of its own stores only blocks
whose body fits their header."""

from __future__ import annotations

import asyncio
import random
import time
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial

from msgspec import Raw

from nodegate.relay.cache import evidence, logs
from nodegate.relay.cache.calls import Call, Finding, canonical, height_of, is_empty, key_of, result_of
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.cache.store import Entry, PoolCache
from nodegate.relay.jsonrpc import Buffer

MAX_PENDING = 10_000
"""Results that wait for evidence. Further ones are not cached."""

MAX_PENDING_BYTES = 64 * 2**20

CALLS_PER_NODE = 8
"""Calls for evidence that one node gets at a time."""

MAX_WITNESSES = 2
"""Nodes that are asked for one result, if the first returns an error. Logs get only one call."""

FAILURE_MEMORY = 60.0
"""Seconds for which a node that has returned an error is asked last for that method."""

PENDING_WAIT = 0.5
"""Seconds for which a call waits for the evidence on an identical one, before it goes to a node itself."""

MAX_LOOKUPS = 16
"""Hashes per request whose height is looked up."""

MAX_KNOWN_HEIGHTS = 10_000

_BY_TRANSACTION = ("Transaction", "TransactionByHash", "_transaction", "_get")
"""The endings of methods whose hash names a transaction and whose result lacks its block."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """The `entry` for what `node` has returned for `query`, about the blocks in `span`. `log_query` is set for a range
    of logs, and `log_count` for all logs."""

    node: str
    query: Query
    span: Span
    entry: Entry
    log_query: logs.LogQuery | None = None
    log_count: int = 0


class Admission:
    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._heights: OrderedDict[tuple[str, str, str], int] = OrderedDict()  # of final hashes
        self._pending: dict[tuple[str, str], asyncio.Task[None]] = {}  # by pool and key
        self._pending_bytes = 0
        self._slots: defaultdict[str, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(CALLS_PER_NODE)
        )
        self._failed_at: dict[tuple[str, str], float] = {}  # by node and method
        self._comparing = asyncio.Lock()  # a parsed result takes many times its size

    async def close(self) -> None:
        for task in self._pending.values():
            task.cancel()
        await asyncio.gather(*self._pending.values(), return_exceptions=True)

    async def wait_for(self, cache: PoolCache, keys: Iterable[str], node_seconds: float = 0.0) -> None:
        """Wait briefly for those of these entries that are about to be stored. `node_seconds` is how long the first node
        has taken, if that is known."""
        if tasks := [task for key in keys if (task := self._pending.get((cache.name, key)))]:
            await asyncio.wait(tasks, timeout=PENDING_WAIT + node_seconds)

    async def offer(
        self, cache: PoolCache, node: str, responses: Sequence[tuple[Call, Buffer]]
    ) -> dict[str, int | None]:
        """Submit those of `node`'s JSON-RPC responses that are final. Returns the requested hashes that are not, each
        with its height, or None if the node does not know it."""
        unfinalized: dict[str, int | None] = {}
        can_store = cache.settings.trust_single_node or any(_others(cache, node))
        lookups = MAX_LOOKUPS if node in cache.state.sources and can_store else 0
        for call, response in responses:
            assert call.block is not None
            result = result_of(response, call.id)
            if result is None and isinstance(call.block, str):
                unfinalized[call.block] = None
            if result is None or not _is_storable(call, result):
                continue
            height = call.block if _is_range(call) else height_of(result, call.block)
            if height is Finding.NO_HEIGHT and lookups:
                lookups -= (cache.name, cache.state.identity, call.block) not in self._heights
                height = await self._look_up(cache, node, call)
            if not isinstance(height, int):
                continue
            if isinstance(call.block, str) and height > cache.finalized:
                unfinalized[call.block] = height
            elif (candidate := _candidate(node, call, height, bytes(result))) is not None:
                self.submit(cache, candidate)
        return unfinalized

    def submit(self, cache: PoolCache, candidate: Candidate) -> None:
        """Store the candidate later, if there is evidence for it."""
        name = cache.name, candidate.entry.key
        size = len(candidate.entry.value) + len(candidate.entry.request)
        if name in self._pending or not cache.accepts(candidate.node, candidate.query.method, candidate.span):
            return
        if len(self._pending) >= MAX_PENDING or self._pending_bytes + size > MAX_PENDING_BYTES:
            return

        def done(_: object) -> None:
            del self._pending[name]
            self._pending_bytes -= size

        self._pending_bytes += size
        self._pending[name] = asyncio.create_task(self._admit(cache, candidate))
        self._pending[name].add_done_callback(done)

    async def _admit(self, cache: PoolCache, candidate: Candidate) -> None:
        method = candidate.query.method
        nodes = [candidate.node]
        for witness in self._witnesses(cache, candidate):
            agrees = await self._agrees(cache, witness, candidate)
            if agrees is False:
                return
            if agrees:
                nodes.append(witness)
                break
        if len(nodes) == 1 and not _needs_no_witness(cache, candidate):
            return
        is_empty_list = method != logs.METHOD and is_empty(Raw(candidate.entry.value))
        if is_empty_list and not await self._is_empty_block(cache, nodes[-1], candidate.span.last):
            return
        if all(cache.accepts(node, method, candidate.span) for node in nodes):
            cache.put(nodes, candidate.span.last, _entries(cache, candidate))

    def _witnesses(self, cache: PoolCache, candidate: Candidate) -> list[str]:
        """The nodes to ask, in order."""
        method = candidate.query.method
        nodes = [
            node for node in _others(cache, candidate.node) if cache.accepts(node, method, candidate.span)
        ]
        random.shuffle(nodes)
        forgotten = time.monotonic() - FAILURE_MEMORY
        nodes.sort(key=lambda node: max(forgotten, self._failed_at.get((node, method), forgotten)))
        return nodes[: 1 if method == logs.METHOD else MAX_WITNESSES]

    async def _agrees(self, cache: PoolCache, node: str, candidate: Candidate) -> bool | None:
        """Whether `node` confirms the candidate; None if it returns no result."""
        value = candidate.entry.value
        query = candidate.query
        compare: Callable[[bytes], bool] = partial(evidence.is_same, query, value)
        if evidence.may_be_truncated(candidate.log_count):
            if candidate.log_query is None:  # one block by hash, which cannot be widened
                return None
            source = cache.state.sources[node]
            retained = Span(max(source.first_block, source.first_logs or 0), source.last_block)
            query = query.for_span(evidence.widened(candidate.span, candidate.log_count, retained))
            compare = partial(evidence.confirms_complete, query, candidate.span, value)
        async with self._slots[node]:
            other = await self._nodes.fetch(cache.name, cache.state, node, query, len(value))
            if other is None:
                self._failed_at[node, query.method] = time.monotonic()
                return None
            async with self._comparing:
                return await asyncio.to_thread(compare, other)

    async def _is_empty_block(self, cache: PoolCache, node: str, height: int) -> bool:
        """Nodes that have pruned a block's receipts or traces may all return an empty list."""
        method = "eth_getBlockByNumber"
        block = await _cached(cache, Query(method=method, params=[hex(height), True]))
        if block is None:
            async with self._slots[node]:
                block = await self._fetch(cache, node, Query(method=method, params=[hex(height), False]))
        return block is not None and evidence.transaction_count(block) == 0

    async def _look_up(self, cache: PoolCache, node: str, call: Call) -> int | Finding:
        """The height of the block or transaction whose hash the call names."""
        assert isinstance(call.block, str)
        name = (cache.name, cache.state.identity, call.block)
        if name in self._heights:
            return self._heights[name]
        query = Query(method="eth_getBlockByHash", params=[call.block, False])
        if call.method.endswith(_BY_TRANSACTION):
            query = Query(method="eth_getTransactionReceipt", params=[call.block])
        if cache.state.sources[node].is_provider:
            node = next(iter(_others(cache, node)), node)
        result = await self._fetch(cache, node, query)
        height = Finding.UNUSABLE if result is None else height_of(Raw(result), call.block)
        if isinstance(height, int) and height <= cache.finalized:
            self._heights[name] = height
            if len(self._heights) > MAX_KNOWN_HEIGHTS:
                self._heights.popitem(last=False)
        return height

    async def _fetch(self, cache: PoolCache, node: str, query: Query) -> bytes | None:
        """A result from the cache, or else from `node`."""
        return await _cached(cache, query) or await self._nodes.fetch(cache.name, cache.state, node, query)


def is_likely_stored(cache: PoolCache, method: str) -> bool:
    """Whether there is usually evidence for this method's results."""
    return cache.settings.trust_single_node or cache.state.is_redundant or method in evidence.BLOCK_METHODS


def _others(cache: PoolCache, node: str) -> list[str]:
    """The other sources that can be asked free of charge."""
    return [name for name, source in cache.state.sources.items() if name != node and not source.is_provider]


def _needs_no_witness(cache: PoolCache, candidate: Candidate) -> bool:
    if cache.settings.trust_single_node:
        return True
    if cache.state.is_redundant or candidate.query.method not in evidence.BLOCK_METHODS:
        return False
    return evidence.transaction_count(candidate.entry.value) is not None


def _is_range(call: Call) -> bool:
    return call.method == logs.METHOD and isinstance(call.block, int)


def _is_storable(call: Call, result: Raw) -> bool:
    """Of the empty results, only a list for a block number can be proved."""
    return not is_empty(result) or (isinstance(call.block, int) and bytes(result).startswith(b"["))


def _candidate(node: str, call: Call, height: int, result: bytes) -> Candidate | None:
    """None for logs with an unusual filter, or that are not in the requested range and in order."""
    candidate = Candidate(
        node=node,
        query=Query(method=call.method, params=call.params),
        span=Span(height, height),
        entry=Entry(call.key, call.method, call.request, result),
    )
    if call.method != logs.METHOD:
        return candidate
    log_query = logs.parse_query(call)
    span = log_query.span if log_query else candidate.span
    located = logs.with_heights(result)
    if (_is_range(call) and log_query is None) or located is None or not logs.is_within(located, span):
        return None
    return replace(candidate, span=span, log_query=log_query, log_count=len(located))


def _entries(cache: PoolCache, candidate: Candidate) -> list[Entry]:
    entry = candidate.entry
    if candidate.log_query is None or not cache.settings.combine_log_ranges:
        return [entry]
    segments = logs.segments_of(entry.value, candidate.span) or ()
    return [entry._replace(key=candidate.log_query.key(span), value=value) for span, value in segments]


async def _cached(cache: PoolCache, query: Query) -> bytes | None:
    key = key_of(query.method, canonical(query.params))
    entry = (await cache.get([key])).get(key)
    value = entry and entry.decompress()
    return bytes(value) if value else None
