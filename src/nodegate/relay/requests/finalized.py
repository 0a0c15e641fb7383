"""Serves calls about finalized blocks from the persistent cache, and sends the misses to nodes through HAProxy.

The guard has validated each request, and HAProxy has applied the client's limits. Whatever goes wrong with the cache, the
request goes to a node as it came."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from http import HTTPStatus

import aiohttp
import msgspec
from aiohttp import web

from nodegate.haproxy.config.firewall.cache import HITS_PER_UNIT
from nodegate.haproxy.config.paths import Paths
from nodegate.haproxy.config.relay.finalized import HITS, UNFINALIZED, UNITS
from nodegate.haproxy.config.relay.handover import MAX_BUFFERED_BODY_BYTES
from nodegate.haproxy.config.relay.headers import RATED, SOURCE
from nodegate.haproxy.guard.decision import Decision, Outcome
from nodegate.relay.cache import logs
from nodegate.relay.cache.admission import Admission
from nodegate.relay.cache.calls import Call, document_key, final_block, is_final_document, parse_calls
from nodegate.relay.cache.state import cache_directory
from nodegate.relay.cache.store import MAX_VALUE_BYTES, Compressed, Entry, PoolCache, Store
from nodegate.relay.jsonrpc import Buffer, parsed_size
from nodegate.relay.memory.budget import OverBudget, Reservation
from nodegate.relay.requests.batches import Validate
from nodegate.relay.requests.block_ranges import BlockRanges
from nodegate.relay.requests.cached_logs import LogSender, read_logs, with_headers, with_results
from nodegate.relay.requests.responses import BodyWriter, HttpResponse, Responses, read_ahead, receive
from nodegate.relay.requests.sender import (
    RESPONSE_HEADERS,
    Sender,
    call_headers,
    heights_of,
)

MAX_REPORTED_HASHES = 32
"""Per response, in the header `UNFINALIZED`."""

LIGHT_CLIENT_UNITS = 200
"""A call waits for an identical one only if that one's client has used at most this many units more than twice its own."""

_BYPASS_HEADERS = ("authorization", "range", "if-none-match", "if-modified-since")
"""The response may depend on these. An API key has been moved to another header by now."""

_REST_HEADERS = ("content-type", "eth-")
"""Name prefixes of the response headers that are stored with a REST body."""


@dataclass(frozen=True, slots=True)
class _Leader:
    units: int
    done: asyncio.Event


