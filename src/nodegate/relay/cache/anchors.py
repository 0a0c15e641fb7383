"""Ties cache entries to a chain by a block hash.

An entry's anchor is a block that the writing gateway knew as finalized, at or above the entry's own block. A fork
shares the chain's id and early blocks, but not that block. So a gateway serves an entry only if its nodes have the
anchor."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

import msgspec
from cachetools import FIFOCache

from nodegate.base.chains import facts_of
from nodegate.base.text.placeholders import dig, fill
from nodegate.kinds.fields import optional_hash
from nodegate.model import BlockRef
from nodegate.relay.cache.evidence import Query, unpack_document
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.cache.state import PoolState
from nodegate.relay.tasks import cancel_all

MAX_KNOWN_HASHES = 10_000
"""The most block hashes that are kept in memory, for checking that cache entries belong to a pool's chain."""

MAX_LOOKUPS = 16
"""The most concurrent requests to nodes for a block's hash, which the relay makes to check that a cache entry is from
the pool's chain. An entry that would need one more request counts as a miss."""

LOOKUP_WAIT = 2.0
"""Seconds that a client's request waits while a node is asked for a block's hash, to check that a cache entry is from
the pool's chain. After that, the entry counts as a miss, and the check finishes in the background."""

_Height = tuple[str, str, int]
"""The key under which a block's hash is remembered: the pool, a digest that identifies its chain, and the height."""


class Anchors:
    """Chooses and verifies anchors: the finalized blocks (`HEIGHT:HASH`) that tie cache entries to one chain."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._hashes: FIFOCache[_Height, str] = FIFOCache(MAX_KNOWN_HASHES)
        self._lookups: dict[_Height, asyncio.Task[None]] = {}
        self._current: dict[str, tuple[str, BlockRef]] = {}
        """For each pool, its chain's identity and the finalized block whose hash is stored with new cache entries, so
        that a gateway on another fork does not serve them."""
        self._turn = 0

    async def close(self) -> None:
        await cancel_all(self._lookups.values())

    def for_entry(self, pool: str, state: PoolState, height: int) -> str:
        """Return `HEIGHT:HASH` of a finalized block at or above this height. It is stored with a new cache entry, so
        that readers can check that the entry is from their chain.

        The same block is reused while it is high enough, because each distinct one costs a reader a call to a node."""
        assert state.finalized is not None
        identity, block = self._current.get(pool, ("", state.finalized))
        if identity != state.identity or block.height < height:
            block = state.finalized
        self._current[pool] = state.identity, block
        self._remember((pool, state.identity, block.height), block.hash)
        return f"{block.height}:{block.hash}"

    async def on_chain(self, pool: str, state: PoolState, anchors: Collection[str]) -> set[str]:
        """Return the anchors (`HEIGHT:HASH`) that are finalized blocks of the pool's chain, asking a node if
        necessary."""
        assert state.finalized is not None
        self._remember((pool, state.identity, state.finalized.height), state.finalized.hash)
        heights: dict[str, _Height] = {}
        for anchor in anchors:
            number = anchor.partition(":")[0]
            if number.isdecimal() and int(number) <= state.finalized.height:
                heights[anchor] = pool, state.identity, int(number)
        unknown = {each for each in heights.values() if each not in self._hashes}
        for each in unknown:
            if each not in self._lookups and len(self._lookups) < MAX_LOOKUPS:
                self._lookups[each] = asyncio.create_task(self._look_up(each, state))
        if lookups := [self._lookups[each] for each in unknown if each in self._lookups]:
            await asyncio.wait(lookups, timeout=LOOKUP_WAIT)
        return {
            anchor
            for anchor, each in heights.items()
            if self._hashes.get(each) == anchor.partition(":")[2].lower()
        }

    async def _look_up(self, key: _Height, state: PoolState) -> None:
        """Ask one node for the hash of the block at the height in `key`, and remember it. Nodes are chosen round-robin,
        so that after a failure the next attempt goes to another node."""
        pool, _, height = key
        try:
            nodes = [node for node in state.sources if state.has_data(node, "", Span(height, height))]
            nodes = [node for node in nodes if not state.sources[node].is_provider] or nodes
            request = _hash_query(state, height)
            if not nodes or request is None:
                return
            self._turn += 1
            query, path = request
            result = await self._nodes.fetch(pool, state, nodes[self._turn % len(nodes)], query)
            if result is not None and (found := _hash_in(result, query, path)):
                self._remember(key, found)
        finally:
            del self._lookups[key]

    def _remember(self, key: _Height, block_hash: str) -> None:
        self._hashes[key] = block_hash.lower()


def _hash_query(state: PoolState, height: int) -> tuple[Query, str] | None:
    """Return the query for the block at a height, and the path of the hash in its result. Return None if the pool's
    policy defines no block request, and its kind's table `anchor` no REST request."""
    if rest := facts_of(state.kind, "anchor", dict[str, str], {}):
        target = rest["path"].format(height=height)
        return Query(method=rest["method"], target=target, accept="application/json"), rest["field"]
    request = state.block_request
    if request is None:
        return None
    query = Query(method=request.method, params=fill(request.params, {"height": height}))
    return query, request.hash


def _hash_in(result: bytes, query: Query, path: str) -> str | None:
    try:
        body = unpack_document(result)[1] if query.target else result
        document = msgspec.json.decode(body)
    except (ValueError, RecursionError):
        return None
    return optional_hash(dig(document, path))
