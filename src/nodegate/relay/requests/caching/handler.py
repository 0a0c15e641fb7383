"""Serves calls about finalized blocks from the persistent cache, and sends the misses to nodes through HAProxy.

The guard has validated each request. Whatever goes wrong with the cache, the request goes to a node as it came."""

from __future__ import annotations

import re
from collections.abc import Awaitable
from contextlib import ExitStack
from http import HTTPStatus

from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.paths import Paths
from nodegate.model.clients import CREDENTIAL_WORDS
from nodegate.relay.cache import backlog, logs
from nodegate.relay.cache.admission import Admission
from nodegate.relay.cache.anchors import Anchors
from nodegate.relay.cache.calls import (
    CacheableCall,
    final_block,
    has_distinct_ids,
    is_final_document,
    key_of,
)
from nodegate.relay.cache.compression import MAX_VALUE_BYTES
from nodegate.relay.cache.envelopes import Envelopes
from nodegate.relay.cache.evidence import Query, pack_document, unpack_document
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.cache.rechecks import Rechecks
from nodegate.relay.cache.state import cache_directory
from nodegate.relay.cache.store import Entry, Store
from nodegate.relay.cache.unconfirmed import Markers
from nodegate.relay.cache.witnesses import Candidate
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import Call, result_response
from nodegate.relay.known_calls import LOGS
from nodegate.relay.requests.caching.access import CacheAccess, for_nodes, mark_as_miss, source_of, span_of
from nodegate.relay.requests.caching.batches import CachedBatch
from nodegate.relay.requests.caching.coalescing import Coalescer
from nodegate.relay.requests.caching.hits import charge_hits
from nodegate.relay.requests.caching.logs import CachingRangeSender, read_segments
from nodegate.relay.requests.calls.range_splitting import BlockRanges, RangeSender
from nodegate.relay.requests.messages.bodies import HttpResponse, read_ahead
from nodegate.relay.requests.messages.parsed import ParsedRequest
from nodegate.relay.requests.sending.batch_parts import BatchWriter, NodePart, Part
from nodegate.relay.requests.sending.sender import Sender, heights_of
from nodegate.relay.requests.sending.validation import Validator

_BYPASS_HEADER = re.compile(
    rf"range$|if-none-match$|if-modified-since$|(?!x-api-key$|x-nodegate-|sec-websocket-).*({'|'.join(CREDENTIAL_WORDS)})",
    re.IGNORECASE,
)
"""Matches the names of request headers that bypass the persistent cache, because the response may depend on them.

A request with an API key in `authorization` still uses the cache, because HAProxy moves the key to `x-api-key`."""


