"""Compares a sample of the hits with the nodes, in the background. An entry that differs is deleted and reported."""

from __future__ import annotations

import asyncio
import logging
import random
from collections import Counter
from pathlib import Path

from nodegate.relay.cache import evidence, reports
from nodegate.relay.cache.calls import is_empty
from nodegate.relay.cache.compression import Compressed
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.logs import METHOD as LOGS
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.cache.store import PoolCache
from nodegate.relay.jsonrpc import Buffer
from nodegate.relay.tasks import BackgroundTasks

log = logging.getLogger("nodegate.cache")

HITS_PER_RECHECK = 199
"""A prime, so that a client which repeats a few calls in turn has each of them rechecked."""

MAX_CONCURRENT = 2
"""While this many rechecks are in flight, the next one is postponed."""


class Rechecks:
    """`directory` is the cache's."""

    def __init__(self, directory: Path, nodes: Nodes) -> None:
        self._directory = directory
        self._nodes = nodes
        self._hits: Counter[str] = Counter()  # by pool, since the last recheck
        self._tasks = BackgroundTasks()

    async def close(self) -> None:
        await self._tasks.close()

    def is_due(self, cache: PoolCache, hits: int = 1) -> bool:
        """Count these hits, and say whether to `start` a recheck of one of them."""
        self._hits[cache.name] += hits
        return self._hits[cache.name] >= HITS_PER_RECHECK and len(self._tasks) < MAX_CONCURRENT

    def start(
        self, cache: PoolCache, query: Query, span: Span | None, entry: Compressed, value: Buffer
    ) -> None:
        """Recheck the `value` that `entry` has for `query`. `span` has its blocks, unless the query names a hash."""
        self._hits[cache.name] %= HITS_PER_RECHECK
        self._tasks.start(self._recheck(cache, query, span, entry, bytes(value)))

    async def _recheck(
        self, cache: PoolCache, query: Query, span: Span | None, entry: Compressed, value: bytes
    ) -> None:
        """A node that merely disagrees costs this one entry, since it may be the wrong one. If one of the entry's own
        nodes contradicts it, its other entries for the method are deleted as well."""
        sources = cache.state.sources
        blocks = span or Span(cache.finalized, cache.finalized)
        nodes = list(cache.coverage.sources(query.method, blocks))
        nodes = [node for node in nodes if not sources[node].is_provider] or nodes
        random.shuffle(nodes)
        own = [node for node in nodes if sources[node].label in entry.nodes]
        if "trace" in query.method.lower():  # each node software has its own format
            nodes = own
        if not nodes:
            return
        node = nodes[0]
        if not await self._differs(cache, node, query, span, value):
            return
        await cache.remove(entry)
        if own and node not in own and await self._differs(cache, own[0], query, span, value):
            node = own[0]
        report = reports.Mismatch(
            pool=cache.name, method=query.method, entry_nodes=entry.nodes, node=sources[node].label
        )
        try:
            await asyncio.to_thread(reports.write, self._directory, report)
        except OSError as error:
            log.error("%s; that cannot be reported: %s", report.text, error.strerror)

    async def _differs(
        self, cache: PoolCache, node: str, query: Query, span: Span | None, value: bytes
    ) -> bool:
        """An error is no difference. Nor is an empty result, which may come from pruning, except for retained logs."""
        result = await self._nodes.fetch(cache.name, cache.state, node, query, value)
        has_logs = query.method == LOGS and span is not None
        if result is None or (is_empty(result) and not has_logs):
            return False
        return result != value and not await asyncio.to_thread(
            evidence.is_same, query, value, result, cache.state.differences
        )
