"""Asks a second node, the witness, for results that wait to be stored, and compares them."""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from enum import Enum, auto

import msgspec

from nodegate.base.process.offload import offload
from nodegate.kinds.differences import Differences
from nodegate.relay.cache import evidence, logs
from nodegate.relay.cache.compression import MAX_VALUE_BYTES
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.nodes import SPARE_BYTES, Nodes
from nodegate.relay.cache.store import Entry, PoolCache
from nodegate.relay.jsonrpc import encode_batch, join_batch, parse_responses, result_response
from nodegate.relay.known_calls import LOGS

REQUESTS_PER_NODE = 8
"""The most concurrent requests that one node gets for confirming results before they are cached."""

MAX_WITNESSES = 2
"""The most nodes that are asked to confirm one result for the cache. The next node is asked only if the previous one
has returned no result. For `eth_getLogs`, only one node is ever asked."""

FAILURE_COOLDOWN = 60.0
"""Seconds for which the relay remembers that a node has failed a request to confirm results for the cache. Meanwhile it
prefers other nodes for that method or, if a batch has failed, sends that node single calls."""


class Testimony(Enum):
    """How a second node's response compares with a result that waits to be cached."""

    CONFIRMS = auto()
    DIFFERS = auto()
    INCONCLUSIVE = auto()
    """Both nodes have returned the same logs, but both may have truncated them."""
    NO_RESULT = auto()


class Candidate(msgspec.Struct, frozen=True, kw_only=True):
    """A node's result that waits to be confirmed and cached, with the query that reproduces it."""

    query: Query
    span: Span
    entry: Entry
    log_query: logs.LogQuery | None = None
    """The parsed filter, if the call is `eth_getLogs` for a block range."""
    log_count: int = 0
    """The number of logs in the result, if the call is `eth_getLogs`."""


class Witnesses:
    """Repeats calls on second nodes to confirm their results, within a concurrency limit per node."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._slots: defaultdict[str, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(REQUESTS_PER_NODE)
        )
        self._failed_at: dict[tuple[str, str], float] = {}
        """When each node last returned no result to a call that was to confirm a cache entry, by node and method."""
        self._batch_failed_at: dict[str, float] = {}
        """When each node last failed to respond to all calls of a batch."""
        self._seconds: dict[str, float] = {}
        """The seconds that a second node last took to confirm results for the cache, by method."""
        # Only one comparison runs at a time, because a parsed result takes many times its size in memory.
        self._comparing = asyncio.Lock()

    def choose(self, nodes: Iterable[str], method: str) -> list[str]:
        """Choose the nodes to ask, one after another, to confirm a result for the cache. The order is random, but nodes
        that have recently failed for this method come last."""
        ordered = list(nodes)
        random.shuffle(ordered)
        forgotten = time.monotonic() - FAILURE_COOLDOWN
        ordered.sort(key=lambda node: max(forgotten, self._failed_at.get((node, method), forgotten)))
        count = 1 if method == LOGS else MAX_WITNESSES
        return ordered[:count]

    def usual_seconds(self, method: str) -> float:
        """The seconds that the last confirmation of this method's results took; 0 if there was none."""
        return self._seconds.get(method, 0.0)

    async def ask(self, cache: PoolCache, node: str, candidates: Sequence[Candidate]) -> list[Testimony]:
        """Repeat the candidates' calls on a node, in one batch if possible, and return how each result compares."""
        started = time.monotonic()
        takes_batches = self._batch_failed_at.get(node, -math.inf) < started - FAILURE_COOLDOWN
        testimonies = None
        if len(candidates) > 1 and takes_batches:
            testimonies = await self._ask_in_batch(cache, node, candidates)
        if len(candidates) == 1:
            testimonies = [await self._ask_alone(cache, node, candidates[0])]
        if testimonies is None:
            testimonies = await asyncio.gather(*(self._ask_alone(cache, node, each) for each in candidates))
        method = candidates[0].query.method
        if Testimony.NO_RESULT in testimonies:
            self._failed_at[node, method] = time.monotonic()
        else:
            self._seconds[method] = time.monotonic() - started
        return testimonies

    async def fetch(self, cache: PoolCache, node: str, query: Query) -> bytes | None:
        """Fetch a query's result from one node, within the node's concurrency limit. Return None on failure."""
        async with self._slots[node]:
            return await self._nodes.fetch(cache.name, cache.state, node, query, spare_bytes=MAX_VALUE_BYTES)

    async def _ask_in_batch(
        self, cache: PoolCache, node: str, candidates: Sequence[Candidate]
    ) -> list[Testimony] | None:
        """Repeat the candidates' calls on a node as one batch, and compare the results. Return None unless the node
        responds to each call."""
        body = encode_batch((each.query.method, each.query.params) for each in candidates)
        values = [each.entry.value for each in candidates]
        max_bytes = 3 * sum(map(len, values)) + SPARE_BYTES
        async with self._slots[node]:
            content = await self._nodes.post(
                cache.name, cache.state, node, body, max_bytes, candidates[0].query.path
            )
        ids = list(map(str, range(len(candidates))))
        if content and content.rstrip() == join_batch(map(result_response, ids, values)):
            # The response is byte for byte the expected one, as it usually is, so it needs no parsing.
            return [Testimony.CONFIRMS] * len(candidates)
        responses = parse_responses(content or b"", ids)
        if responses is None:
            self._batch_failed_at[node] = time.monotonic()
            return None
        testimonies = []
        for candidate, response in zip(candidates, responses, strict=True):
            other = None if response.result is None else bytes(response.result)
            testimonies.append(await self._compare(cache, candidate, other))
        return testimonies

    async def _ask_alone(self, cache: PoolCache, node: str, candidate: Candidate) -> Testimony:
        query = candidate.query
        if evidence.may_be_truncated(candidate.log_count):
            # A round number of logs suggests that the first node has truncated them. To test that, the second node is
            # asked for a wider block range, which should have more logs. A call that names a block hash has no range to
            # widen, so its result stays unconfirmed.
            if candidate.log_query is None:
                return Testimony.NO_RESULT
            source = cache.state.sources[node]
            retained = Span(max(source.first_block, source.first_logs or 0), source.last_block)
            query = query.for_span(evidence.widened(candidate.span, candidate.log_count, retained))
        async with self._slots[node]:
            other = await self._nodes.fetch(cache.name, cache.state, node, query, candidate.entry.value)
            return await self._compare(cache, candidate, other)

    async def _compare(self, cache: PoolCache, candidate: Candidate, other: bytes | None) -> Testimony:
        if other is None:
            return Testimony.NO_RESULT
        if other == candidate.entry.value and not evidence.may_be_truncated(candidate.log_count):
            return Testimony.CONFIRMS
        async with self._comparing:
            return await offload(len(other), _testimony, candidate, other, cache.state.differences)


def _testimony(candidate: Candidate, other: bytes, known: Differences) -> Testimony:
    query = candidate.query
    value = candidate.entry.value
    if not evidence.may_be_truncated(candidate.log_count):
        return Testimony.CONFIRMS if evidence.is_same(query, value, other, known) else Testimony.DIFFERS
    if evidence.confirms_complete(query, candidate.span, value, other, known):
        return Testimony.CONFIRMS
    inside, _ = evidence.logs_within(candidate.span, other)
    return Testimony.INCONCLUSIVE if evidence.is_same(query, value, inside, known) else Testimony.DIFFERS