class FinalizedRequests:
    """`gateway` is the dispatcher's session to HAProxy."""

    def __init__(self, paths: Paths, gateway: aiohttp.ClientSession, ranges: BlockRanges) -> None:
        self._store = Store(cache_directory(paths.directory.parent))
        self._admission = Admission(paths.reads_socket)
        self._gateway = gateway
        self._ranges = ranges
        self._leaders: dict[tuple[str, str], _Leader] = {}

    async def close(self) -> None:
        await self._admission.close()
        await self._store.close()

    async def handle(
        self, sender: Sender, decision: Decision, body: bytes, validate: Validate
    ) -> web.StreamResponse:
        """Handle a request that the guard has marked as finalized. Raises OverBudget, and aiohttp's errors."""
        request = sender.request
        cache = None if _must_bypass(request, decision) else self._store.pool(sender.pool)
        decision = _for_nodes(decision, sender)
        if request.method == "GET":
            return await self._document(sender, cache, decision)
        await sender.reservation.grow(parsed_size(body))
        calls = parse_calls(body, cache.state.methods, cache.finalized) if cache else None
        if cache and calls and decision.is_batch:
            return await _Batch(sender, cache, self._admission, validate).serve(calls)
        if cache and calls and (query := logs.parse_query(calls[0])):
            return await self._logs(sender, cache, decision, calls[0], query)
        if decision.call.method == logs.METHOD and not decision.is_batch and not _is_by_hash(calls):
            return await self._ranges.handle(sender, decision, body)
        if cache and calls and calls[0].block is not None:
            return await self._call(sender, cache, decision, calls[0])
        async with sender.send(body, decision, encoded=True) as response:
            return await sender.relay(response)

    async def _call(
        self, sender: Sender, cache: PoolCache, decision: Decision, call: Call
    ) -> web.StreamResponse:
        async with self._coalesced(sender, call.key) as release:
            if (result := await _load(cache, call.key, sender.reservation)) is not None:
                release()
                return await _respond(sender, cache, decision, with_results(call.id, result))
            cache.count(misses=1)
            async with sender.send(call.text, decision) as begun:
                response = await read_ahead(begun, sender.reservation, MAX_VALUE_BYTES)
                unfinalized = {}
                if response.rest is None and response.status == HTTPStatus.OK:
                    unfinalized = await self._admission.offer(cache, _node(response), [(call, response.body)])
                release()
                return await sender.relay(_as_miss(sender, response, unfinalized))

    async def _logs(
        self, sender: Sender, cache: PoolCache, decision: Decision, call: Call, query: logs.LogQuery
    ) -> web.StreamResponse:
        async with self._coalesced(sender, query.key(query.span)) as release:
            if (found := await read_logs(cache, query, sender.reservation)) is not None:
                release()
                return await _respond(sender, cache, decision, with_results(call.id, *found))
            cache.count(misses=1)
            caching = LogSender(self._gateway, sender, cache, self._admission, fetched=release)
            return await self._ranges.handle(caching, decision, call.text)

    async def _document(
        self, sender: Sender, cache: PoolCache | None, decision: Decision
    ) -> web.StreamResponse:
        """A REST request. Its entry has the response's headers in the first line."""
        request, method = sender.request, decision.call.method
        block = (
            _path_block(request.path, cache.state.methods.get(method, ""), cache.finalized) if cache else None
        )
        if cache is None or block is None or "cookie" in request.headers:
            async with self._get(sender, decision) as response:
                return await sender.relay(response)
        key = document_key(method, request.raw_path, request.headers.get("accept", ""))
        async with self._coalesced(sender, key) as release:
            if (value := await _load(cache, key, sender.reservation)) is not None:
                release()
                line = bytes(value[:16_384]).partition(b"\n")[0]
                return await _respond(
                    sender, cache, decision, [value[len(line) + 1 :]], msgspec.json.decode(line)
                )
            cache.count(misses=1)
            async with self._get(sender, decision) as begun:
                response = await read_ahead(begun, sender.reservation, MAX_VALUE_BYTES)
                headers = {name.lower(): text for name, text in response.headers.items() if name.lower().startswith(_REST_HEADERS)}  # fmt: skip
                if (
                    response.rest is None
                    and response.status == HTTPStatus.OK
                    and "content-encoding" not in response.headers
                    and is_final_document(response.body, headers.get("content-type", ""), block)
                    and cache.accepts(_node(response), block if isinstance(block, int) else cache.finalized)
                ):
                    content = msgspec.json.encode(headers) + b"\n" + response.body
                    await cache.put(_node(response), [Entry(key, method, request.raw_path, content)])
                    unfinalized = {}
                else:
                    unfinalized = {block: None} if isinstance(block, str) else {}
                release()
                return await sender.relay(_as_miss(sender, response, unfinalized))

    @asynccontextmanager
    async def _get(self, sender: Sender, decision: Decision) -> AsyncIterator[HttpResponse]:
        headers = call_headers(sender.request.headers, decision)
        del headers["content-type"]
        url = f"http://calls{sender.request.path_qs}"
        async with (
            self._gateway.get(url, headers=headers, auto_decompress=False, allow_redirects=False) as raw,
            receive(raw, sender.reservation) as response,
        ):
            yield response

    @asynccontextmanager
    async def _coalesced(self, sender: Sender, key: str) -> AsyncIterator[Callable[[], None]]:
        """Wait for an identical call that is in flight, unless fair queuing puts its client far behind this one. Yields
        a function that lets those go on which wait for this call."""
        name, text = (sender.pool, key), sender.request.headers.get(UNITS, "")
        own = _Leader(int(text) if text.isdecimal() else 0, asyncio.Event())
        leader = self._leaders.get(name)
        if leader is not None and leader.units <= 2 * own.units + LIGHT_CLIENT_UNITS:
            await leader.done.wait()
        else:
            self._leaders[name] = own

        def release() -> None:
            own.done.set()
            if self._leaders.get(name) is own:
                del self._leaders[name]

        try:
            yield release
        finally:
            release()


