"""Decides which responses enter the persistent cache, and has them confirmed in the background.

A result is stored once a second node has returned the same. Providers are not asked for that, because they may bill the
call. Without a second node, the default is to store only blocks, after checking them against the hashes in their
headers. Nodes whose results differ are reported to the daemon.

During a sustained run of cache misses, only a sample is confirmed at once. The other results are stored but not served.
A second node confirms them when a client repeats the call, or once the run is over (see `backlog.py`)."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby
from operator import attrgetter
from pathlib import Path

from cachetools import FIFOCache
from msgspec import Raw, structs

from nodegate.relay.cache import evidence, logs, reports, unconfirmed
from nodegate.relay.cache.calls import (
    CacheableCall,
    Finding,
    canonical,
    entry_key,
    height_in_fields,
    height_of,
    is_empty,
)
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.cache.proofs import Proofs, proofs_by_method
from nodegate.relay.cache.store import Entry, PoolCache
from nodegate.relay.cache.witnesses import Candidate, Testimony, Witnesses
from nodegate.relay.jsonrpc import result_of, unparsed_result
from nodegate.relay.known_calls import BLOCK_BY_HASH, LOGS, RECEIPT
from nodegate.relay.tasks import BackgroundTasks

log = logging.getLogger("nodegate.cache")

MAX_PENDING = 10_000
"""The most results that a second node may be confirming for the cache at one time. Beyond this limit, a new result is
not cached, and an already stored one stays unconfirmed."""

MAX_PENDING_BYTES = 64 * 2**20

MAX_GROUP_BYTES = 65_536
"""The size limit for a batch of results that a second node confirms with one request before they are cached. The batch
is closed once its results reach this size, so large results are confirmed one by one."""

MIN_LARGE_BYTES = 4096
"""The response size from which the cache slices the result out of its JSON-RPC envelope, instead of parsing first the
envelope and then the result. Smaller responses are cheap to parse twice."""

PENDING_WAIT = 0.5
"""Seconds that a call waits for an identical call's result to be confirmed and cached, before it goes to a node."""

MAX_LOOKUPS = 16
"""The most block or transaction hashes per request whose height is looked up, to learn whether they are finalized."""

MAX_KNOWN_HEIGHTS = 10_000

REPORT_INTERVAL = 10.0
"""Minimum seconds between two reports to the daemon that the same nodes return different results for the same
method."""

MAX_REPORTED_CHARS = 65_536
"""The maximum length of a call's arguments in a report to the daemon that two nodes' results differ. A difference in a
longer call is not reported."""

_BY_TRANSACTION = ("Transaction", "TransactionByHash", "_transaction", "_get")
"""Name suffixes of the methods that take a transaction's hash, and whose result may not name the transaction's
block."""

_GROUPING_KEY = attrgetter("query.method", "query.path", "span")


@dataclass(eq=False, slots=True, kw_only=True)
class _Group:
    """Results of one method from one node, which a second node can confirm in a single request."""

    cache: PoolCache
    node: str
    method: str
    witnesses: Sequence[str]
    """The other nodes that have the data to confirm these results."""
    is_stored: bool
    """Whether these results were loaded from temporary cache entries, where they waited for a second node's
    confirmation. Those entries are deleted after the attempt to confirm them."""
    candidates: list[Candidate] = field(default_factory=list)
    size: int = 0


