"""Repeats a sample of cache hits on nodes, in the background. If a node's result differs, the cache entry is deleted
and the daemon is notified."""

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
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.cache.store import PoolCache
from nodegate.relay.jsonrpc import Buffer
from nodegate.relay.known_calls import LOGS
from nodegate.relay.tasks import BackgroundTasks

log = logging.getLogger("nodegate.cache")

HITS_PER_RECHECK = 199
"""One cache hit in this many is compared with a node's current result. The number is prime, so that a client which
cycles through a few calls has each of them rechecked."""

MAX_CONCURRENT = 2
"""The most cache hits that are being rechecked on nodes at once. Further rechecks are postponed."""


class Rechecks:
    """Compares a sample of cache hits with the nodes' current results. It reports each mismatch to the daemon, by
    writing a file in the cache's directory."""

    def __init__(self, directory: Path, nodes: Nodes) -> None:
        self._directory = directory
        self._nodes = nodes
        self._hits: Counter[str] = Counter()
        """The number of cache hits since the last recheck, by pool."""
        self._tasks = BackgroundTasks()

    async def close(self) -> None:
        await self._tasks.close()

    def is_due(self, cache: PoolCache, hits: int = 1) -> bool:
        """Count cache hits, and return whether the caller should now have one of them rechecked on a node."""
        self._hits[cache.name] += hits
        return self._hits[cache.name] >= HITS_PER_RECHECK and len(self._tasks) < MAX_CONCURRENT

    def start(
        self, cache: PoolCache, query: Query, span: Span | None, entry: Compressed, value: Buffer
    ) -> None:
        """Start comparing a cached value with a node's current result, in the background. `span` is the query's block
        range, or None if the query names a hash."""
        self._hits[cache.name] %= HITS_PER_RECHECK
        self._tasks.start(self._recheck(cache, query, span, entry, bytes(value)))

    async def _recheck(
        self, cache: PoolCache, query: Query, span: Span | None, entry: Compressed, value: bytes
    ) -> None:
        """Repeat a cached call on a node. If the result differs, delete the entry and report it to the daemon.

        Usually only this entry is lost, since the node may be the one that is wrong. But if a node that supplied the
        entry now contradicts it, the daemon also deletes that node's other entries for the method."""
        sources = cache.state.sources
        blocks = span or Span(cache.finalized, cache.finalized)
        nodes = list(cache.coverage.sources(query.method, blocks))
        nodes = [node for node in nodes if not sources[node].is_provider] or nodes
        random.shuffle(nodes)
        own = [node for node in nodes if sources[node].label in entry.nodes]
        # Each node software has its own trace format, so only the nodes that supplied a trace can recheck it.
        if "trace" in query.method.lower():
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
        """Whether a node's current result differs from the cached value.

        Return False if the node fails, or if its result is empty, because it may have pruned the data. Only an empty
        list of logs for a block range is compared, because the node is known to have that range's logs."""
        result = await self._nodes.fetch(cache.name, cache.state, node, query, value)
        has_logs = query.method == LOGS and span is not None
        if result is None or (is_empty(result) and not has_logs):
            return False
        return result != value and not await asyncio.to_thread(
            evidence.is_same, query, value, result, cache.state.differences
        )