class FinalizedRequests:
    """Serves calls, batches and REST requests from the persistent cache. Its methods raise OverBudget and OSError."""

    def __init__(self, paths: Paths, validator: Validator, ranges: BlockRanges) -> None:
        directory = cache_directory(paths.directory.parent)
        self._nodes = Nodes(paths.evidence_socket)
        self._anchors = Anchors(self._nodes)
        self._store = Store(directory, self._anchors)
        self._markers = Markers(directory)
        self._admission = Admission(directory, self._nodes, self._markers)
        self._rechecks = Rechecks(directory, self._nodes)
        self._coalescer = Coalescer(self._admission)
        self._envelopes = Envelopes()
        self._validator = validator
        self._ranges = ranges

    async def close(self) -> None:
        for part in (self._admission, self._rechecks, self._anchors, self._nodes, self._store):
            await part.close()

    async def confirm_backlog(self) -> None:
        """Run the background loop that confirms cached results which only one node has returned, by asking a second
        node."""
        await backlog.confirm_forever(self._store, self._admission, self._markers)

    async def handle(self, sender: Sender, request: ParsedRequest) -> None:
        if not request.calls:
            await self._handle_document(sender, request.decision)
        elif request.decision.is_batch:
            await self._handle_batch(sender, request)
        else:
            with await self.respond(sender, request.decision, request.calls[0], is_part=False) as response:
                await sender.relay(response)

    def _access(self, sender: Sender) -> CacheAccess | None:
        """Return the request's access to its pool's cache, or None if it has to bypass the cache."""
        if _must_bypass(sender.request):
            return None
        cache = self._store.pool(sender.pool)
        if cache is None:
            return None
        # The cache and the guard each know a highest cacheable block. The lower one applies, because the guard may
        # learn first that the chain was rewound.
        finalized = min(cache.finalized, heights_of(sender.request).cacheable or 0)
        path = cache.state.path_of(sender.request.raw_path)
        return CacheAccess(cache, finalized, self._admission, self._rechecks, self._envelopes, path)

    # The following methods serve a single JSON-RPC call.

    async def respond(self, sender: Sender, decision: Decision, call: Call, *, is_part: bool) -> HttpResponse:
        """Serve one call from the cache, or else from a node. Set `is_part` if the call belongs to a split batch."""
        access = self._access(sender)
        cacheable = access.as_cacheable(call) if access else None
        if access is None or cacheable is None:
            return await self._send_uncached(sender, decision, call, encoded=not is_part)
        with await self._coalescer.join(sender.request, access.cache, call.method, cacheable.key) as flight:
            body = await _read_hit(sender, access, cacheable)
            if body and (headers := await charge_hits(sender, decision, is_part=is_part)) is not None:
                access.cache.count(hits=1)
                headers["x-cache"] = "hit"
                return HttpResponse(status=HTTPStatus.OK, headers=headers, body=body)
            access.cache.count(misses=1)
            decision = for_nodes(decision, sender, call.text)
            if logs.is_range(cacheable):
                ranges = CachingRangeSender(sender, access, flight)
                return await self._ranges.respond(ranges, decision, cacheable)
            response = await sender.send(call.text, decision)
            await access.take_miss(sender, cacheable, response)
            return response

    def _send_uncached(
        self, sender: Sender, decision: Decision, call: Call, *, encoded: bool
    ) -> Awaitable[HttpResponse]:
        decision = for_nodes(decision, sender, call.text)
        if call.method == LOGS:
            return self._ranges.respond(RangeSender(sender, encoded=encoded), decision, call)
        return sender.send(call.text, decision, encoded=encoded)

    # The following methods serve a JSON-RPC batch, or a part of one.

    async def open_part(self, sender: Sender, request: ParsedRequest, resources: ExitStack) -> Part:
        """Start serving a part of a split batch: look its calls up in the persistent cache, and send the misses to a
        node. Return the object from which the responses are forwarded."""
        if (batch := self._cached_batch(sender, request)) is not None:
            await batch.open(resources, is_part=True)
            return batch
        sending = sender.send(request.body, for_nodes(request.decision, sender, request.body))
        response = resources.enter_context(await sending)
        return NodePart(response, [call.id for call in request.calls], sender.reservation)

    async def _handle_batch(self, sender: Sender, request: ParsedRequest) -> None:
        batch = self._cached_batch(sender, request)
        if batch is None:
            decision = for_nodes(request.decision, sender, request.body)
            with await sender.send(request.body, decision, encoded=True) as response:
                return await sender.relay(response)
        with ExitStack() as resources:
            await batch.open(resources, is_part=False)
            if batch.failure is not None:
                return await sender.relay(batch.failure)
            writer = BatchWriter(sender.request)
            writer.body.headers = batch.headers
            await batch.forward(len(request.calls), writer)
            await batch.finish()
        return await writer.end()

    def _cached_batch(self, sender: Sender, request: ParsedRequest) -> CachedBatch | None:
        access = self._access(sender)
        if access is None or not has_distinct_ids(request.calls):
            return None
        return CachedBatch(sender, request, access, self._validator)

    # The following methods serve a REST request.

    async def _handle_document(self, sender: Sender, decision: Decision) -> None:
        request = sender.request
        access = None if "cookie" in request.headers else self._access(sender)
        block = _path_block(request.path, decision.call.method, access) if access else None
        if access is None or block is None:
            with await sender.get(for_nodes(decision, sender, b"")) as response:
                return await sender.relay(response)
        cache = access.cache
        query = Query(
            method=decision.call.method, target=request.raw_path, accept=request.headers.get("accept", "")
        )
        key = key_of(query.method, query.target, query.accept)
        with await self._coalescer.join(request, cache, query.method, key) as flight:
            entry = await access.reserved_entry(key, sender.reservation)
            value = entry.decompress() if entry else None
            if (
                entry
                and value
                and (headers := await charge_hits(sender, decision, is_part=False)) is not None
            ):
                flight.release()
                cache.count(hits=1)
                if self._rechecks.is_due(cache):
                    self._rechecks.start(cache, query, span_of(block), entry, value)
                stored_headers, body = unpack_document(value)
                return await request.respond(
                    HTTPStatus.OK, {**headers, **stored_headers, "x-cache": "hit"}, body
                )
            cache.count(misses=1)
            with await sender.get(for_nodes(decision, sender, b"")) as response:
                await read_ahead(response, sender.reservation, MAX_VALUE_BYTES)
                unfinalized = self._offer_document(access, query, key, block, response)
                flight.release()
                mark_as_miss(sender, response, unfinalized)
                return await sender.relay(response)

    def _offer_document(
        self, access: CacheAccess, query: Query, key: str, block: int | str, response: HttpResponse
    ) -> dict[str, int | None]:
        """Offer a REST response to the persistent cache if it is complete and finalized.

        Otherwise, if the request names its block by hash, return {hash: None}, so that HAProxy bypasses the cache for
        that hash for now."""
        if not _is_final(response, block):
            return {block: None} if isinstance(block, str) else {}
        cache = access.cache
        candidate = Candidate(
            query=query,
            span=span_of(block) or logs.Span(cache.finalized, cache.finalized),
            entry=Entry(key, query.method, query.target, pack_document(response.headers, response.body)),
        )
        self._admission.submit(cache, source_of(response), [candidate])
        return {}


def _must_bypass(request: Request) -> bool:
    headers = request.headers
    if "no-cache" in headers.get("cache-control", "").lower():
        return True
    return any(map(_BYPASS_HEADER.match, headers))


async def _read_hit(sender: Sender, access: CacheAccess, call: CacheableCall) -> bytes | None:
    """The response to a call, if the cache has all of its result."""
    if access.cache.settings.combine_log_ranges and logs.is_range(call):
        parts = await read_segments(access, call, sender.reservation)
        if parts is None and await access.admission.confirm(access.cache, [call.key]):
            parts = await read_segments(access, call, sender.reservation)
        if parts is None:
            return None
        return result_response(call.id, *parts)
    if not access.can_hit(call):
        return None
    result = await access.load(call, sender.reservation)
    if result is None:
        return None
    return access.hit(call, result)


def _path_block(path: str, method: str, access: CacheAccess) -> int | str | None:
    position = access.cache.state.methods.get(method, "")
    segments = path.removeprefix("/").split("/")
    is_present = position.isdecimal() and int(position) < len(segments)
    if not is_present:
        return None
    return final_block(segments[int(position)], access.finalized)


def _is_final(response: HttpResponse, block: int | str) -> bool:
    """Whether a REST response may be cached: it is complete and uncompressed, has status 200, and its data is
    finalized."""
    if response.rest is not None or response.status != HTTPStatus.OK:
        return False
    if "content-encoding" in response.headers:
        return False
    return is_final_document(response.body, response.headers.get("content-type", ""), block)