class Admission:
    """Validates nodes' results, has a second node confirm them, and stores them in the persistent cache.

    Reports of differing nodes are written to `directory`, the cache's directory."""

    def __init__(self, directory: Path, nodes: Nodes, markers: unconfirmed.Markers) -> None:
        self._directory = directory
        self._proofs = proofs_by_method()
        self._checks: dict[tuple[str, str, type[Proofs]], Proofs] = {}
        self._reported_at: dict[str, float] = {}
        """When the relay last reported to the daemon that two nodes' results differ, by a hash of the pool, method and
        nodes."""
        self._nodes = nodes
        self._witnesses = Witnesses(nodes)
        self._sample = unconfirmed.Sample()
        self._markers = markers
        self._heights: FIFOCache[tuple[str, str, str], int] = FIFOCache(MAX_KNOWN_HEIGHTS)
        """A memo of the heights that were looked up for finalized blocks and transactions. The key is the pool, a
        digest that identifies its chain, and the block's or transaction's hash."""
        self._pending: dict[tuple[str, str], asyncio.Task[None]] = {}
        """The task that is confirming each result, by pool and cache key."""
        self._pending_bytes = 0
        self._tasks = BackgroundTasks()

    async def close(self) -> None:
        await self._tasks.close()

    def is_pending(self, name: tuple[str, str]) -> bool:
        """Whether a second node is being asked to confirm the cache entry with this pool and key."""
        return name in self._pending

    async def wait_for(self, cache: PoolCache, keys: Iterable[str], node_seconds: float = 0.0) -> None:
        """Wait briefly while a second node is confirming results for these cache keys, so that the caller can then find
        them in the cache. `node_seconds`, a node's expected response time, is added to the timeout."""
        if tasks := self._tasks_of(cache, keys):
            await asyncio.wait(tasks, timeout=PENDING_WAIT + node_seconds)

    async def confirm(self, cache: PoolCache, keys: Sequence[str], *, for_client: bool = True) -> bool:
        """Load the results that are stored for these cache keys but may not be served yet, and have a second node
        confirm them. Return whether there were any.

        With `for_client`, wait only briefly, and let slow confirmations finish in the background. Otherwise wait for
        all."""
        if not cache.state.is_redundant:
            return False
        methods = set()
        async for node, values in cache.read_unconfirmed([unconfirmed.KEY_PREFIX + key for key in keys]):
            candidates = [each for value in values if (each := unconfirmed.unpack(value)) is not None]
            methods |= {each.query.method for each in candidates}
            self._start(cache, node, candidates, is_stored=True)
            if not for_client and (tasks := self._tasks_of(cache, keys)):
                # To bound memory, load no more stored results until a second node has confirmed those loaded so far.
                # This wait applies only to the background job, not to a client's request.
                await asyncio.wait(tasks)
        if methods:
            await self.wait_for(cache, keys, max(map(self._witnesses.usual_seconds, methods)))
        return bool(methods)

    def _tasks_of(self, cache: PoolCache, keys: Iterable[str]) -> set[asyncio.Task[None]]:
        if not self._pending:
            return set()
        return {task for key in keys if (task := self._pending.get((cache.name, key)))}

    async def offer_response(
        self, cache: PoolCache, node: str, call: CacheableCall, response: bytes | bytearray
    ) -> dict[str, int | None]:
        """Cache a node's response to a single call, if it is valid and about a finalized block.

        Normally return an empty dict. If the call names a block or transaction hash that cannot be cached yet, return
        `{hash: height}`, so that HAProxy can bypass the cache for that hash until the height is finalized. The height
        is None if the node has returned an error or `null`."""
        if (candidate := _block_candidate(cache, call, response)) is not None:
            self.submit(cache, node, [candidate])
            return {}
        return await self.offer(cache, node, [(call, result_of(response, call.id))])

    async def offer(
        self, cache: PoolCache, node: str, results: Iterable[tuple[CacheableCall, Raw | None]]
    ) -> dict[str, int | None]:
        """Start caching those of a node's results that are valid and about finalized blocks. A result of None means an
        error or `null`.

        Return the requested block or transaction hashes that cannot be cached yet, each with the height that must be
        finalized first, or with None if the node does not know the hash."""
        unfinalized: dict[str, int | None] = {}
        candidates = []
        lookups = MAX_LOOKUPS
        for call, result in results:
            if result is None and isinstance(call.block, str):
                unfinalized[call.block] = None
            if result is None or not _is_storable(cache, call, result):
                continue
            height = _height_of(cache, call, result)
            if height is Finding.NO_HEIGHT and lookups and _can_store(cache, node):
                lookups -= (cache.name, cache.state.identity, call.block) not in self._heights
                height = await self._look_up(cache, node, call)
            if not isinstance(height, int):
                continue
            if isinstance(call.block, str) and height + cache.state.depth_of(call.method) > cache.finalized:
                unfinalized[call.block] = height + cache.state.depth_of(call.method)
            elif (candidate := _candidate(call, height, bytes(result))) is not None:
                candidates.append(candidate)
        self.submit(cache, node, candidates)
        return unfinalized

    def submit(self, cache: PoolCache, node: str, candidates: Iterable[Candidate]) -> None:
        """Start caching a node's validated results. A second node confirms a sample of them at once. The others are
        stored, but are not served until they have been confirmed too."""
        now = time.monotonic()
        sampled: list[Candidate] = []
        deferred = []
        for (method, _, span), run in groupby(candidates, _GROUPING_KEY):
            witnesses = _witnesses_of(cache, node, method, span)
            if not witnesses or not cache.state.is_redundant:
                sampled += run
            elif cache.accepts(node, method, span):
                for candidate in run:
                    if self._sample.takes(cache.name, method, now):
                        sampled.append(candidate)
                    else:
                        deferred.append(candidate)
        self._start(cache, node, sampled, is_stored=False)
        if deferred:
            height = max(each.span.last for each in deferred)
            cache.put([node], height, list(map(unconfirmed.pack, deferred)))
            self._markers.mark(cache.name)

    def _start(
        self, cache: PoolCache, node: str, candidates: Iterable[Candidate], *, is_stored: bool
    ) -> None:
        """Start background tasks that have a second node confirm `node`'s results, in as few requests as possible, and
        then cache them."""
        groups: dict[tuple[str, str, tuple[str, ...]], tuple[_Group, asyncio.Task[None]]] = {}
        for (method, path, span), run in groupby(candidates, _GROUPING_KEY):
            if (witnesses := _witnesses_of(cache, node, method, span)) is None:
                continue
            key = method, path, witnesses
            for candidate in run:
                name = cache.name, candidate.entry.key
                size = len(candidate.entry.value) + len(candidate.entry.request)
                is_full = len(self._pending) >= MAX_PENDING or self._pending_bytes + size > MAX_PENDING_BYTES
                if name in self._pending or is_full:
                    continue
                if key not in groups or _is_complete(groups[key][0]):
                    group = _Group(
                        cache=cache, node=node, method=method, witnesses=witnesses, is_stored=is_stored
                    )
                    # Start the task that has a second node confirm this group of results. The loop can still add
                    # results to the group, because the task only begins to run after this method has returned.
                    groups[key] = group, self._tasks.start(self._admit(group))
                group, self._pending[name] = groups[key]
                group.candidates.append(candidate)
                group.size += size
                self._pending_bytes += size

    async def _admit(self, group: _Group) -> None:
        cache = group.cache
        keys = [each.entry.key for each in group.candidates]
        try:
            await self._store_confirmed(group)
            if group.is_stored:
                cache.discard(unconfirmed.KEY_PREFIX + key for key in keys)
        finally:
            for key in keys:
                del self._pending[cache.name, key]
            self._pending_bytes -= group.size

    async def _store_confirmed(self, group: _Group) -> None:
        cache = group.cache
        undecided = group.candidates
        for witness in self._witnesses.choose(group.witnesses, group.method):
            found: defaultdict[Testimony, list[Candidate]] = defaultdict(list)
            testimonies = await self._witnesses.ask(cache, witness, undecided)
            for candidate, testimony in zip(undecided, testimonies, strict=True):
                found[testimony].append(candidate)
            await self._store(cache, [group.node, witness], found[Testimony.CONFIRMS])
            if differing := found[Testimony.DIFFERS]:
                await self._report(cache, [group.node, witness], differing[0])
            undecided = found[Testimony.NO_RESULT]
            if not undecided:
                return
        alone = [each for each in undecided if _needs_no_witness(cache, each)]
        await self._store(
            cache, [group.node], [each for each in alone if await self._passes_hash_checks(group, each)]
        )

    async def _passes_hash_checks(self, group: _Group, candidate: Candidate) -> bool:
        """Whether a result matches its block's hashes, as far as these can be checked on this chain."""
        proofs = self._proofs.get(group.method)
        if proofs is None or _claims_empty_block(candidate):
            return True
        cache = group.cache
        height = candidate.span.last
        fetch = None
        if not cache.state.sources[group.node].is_provider:
            fetch = partial(self._fetch, cache, group.node, height)
        key = (cache.name, cache.state.identity, proofs)
        if key not in self._checks:
            self._checks[key] = proofs()
        return await self._checks[key].accepts(group.method, height, candidate.entry.value, fetch)

    async def _fetch(self, cache: PoolCache, node: str, height: int, query: Query) -> bytes | None:
        return await _cached(cache, height, query) or await self._witnesses.fetch(cache, node, query)

    async def _report(self, cache: PoolCache, nodes: Sequence[str], candidate: Candidate) -> None:
        """Report to the daemon that these nodes have returned different results for the candidate's call."""
        query = candidate.query
        if not evidence.is_comparable(query.method) or len(candidate.entry.request) > MAX_REPORTED_CHARS:
            return
        labels = frozenset(cache.state.sources[node].label for node in nodes)
        dispute = reports.Dispute(
            pool=cache.name, identity=cache.state.identity, nodes=labels, query=query, span=candidate.span
        )
        now = time.monotonic()
        self._reported_at = {key: at for key, at in self._reported_at.items() if now - at < REPORT_INTERVAL}
        if dispute.key in self._reported_at:
            return
        self._reported_at[dispute.key] = now
        try:
            await asyncio.to_thread(reports.write, self._directory, dispute)
        except OSError as error:
            log.error("nodes differ in %s; that cannot be reported: %s", dispute.subject, error.strerror)

    async def _store(self, cache: PoolCache, nodes: Sequence[str], candidates: Sequence[Candidate]) -> None:
        """Cache results of one method on which all these `nodes` agree, unless the daemon has meanwhile stopped
        accepting one of the nodes as a source for the cache."""
        proven = [
            each
            for each in candidates
            if not _claims_empty_block(each) or await self._is_empty_block(cache, nodes[-1], each.span.last)
        ]
        if not proven:
            return
        # Waiting for space in the write queue creates backpressure: these results keep counting against the limit on
        # results that are being confirmed. So if the disk is slow, new results are dropped before the relay has spent a
        # call to a second node on them.
        await cache.wait_for_room()
        method = proven[0].query.method
        spans = {each.span for each in proven}
        trusted = _trusted_spans(cache, nodes, method, spans)
        if trusted:
            entries = [entry for each in proven if each.span in trusted for entry in _entries(cache, each)]
            cache.put(nodes, max(span.last for span in trusted), entries)

    async def _is_empty_block(self, cache: PoolCache, node: str, height: int) -> bool:
        """Whether the block at this height has no transactions, judging by the block itself. The cache checks this
        before it stores an empty list of receipts or traces, which nodes may also return after pruning them."""
        block = await _cached(cache, height, evidence.block_query(height, is_full=True))
        block = block or await self._fetch(cache, node, height, evidence.block_query(height, is_full=False))
        return block is not None and evidence.transaction_count(block) == 0

    async def _look_up(self, cache: PoolCache, node: str, call: CacheableCall) -> int | Finding:
        """Look up the height of the block or transaction whose hash the call names, from the cache or a node. If the
        height cannot be found, return the reason instead."""
        assert isinstance(call.block, str)
        name = (cache.name, cache.state.identity, call.block)
        if name in self._heights:
            return self._heights[name]
        header = cache.state.header_request
        if header is not None:
            query = Query(method=header.method, params=[call.block, *header.further_params])
        elif _has_own_fields(cache, call):
            return Finding.UNUSABLE
        elif call.method.endswith(_BY_TRANSACTION):
            query = Query(method=RECEIPT, params=[call.block])
        else:
            query = Query(method=BLOCK_BY_HASH, params=[call.block, False])
        if cache.state.sources[node].is_provider:
            node = next(iter(_other_own_nodes(cache, node)), node)
        result = await _cached(cache, call.block, query)
        result = result or await self._nodes.fetch(cache.name, cache.state, node, query)
        if result is None:
            return Finding.UNUSABLE
        if header is None:
            height = height_of(Raw(result), call.block)
        else:
            height = height_in_fields(result, call.block, header.height)
        if isinstance(height, int) and height <= cache.finalized:
            self._heights[name] = height
        return height


