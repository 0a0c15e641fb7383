"""Serves calls about finalized blocks from the persistent cache, and sends the misses to nodes through HAProxy.

The guard has validated each request, and HAProxy has applied the client's limits. Whatever goes wrong with the cache, the
request goes to a node as it came."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from http import HTTPStatus

from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import RATED, UNITS
from nodegate.haproxy.contract.paths import Paths
from nodegate.relay.cache import logs
from nodegate.relay.cache.admission import Admission, Candidate, is_likely_stored
from nodegate.relay.cache.anchors import Anchors
from nodegate.relay.cache.calls import Call, final_block, is_final_document, key_of, parse_calls
from nodegate.relay.cache.compression import MAX_VALUE_BYTES
from nodegate.relay.cache.evidence import Query, pack_document, unpack_document
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.cache.rechecks import Rechecks
from nodegate.relay.cache.state import cache_directory
from nodegate.relay.cache.store import Entry, PoolCache, Store
from nodegate.relay.http.client import Client
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import Buffer, parsed_size
from nodegate.relay.requests.batches import Validate
from nodegate.relay.requests.block_ranges import BlockRanges
from nodegate.relay.requests.bodies import BodyWriter, HttpResponse, read_ahead
from nodegate.relay.requests.cache_access import (
    CacheAccess,
    for_nodes,
    hit_headers,
    source_of,
    span_of,
    unfinalized_header,
    with_headers,
    with_results,
)
from nodegate.relay.requests.cached_batches import CachedBatch
from nodegate.relay.requests.cached_logs import LogSender, read_logs
from nodegate.relay.requests.sender import Sender, heights_of

LIGHT_CLIENT_UNITS = 200
"""A call waits for an identical one only if that one's client has used at most this many units more than twice its own."""

_BYPASS_HEADERS = ("authorization", "range", "if-none-match", "if-modified-since")
"""The response may depend on these. An API key has been moved to another header by now."""


@dataclass(frozen=True, slots=True)
class _Leader:
    units: int
    started: float
    done: asyncio.Event


