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

from nodegate.common.offload import offload
from nodegate.nodes.kinds.differences import Differences
from nodegate.relay.cache import evidence, logs
from nodegate.relay.cache.compression import MAX_VALUE_BYTES
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.nodes import SPARE_BYTES, Nodes
from nodegate.relay.cache.store import Entry, PoolCache
from nodegate.relay.jsonrpc import encode_batch, join_batch, parse_responses, result_response

REQUESTS_PER_NODE = 8
"""Requests for evidence that one node gets at a time."""

MAX_WITNESSES = 2
"""Nodes that are asked for one result, if the first returns an error. Logs get only one call."""

FAILURE_COOLDOWN = 60.0
"""Seconds for which a node that has returned an error is asked last for that method, and for which one that has failed a
batch gets single calls."""


class Testimony(Enum):
    CONFIRMS = auto()
    DIFFERS = auto()
    INCONCLUSIVE = auto()  # the same logs, but both nodes may have truncated them
    NO_RESULT = auto()


class Candidate(msgspec.Struct, frozen=True, kw_only=True):
    """The `entry` for a node's result of `query`, about the blocks in `span`. `log_query` is set for a range of logs,
    and `log_count` for all logs."""

    query: Query
    span: Span
    entry: Entry
    log_query: logs.LogQuery | None = None
    log_count: int = 0


class Witnesses:
    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._slots: defaultdict[str, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(REQUESTS_PER_NODE)
        )
        self._failed_at: dict[tuple[str, str], float] = {}  # by node and method
        self._batch_failed_at: dict[str, float] = {}  # by node
        self._seconds: dict[str, float] = {}  # by method: what its last request for evidence took
        self._comparing = asyncio.Lock()  # a parsed result takes many times its size

    def choose(self, nodes: Iterable[str], method: str) -> list[str]:
        """Those of the `nodes` to ask, in order."""
        ordered = list(nodes)
        random.shuffle(ordered)
        forgotten = time.monotonic() - FAILURE_COOLDOWN
        ordered.sort(key=lambda node: max(forgotten, self._failed_at.get((node, method), forgotten)))
        count = 1 if method == logs.METHOD else MAX_WITNESSES
        return ordered[:count]

    def usual_seconds(self, method: str) -> float:
        """How long a second node takes for this method; 0 if that is unknown."""
        return self._seconds.get(method, 0.0)

    async def ask(self, cache: PoolCache, node: str, candidates: Sequence[Candidate]) -> list[Testimony]:
        """What `node` says about each candidate. Several candidates go in one batch."""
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
        """`Nodes.fetch`, within the node's limit."""
        async with self._slots[node]:
            return await self._nodes.fetch(cache.name, cache.state, node, query, spare_bytes=MAX_VALUE_BYTES)

    async def _ask_in_batch(
        self, cache: PoolCache, node: str, candidates: Sequence[Candidate]
    ) -> list[Testimony] | None:
        """None if the node does not respond to each call of the batch."""
        body = encode_batch((each.query.method, each.query.params) for each in candidates)
        values = [each.entry.value for each in candidates]
        max_bytes = 3 * sum(map(len, values)) + SPARE_BYTES
        async with self._slots[node]:
            content = await self._nodes.post(
                cache.name, cache.state, node, body, max_bytes, candidates[0].query.path
            )
        ids = list(map(str, range(len(candidates))))
        if content and content.rstrip() == join_batch(map(result_response, ids, values)):
            return [Testimony.CONFIRMS] * len(candidates)  # the usual case needs no parsing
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
            if candidate.log_query is None:  # one block by hash, which cannot be widened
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