def is_likely_stored(cache: PoolCache, method: str) -> bool:
    """Whether this pool can usually cache the method's results: it has a second node to confirm them, the setting
    `trust_single_node` is on, or they are blocks, which can be checked against their own hashes."""
    return cache.settings.trust_single_node or cache.state.is_redundant or method in evidence.block_methods()


def _other_own_nodes(cache: PoolCache, node: str) -> list[str]:
    """Return the other nodes whose results may be cached, except providers, which may bill each call."""
    return [name for name, source in cache.state.sources.items() if name != node and not source.is_provider]


def _witnesses_of(cache: PoolCache, node: str, method: str, span: Span) -> tuple[str, ...] | None:
    """Return the other nodes that can confirm `node`'s result for this method and these blocks. Return None if `node`'s
    result must not be cached at all, for example because it has pruned these blocks."""
    sources = cache.coverage.sources(method, span)
    if node not in sources:
        return None
    return tuple(other for other in _other_own_nodes(cache, node) if other in sources)


def _is_complete(group: _Group) -> bool:
    # REST requests and `eth_getLogs` calls are confirmed one by one: REST has no batches, and one call for logs may
    # keep a node busy for seconds.
    goes_alone = group.method == LOGS or bool(group.candidates[0].query.target)
    return goes_alone or group.size >= MAX_GROUP_BYTES or len(group.candidates) >= group.cache.state.max_batch


