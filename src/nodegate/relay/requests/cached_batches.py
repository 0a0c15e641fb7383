"""Batches with calls about finalized blocks: hits come from the persistent cache, and only the misses reach a node."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from http import HTTPStatus

from nodegate.relay.cache.calls import Call
from nodegate.relay.cache.compression import MAX_VALUE_BYTES, Compressed
from nodegate.relay.cache.store import PoolCache
from nodegate.relay.jsonrpc import Buffer
from nodegate.relay.memory.budget import OverBudget, Reservation
from nodegate.relay.requests.batches import Validate
from nodegate.relay.requests.bodies import BodyWriter, HttpResponse
from nodegate.relay.requests.cache_access import (
    CacheAccess,
    for_nodes,
    hit_headers,
    source_of,
    unfinalized_header,
    with_results,
)
from nodegate.relay.requests.cached_logs import read_segments
from nodegate.relay.requests.responses import Responses
from nodegate.relay.requests.sender import RESPONSE_HEADERS, Sender


class CachedBatch:
    """Streams the responses to a batch in order. Its misses go to a node together."""

    def __init__(self, sender: Sender, access: CacheAccess, validate: Validate) -> None:
        self._sender = sender
        self._access = access
        self._cache = access.cache
        self._admission = access.admission
        self._validate = validate
        self._entries: Mapping[str, Compressed | None] = {}
        self._logs: dict[bytes, list[Buffer]] = {}  # by call id
        self._fetched: list[tuple[Call, Buffer]] = []
        self._fetched_bytes = 0

    async def serve(self, calls: Sequence[Call]) -> None:
        sender, cacheable = self._sender, [call for call in calls if call.block is not None]
        await self._admission.wait_for(self._cache, [call.key for call in cacheable])
        for call in cacheable:
            if (found := await read_segments(self._access, call, sender.reservation)) is not None:
                self._logs[call.id] = found
        self._entries = await _reserved(self._cache, [call.key for call in cacheable], sender.reservation)
        hits = {call.id: call for call in cacheable if call.id in self._logs or call.key in self._entries}
        misses = [call for call in calls if call.id not in hits]
        self._cache.count(hits=len(hits), misses=len(cacheable) - len(hits))
        headers = {**RESPONSE_HEADERS, "x-cache": "miss"}
        if hits:
            headers = hit_headers(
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
                await self._write(writer, calls, hits, responses, source_of(response))
                await responses.finish()
            unfinalized = await self._admission.offer(self._cache, source_of(response), self._fetched)
            if not writer.has_started:
                writer.headers.update(unfinalized_header(sender, unfinalized))
            return await writer.end()
        except (OSError, OverBudget):
            if not writer.has_started:
                raise
            raise ConnectionResetError from None

    @asynccontextmanager
    async def _send(self, calls: Sequence[Call]) -> AsyncIterator[HttpResponse]:
        body = _batch_of(calls)
        decision = for_nodes(await self._validate(body), self._sender)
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
        result = await self._access.result_of(call, self._entries.get(call.key), reservation)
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


def _batch_of(calls: Iterable[Call]) -> bytes:
    return b"[" + b",".join(call.text for call in calls) + b"]"


def _size(entries: Mapping[str, Compressed | None]) -> int:
    return sum(len(entry.frame) for entry in entries.values() if entry)


async def _reserved(
    cache: PoolCache, keys: Sequence[str], reservation: Reservation
) -> Mapping[str, Compressed | None]:
    """`PoolCache.get` within the memory budget."""
    entries = await cache.get(keys)
    await reservation.grow(_size(entries))
    return entries