class _Batch:
    """Streams the responses to a batch in order. Its misses go to a node together."""

    def __init__(self, sender: Sender, cache: PoolCache, admission: Admission, validate: Validate) -> None:
        self._sender = sender
        self._cache = cache
        self._admission = admission
        self._validate = validate
        self._entries: Mapping[str, Compressed | None] = {}
        self._logs: dict[bytes, list[Buffer]] = {}  # by call id
        self._fetched: list[tuple[Call, Buffer]] = []
        self._fetched_bytes = 0

    async def serve(self, calls: Sequence[Call]) -> web.StreamResponse:
        sender, cacheable = self._sender, [call for call in calls if call.block is not None]
        for call in cacheable:
            query = logs.parse_query(call)
            if query and (found := await read_logs(self._cache, query, sender.reservation)) is not None:
                self._logs[call.id] = found
        self._entries = await _reserved(self._cache, [call.key for call in cacheable], sender.reservation)
        hits = {call.id: call for call in cacheable if call.id in self._logs or call.key in self._entries}
        misses = [call for call in calls if call.id not in hits]
        self._cache.count(hits=len(hits), misses=len(cacheable) - len(hits))
        headers = {**RESPONSE_HEADERS, "x-cache": "miss"}
        if hits:
            headers = _hit_headers(
                await self._validate(_batch_of(hits.values())), "partial" if misses else "hit"
            )
        writer = BodyWriter(sender.request, headers)
        try:
            if not misses:
                await self._write(writer, calls, hits, None, "")
                return await writer.end()
            async with self._send(misses) as response:
                if not hits and response.status != HTTPStatus.OK:
                    return await sender.relay(response)
                responses = Responses(response, [call.id.decode() for call in misses], sender.reservation)
                await self._write(writer, calls, hits, responses, _node(response))
                await responses.finish()
            unfinalized = await self._admission.offer(self._cache, _node(response), self._fetched)
            if not writer.response.prepared:
                writer.response.headers.update(_unfinalized_header(sender, unfinalized))
            return await writer.end()
        except (aiohttp.ClientError, OSError, OverBudget):
            if not writer.response.prepared:
                raise
            writer.abort()
            raise ConnectionResetError from None

    @asynccontextmanager
    async def _send(self, calls: Sequence[Call]) -> AsyncIterator[HttpResponse]:
        body = _batch_of(calls)
        decision = _for_nodes(await self._validate(body), self._sender)
        async with self._sender.send(body, decision if decision.allowed else None) as response:
            yield response

    async def _write(
        self,
        writer: BodyWriter,
        calls: Sequence[Call],
        hits: Mapping[bytes, Call],
        fetched: Responses | None,
        node: str,
    ) -> None:
        for index, call in enumerate(calls):
            await writer.write(b"," if index else b"[")
            if fetched is not None and call.id not in hits:
                await self._write_miss(writer, call, fetched, node)
                continue
            with self._sender.reservation.budget.reserve(self._sender.reservation.client) as reservation:
                parts = self._logs.pop(call.id, None) or await self._load(call, calls[index:], reservation)
                if parts is not None:
                    for part in with_results(call.id, *parts):
                        await writer.write(part)
                    continue
            async with self._send([call]) as response:  # the entry is damaged, or has just been evicted
                again = Responses(response, [call.id.decode()], self._sender.reservation)
                await self._write_miss(writer, call, again, "")
        await writer.write(b"]")

    async def _load(self, call: Call, rest: Sequence[Call], reservation: Reservation) -> list[Buffer] | None:
        """The result of a call that hit. `rest` are the calls from it on, whose entries may not be loaded yet."""
        if call.key in self._entries and self._entries[call.key] is None:
            self._sender.reservation.release(_size(self._entries))
            keys = [each.key for each in rest if each.block is not None and each.key in self._entries]
            self._entries = await _reserved(self._cache, keys, self._sender.reservation)
        result = await _decompress(self._entries.get(call.key), reservation)
        return None if result is None else [result]

    async def _write_miss(self, writer: BodyWriter, call: Call, responses: Responses, node: str) -> None:
        """Forward a node's response, and keep a copy for the cache while it fits."""
        reservation = self._sender.reservation
        copy = bytearray() if node and call.block is not None else None
        async for chunk in responses.for_call(call.id.decode()):
            await writer.write(chunk)
            if copy is not None and len(copy) < MAX_VALUE_BYTES and reservation.try_grow(len(chunk)):
                copy += chunk
            elif copy is not None:
                reservation.release(len(copy))
                copy = None
        if copy is not None:
            self._fetched.append((call, copy))
            self._fetched_bytes += len(copy)
        if self._fetched_bytes > MAX_VALUE_BYTES // 8:
            await self._admission.offer(self._cache, node, self._fetched)
            reservation.release(self._fetched_bytes)
            self._fetched, self._fetched_bytes = [], 0