def _can_store(cache: PoolCache, node: str) -> bool:
    """Whether this node's results can be cached in general: the daemon accepts the node as a source for the cache, and
    either a second node can confirm them or the setting `trust_single_node` is on."""
    return node in cache.state.sources and (
        cache.settings.trust_single_node or bool(_other_own_nodes(cache, node))
    )


def _trusted_spans(cache: PoolCache, nodes: Sequence[str], method: str, spans: set[Span]) -> set[Span]:
    """Return those of the block ranges for which the cache accepts this method's results from every one of the
    nodes."""
    firsts, lasts = zip(*spans, strict=True)
    whole = Span(min(firsts), max(lasts))
    if all(cache.accepts(node, method, whole) for node in nodes):
        return spans
    return {span for span in spans if all(cache.accepts(node, method, span) for node in nodes)}


def _needs_no_witness(cache: PoolCache, candidate: Candidate) -> bool:
    """Whether a result may be cached although no second node has confirmed it."""
    value = candidate.entry.value
    if cache.settings.trust_single_node:
        # Empty results other than lists are not cached on one node's word: a node that lacks the state may return "0x"
        # for any `eth_getCode` or `eth_call`.
        return value.startswith(b"[") or not is_empty(value)
    if cache.state.is_redundant or candidate.query.method not in evidence.block_methods():
        return False
    return evidence.transaction_count(value) is not None