class FinalizedRequests:
    """`gateway` is the dispatcher's session to HAProxy."""

    def __init__(self, paths: Paths, gateway: Client, ranges: BlockRanges) -> None:
        directory = cache_directory(paths.directory.parent)
        self._nodes = Nodes(paths.evidence_socket)
        self._anchors = Anchors(self._nodes)
        self._store = Store(directory, self._anchors)
        self._admission = Admission(self._nodes)
        self._rechecks = Rechecks(directory, self._nodes)
        self._gateway = gateway
        self._ranges = ranges
        self._leaders: dict[tuple[str, str], _Leader] = {}

    async def close(self) -> None:
        for part in (self._admission, self._rechecks, self._anchors, self._nodes, self._store):
            await part.close()

    async def handle(self, sender: Sender, decision: Decision, body: bytes, validate: Validate) -> None:
        """Handle a request that the guard has marked as finalized. Raises OverBudget and OSError."""
        request = sender.request
        cache = None if _must_bypass(request, decision) else self._store.pool(sender.pool)
        decision = for_nodes(decision, sender)
        if request.method == "GET":
            return await self._document(sender, cache, decision)
        await sender.reservation.grow(parsed_size(body))
        calls = parse_calls(body, cache.state.methods, _cacheable_height(request, cache)) if cache else None
        if cache and calls and decision.is_batch:
            return await CachedBatch(sender, self._access(cache), validate).serve(calls)
        if cache and calls and logs.parse_query(calls[0]):
            return await self._logs(sender, cache, decision, calls[0])
        if decision.call.method == logs.METHOD and not decision.is_batch and not _is_by_hash(calls):
            return await self._ranges.handle(sender, decision, body)
        if cache and calls and calls[0].block is not None:
            return await self._call(sender, cache, decision, calls[0])
        async with sender.send(body, decision, encoded=True) as response:
            return await sender.relay(response)

    def _access(self, cache: PoolCache) -> CacheAccess:
        return CacheAccess(cache, self._admission, self._rechecks)

    async def _call(self, sender: Sender, cache: PoolCache, decision: Decision, call: Call) -> None:
        async with self._coalesced(sender, cache, call.method, call.key) as release:
            if (result := await self._access(cache).load(call, sender.reservation)) is not None:
                release()
                return await _respond(sender, cache, decision, with_results(call.id, result))
            cache.count(misses=1)
            async with sender.send(call.text, decision) as begun:
                response = await read_ahead(begun, sender.reservation, MAX_VALUE_BYTES)
                unfinalized = {}
                if response.rest is None and response.status == HTTPStatus.OK:
                    unfinalized = await self._admission.offer(
                        cache, source_of(response), [(call, response.body)]
                    )
                release()
                return await sender.relay(_as_miss(sender, response, unfinalized))

    async def _logs(self, sender: Sender, cache: PoolCache, decision: Decision, call: Call) -> None:
        access = self._access(cache)
        async with self._coalesced(sender, cache, call.method, call.key) as release:
            if (found := await read_logs(access, call, sender.reservation)) is not None:
                release()
                return await _respond(sender, cache, decision, with_results(call.id, *found))
            cache.count(misses=1)
            caching = LogSender(self._gateway, sender, access, fetched=release)
            return await self._ranges.handle(caching, decision, call.text)

    async def _document(self, sender: Sender, cache: PoolCache | None, decision: Decision) -> None:
        """A REST request."""
        request, method = sender.request, decision.call.method
        block = (
            _path_block(request.path, cache.state.methods.get(method, ""), cache.finalized) if cache else None
        )
        if cache is None or block is None or "cookie" in request.headers:
            async with sender.get(decision) as response:
                return await sender.relay(response)
        query = Query(method=method, target=request.raw_path, accept=request.headers.get("accept", ""))
        key = key_of(method, query.target, query.accept)
        async with self._coalesced(sender, cache, method, key) as release:
            entry = (await cache.get([key])).get(key)
            value = await self._access(cache).value_of(query, span_of(block), entry, sender.reservation)
            if value is not None:
                release()
                headers, body = unpack_document(value)
                return await _respond(sender, cache, decision, [body], headers)
            cache.count(misses=1)
            async with sender.get(decision) as begun:
                response = await read_ahead(begun, sender.reservation, MAX_VALUE_BYTES)
                unfinalized: dict[str, int | None] = {}
                if _is_final(response, block):
                    candidate = Candidate(
                        node=source_of(response),
                        query=query,
                        span=span_of(block) or logs.Span(cache.finalized, cache.finalized),
                        entry=Entry(
                            key, method, query.target, pack_document(response.headers, response.body)
                        ),
                    )
                    self._admission.submit(cache, candidate)
                elif isinstance(block, str):
                    unfinalized[block] = None
                release()
                return await sender.relay(_as_miss(sender, response, unfinalized))

    @asynccontextmanager
    async def _coalesced(
        self, sender: Sender, cache: PoolCache, method: str, key: str
    ) -> AsyncIterator[Callable[[], None]]:
        """Wait for an identical call that is in flight, and for its evidence, unless fair queuing puts its client far
        behind this one. Yields a function that lets those go on which wait for this call."""
        name, text = (sender.pool, key), sender.request.headers.get(UNITS, "")
        own = _Leader(int(text) if text.isdecimal() else 0, time.monotonic(), asyncio.Event())
        leader = self._leaders.get(name) if is_likely_stored(cache, method) else None
        node_seconds = 0.0
        if leader is not None and leader.units <= 2 * own.units + LIGHT_CLIENT_UNITS:
            await leader.done.wait()
            node_seconds = time.monotonic() - leader.started
        else:
            self._leaders[name] = own

        def release() -> None:
            own.done.set()
            if self._leaders.get(name) is own:
                del self._leaders[name]

        try:
            await self._admission.wait_for(cache, [key], node_seconds)
            yield release
        finally:
            release()


def _must_bypass(request: Request, decision: Decision) -> bool:
    # HAProxy has not counted a large body against its method's rate limits yet, and would not count a hit.
    uncounted = (
        decision.allowed is not None and decision.allowed.rate_limited and not request.headers.get(RATED)
    )
    no_cache = "no-cache" in request.headers.get("cache-control", "").lower()
    return uncounted or no_cache or any(name in request.headers for name in _BYPASS_HEADERS)


def _cacheable_height(request: Request, cache: PoolCache) -> int:
    """The guard may have seen a rewind before the cache."""
    return min(cache.finalized, heights_of(request).cacheable or 0)


def _is_by_hash(calls: Sequence[Call] | None) -> bool:
    return bool(calls and isinstance(calls[0].block, str))


def _path_block(path: str, position: str, finalized: int) -> int | str | None:
    segments = path.removeprefix("/").split("/")
    is_present = position.isdecimal() and int(position) < len(segments)
    return final_block(segments[int(position)], finalized) if is_present else None


def _is_final(response: HttpResponse, block: int | str) -> bool:
    """Whether a REST response is complete, and may be stored."""
    if (
        response.rest is not None
        or response.status != HTTPStatus.OK
        or "content-encoding" in response.headers
    ):
        return False
    return is_final_document(response.body, response.headers.get("content-type", ""), block)


def _as_miss(sender: Sender, response: HttpResponse, unfinalized: Mapping[str, int | None]) -> HttpResponse:
    return with_headers(response, {"x-cache": "miss", **unfinalized_header(sender, unfinalized)})


async def _respond(
    sender: Sender,
    cache: PoolCache,
    decision: Decision,
    parts: Iterable[Buffer],
    headers: Mapping[str, str] | None = None,
) -> None:
    cache.count(hits=1)
    writer = BodyWriter(sender.request, {**hit_headers(decision), **(headers or {})})
    for part in parts:
        await writer.write(part)
    return await writer.end()