def _must_bypass(request: web.BaseRequest, decision: Decision) -> bool:
    # HAProxy has not counted a large body against its method's rate limits yet, and would not count a hit.
    uncounted = (
        decision.allowed is not None and decision.allowed.rate_limited and not request.headers.get(RATED)
    )
    no_cache = "no-cache" in request.headers.get("cache-control", "").lower()
    return uncounted or no_cache or any(name in request.headers for name in _BYPASS_HEADERS)


def _for_nodes(decision: Decision, sender: Sender) -> Decision:
    """The decision with which a miss returns to HAProxy. It passes the head cache, which tracks the heights that clients
    have seen."""
    if decision.allowed is None:
        return decision
    is_counted = bool(sender.request.headers.get(RATED))
    rate_limited = decision.allowed.rate_limited and not is_counted
    allowed = replace(decision.allowed, nodes=1, rate_limited=rate_limited)
    decision = replace(decision, outcome=Outcome.EXTRA_RULES, allowed=allowed)
    # The head cache needs the whole body in HAProxy's buffer.
    return (
        decision if (sender.request.content_length or 0) <= MAX_BUFFERED_BODY_BYTES else decision.uncached()
    )


def _is_by_hash(calls: Sequence[Call] | None) -> bool:
    return bool(calls and isinstance(calls[0].block, str))


def _path_block(path: str, position: str, finalized: int) -> int | str | None:
    segments = path.removeprefix("/").split("/")
    is_present = position.isdecimal() and int(position) < len(segments)
    return final_block(segments[int(position)], finalized) if is_present else None


def _batch_of(calls: Iterable[Call]) -> bytes:
    return b"[" + b",".join(call.text for call in calls) + b"]"


def _node(response: HttpResponse) -> str:
    return response.headers.get(SOURCE, "")


def _size(entries: Mapping[str, Compressed | None]) -> int:
    return sum(len(entry.frame) for entry in entries.values() if entry)


async def _reserved(
    cache: PoolCache, keys: Sequence[str], reservation: Reservation
) -> Mapping[str, Compressed | None]:
    """`PoolCache.get` within the memory budget."""
    entries = await cache.get(keys)
    await reservation.grow(_size(entries))
    return entries


async def _load(cache: PoolCache, key: str, reservation: Reservation) -> memoryview | None:
    return await _decompress((await cache.get([key])).get(key), reservation)


async def _decompress(entry: Compressed | None, reservation: Reservation) -> memoryview | None:
    """None if the entry is missing or damaged, or if there is no memory for it: a node's response can be streamed."""
    with suppress(OverBudget):
        if entry is not None:
            await reservation.grow(entry.size)
            return entry.decompress()
    return None


def _hit_headers(decision: Decision, label: str = "hit") -> dict[str, str]:
    """The headers of a response with cache hits, on which the guard has made `decision`. They cost a fraction of a miss."""
    cost = -(-decision.call.cost // HITS_PER_UNIT)
    lines = replace(decision, call=replace(decision.call, cost=cost)).serialize().split("\n")
    lines[2] += ',"cache":"hit"'
    attached = base64.b64encode("\n".join(lines).encode()).decode()
    return {"content-type": "application/json", "x-cache": label, HITS: attached}


def _unfinalized_header(sender: Sender, heights: Mapping[str, int | None]) -> dict[str, str]:
    """A hash that no node knows can only be in a future block."""
    future = (heights_of(sender.request).head or 0) + 1
    pairs = [f"{block}={height or future}" for block, height in heights.items()]
    return {UNFINALIZED: " ".join(pairs[:MAX_REPORTED_HASHES])} if pairs else {}


def _as_miss(sender: Sender, response: HttpResponse, unfinalized: Mapping[str, int | None]) -> HttpResponse:
    return with_headers(response, {"x-cache": "miss", **_unfinalized_header(sender, unfinalized)})


async def _respond(
    sender: Sender,
    cache: PoolCache,
    decision: Decision,
    parts: Iterable[Buffer],
    headers: Mapping[str, str] | None = None,
) -> web.StreamResponse:
    cache.count(hits=1)
    writer = BodyWriter(sender.request, {**_hit_headers(decision), **(headers or {})})
    for part in parts:
        await writer.write(part)
    return await writer.end()
