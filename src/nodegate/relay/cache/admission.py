"""Decides which JSON-RPC responses enter the cache. Where a response alone does not prove that it is final and complete,
the relay looks for evidence with a call of its own."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Coroutine, Sequence
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Raw

from nodegate.relay.cache import logs
from nodegate.relay.cache.calls import Call, Finding, canonical, height_of, is_empty, key_of, result_of
from nodegate.relay.cache.store import Entry, PoolCache
from nodegate.relay.jsonrpc import Buffer, to_bytes
from nodegate.relay.reads import NodeClient

MAX_CONFIRMATIONS = 1000
"""Empty results that wait for evidence. Further ones are not cached."""

CONCURRENT_CONFIRMATIONS = 4

MAX_LOOKUPS = 16
"""Hashes per request whose height is looked up."""

MAX_KNOWN_HEIGHTS = 10_000

MAX_NODE_NUMBERS = 8
"""How many of `NodeClient`'s numbers are tried to reach a second node."""

_BY_TRANSACTION = ("Transaction", "TransactionByHash", "_transaction", "_get")
"""The endings of methods whose hash names a transaction and whose result lacks its block."""


class _Block(msgspec.Struct, rename="camel"):
    transactions: list[Raw]
    logs_bloom: str = ""


class Admission:
    """`reads` is HAProxy's socket for the relay's own calls."""

    def __init__(self, reads: Path) -> None:
        self._reads = reads
        self._clients: dict[str, NodeClient] = {}
        self._routes: dict[str, dict[int, str]] = {}  # by pool: the node that each number has led to
        self._heights: OrderedDict[tuple[str, str, str], int] = OrderedDict()  # of final hashes
        self._confirmations: set[asyncio.Task[None]] = set()
        self._slots = asyncio.Semaphore(CONCURRENT_CONFIRMATIONS)

    async def close(self) -> None:
        for task in self._confirmations:
            task.cancel()
        await asyncio.gather(*self._confirmations, return_exceptions=True)
        for client in self._clients.values():
            await client.session.close()

    async def offer(
        self, cache: PoolCache, node: str, responses: Sequence[tuple[Call, Buffer]]
    ) -> dict[str, int | None]:
        """Store those of `node`'s responses that qualify. Returns the requested hashes that are not final, each with its
        height, or None if the node does not know it."""
        entries: list[Entry] = []
        unfinalized: dict[str, int | None] = {}
        lookups = MAX_LOOKUPS if node in cache.state.sources else 0
        for call, response in responses:
            assert call.block is not None
            result = result_of(response, call.id)
            if result is None or is_empty(result):
                if result is None and isinstance(call.block, str):
                    unfinalized[call.block] = None
                elif result is not None and bytes(result).startswith(b"[") and node in cache.state.sources:
                    self._in_background(self._confirm_empty(cache, node, call))
                continue
            height = call.block if _is_range(call) else height_of(result, call.block)
            if height is Finding.NO_HEIGHT and lookups:
                lookups -= (cache.name, cache.state.identity, call.block) not in self._heights
                height = await self._look_up(cache, call)
            if isinstance(height, int) and cache.accepts(node, height):
                entries += _entries(call, result)
            elif isinstance(height, int) and isinstance(call.block, str) and height > cache.finalized:
                unfinalized[call.block] = height
        await cache.put(node, entries)
        return unfinalized

    async def _look_up(self, cache: PoolCache, call: Call) -> int | Finding:
        """The height of the block or transaction whose hash the call names."""
        assert isinstance(call.block, str)
        name = (cache.name, cache.state.identity, call.block)
        if name in self._heights:
            return self._heights[name]
        if call.method.endswith(_BY_TRANSACTION):
            result = await self._fetch(cache, "eth_getTransactionReceipt", [call.block])
        else:
            result = await self._fetch(cache, "eth_getBlockByHash", [call.block, False])
        height = Finding.UNUSABLE if result is None else height_of(result, call.block)
        if isinstance(height, int) and height <= cache.finalized:
            self._heights[name] = height
            if len(self._heights) > MAX_KNOWN_HEIGHTS:
                self._heights.popitem(last=False)
        return height

    def _in_background(self, confirmation: Coroutine[Any, Any, None]) -> None:
        if len(self._confirmations) >= MAX_CONFIRMATIONS:
            confirmation.close()
            return
        task = asyncio.create_task(confirmation)
        self._confirmations.add(task)
        task.add_done_callback(self._confirmations.discard)

    async def _confirm_empty(self, cache: PoolCache, node: str, call: Call) -> None:
        """Store an empty list if the block proves it right or, for logs, if a second node returns it as well."""
        query = logs.parse_query(call)
        if not isinstance(call.block, int) or (_is_range(call) and query is None):
            return
        async with self._slots:
            confirmed = query is not None and await self._has_no_logs_elsewhere(cache, node, call, call.block)
            if not confirmed and (query is None or query.span.first == query.span.last):
                confirmed = await self._is_empty_block(cache, call.block, of_logs=query is not None)
            if confirmed and cache.accepts(node, call.block):
                await cache.put(node, _entries(call, Raw(b"[]")))

    async def _is_empty_block(self, cache: PoolCache, height: int, *, of_logs: bool) -> bool:
        method = "eth_getBlockByNumber"
        result = await _cached(cache, method, [hex(height), True]) or await self._fetch(cache, method, [hex(height), False])  # fmt: skip
        try:
            block = msgspec.json.decode(result or b"", type=_Block)
        except ValueError:
            return False
        return block.logs_bloom == "0x" + "0" * 512 if of_logs else not block.transactions

    async def _has_no_logs_elsewhere(self, cache: PoolCache, node: str, call: Call, height: int) -> bool:
        """Not attempted where it would cost money."""
        if cache.state.paid or not cache.state.sources.keys() - {node}:
            return False
        client, routes = self._client(cache.name), self._routes.setdefault(cache.name, {})
        for number in range(MAX_NODE_NUMBERS):
            if number not in routes:  # a cheap call shows where it leads
                routes[number], _ = await client.send(_request("eth_chainId", []), number)
            if routes.get(number) in cache.state.sources.keys() - {node}:
                other, response = await client.send(_request(call.method, call.params), number)
                routes[number], result = other, result_of(response, b"1")
                return (
                    other != node and cache.accepts(other, height) and result is not None and is_empty(result)
                )
        routes.clear()
        return False

    async def _fetch(self, cache: PoolCache, method: str, params: list[Any]) -> Raw | None:
        """A result from the cache, or else from a trusted node."""
        if (cached := await _cached(cache, method, params)) is not None:
            return cached
        node, response = await self._client(cache.name).send(_request(method, params), 0)
        return result_of(response, b"1") if node in cache.state.sources else None

    def _client(self, pool: str) -> NodeClient:
        if pool not in self._clients:
            self._clients[pool] = NodeClient(pool, self._reads)
        return self._clients[pool]


def _is_range(call: Call) -> bool:
    return call.method == logs.METHOD and isinstance(call.block, int)


def _entries(call: Call, result: Raw) -> list[Entry]:
    if not _is_range(call):
        return [Entry(call.key, call.method, call.request, bytes(result))]
    if (query := logs.parse_query(call)) is None:
        return []
    segments = logs.segments_of(result, query.span) or ()
    return [Entry(query.key(span), call.method, call.request, value) for span, value in segments]


async def _cached(cache: PoolCache, method: str, params: list[Any]) -> Raw | None:
    key = key_of(method, canonical(params))
    entry = (await cache.get([key])).get(key)
    value = entry and entry.decompress()
    return Raw(value) if value else None


def _request(method: str, params: Any) -> bytes:
    return to_bytes({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