def _has_own_fields(cache: PoolCache, call: CacheableCall) -> bool:
    rules = cache.state.rules.get(call.method)
    return rules is not None and (rules.is_decimal or rules.has_own_fields)


def _height_of(cache: PoolCache, call: CacheableCall, result: Raw) -> int | Finding:
    if _has_own_fields(cache, call):
        return height_in_fields(result, call.block, cache.state.rules[call.method].height)
    if call.method == LOGS and isinstance(call.block, int):
        return call.block
    return height_of(result, call.block)


def _is_storable(cache: PoolCache, call: CacheableCall, result: Raw) -> bool:
    """Whether a result may go on to the cache's further checks. A non-empty one always may. An empty one, such as `{}`,
    normally may not, because the node may just lack the data.

    Empty EVM logs and reads of state may, because the daemon probes which old logs and state each node has. So may
    other empty EVM lists, such as receipts, which are later cached only if their block has no transactions."""
    if call.method in cache.state.state_methods or not is_empty(result):
        return True
    return bytes(result).startswith(b"[") and not _has_own_fields(cache, call)


def _claims_empty_block(candidate: Candidate) -> bool:
    value = candidate.entry.value
    return value.startswith(b"[") and candidate.query.method != LOGS and is_empty(value)


def _candidate(call: CacheableCall, height: int, result: bytes) -> Candidate | None:
    """Wrap a result as a candidate for caching. Return None for logs that have a non-standard filter, lie outside the
    requested range, or are out of order."""
    candidate = Candidate(
        query=Query(method=call.method, params=call.params, path=call.path),
        span=Span(height, height),
        entry=Entry(call.key, call.method, call.request, result),
    )
    if call.method != LOGS:
        return candidate
    log_query = logs.parse_query(call)
    span = log_query.span if log_query else candidate.span
    heights = logs.heights_of(result)
    if (logs.is_range(call) and log_query is None) or heights is None or not logs.is_within(heights, span):
        return None
    return structs.replace(candidate, span=span, log_query=log_query, log_count=len(heights))


def _block_candidate(cache: PoolCache, call: CacheableCall, response: bytes | bytearray) -> Candidate | None:
    """Prepare a large response for caching by slicing the result out of its JSON-RPC envelope, which saves one parse.

    Return None if this shortcut does not apply, as for a small response, logs, or a call that names a hash. The caller
    then parses the whole response."""
    if len(response) < MIN_LARGE_BYTES or not isinstance(call.block, int):
        return None
    if call.method == LOGS or _has_own_fields(cache, call):
        return None
    result = unparsed_result(response, call.id)
    # Accept only a non-empty object or array. The result was sliced out of the response without parsing, so it may be
    # invalid JSON, and the height check that follows would detect that only in objects and arrays.
    if result is None or bytes(memoryview(result)[:1]) not in (b"{", b"[") or is_empty(result):
        return None
    if height_of(result, call.block) != call.block:
        return None
    return _candidate(call, call.block, bytes(result))


def _entries(cache: PoolCache, candidate: Candidate) -> list[Entry]:
    entry = candidate.entry
    if candidate.log_query is None or not cache.settings.combine_log_ranges:
        return [entry]
    segments = logs.segments_of(entry.value, candidate.span) or ()
    return [
        structs.replace(entry, key=candidate.log_query.key(span), value=value) for span, value in segments
    ]


async def _cached(cache: PoolCache, block: int | str, query: Query) -> bytes | None:
    key = entry_key(block, query.method, canonical(query.params))
    entry = await cache.get_one(key)
    value = entry and entry.decompress()
    return bytes(value) if value else None
