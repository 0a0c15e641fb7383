"""Batches with calls about finalized blocks: hits come from the persistent cache, and only the misses reach a node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from http import HTTPStatus
from itertools import groupby

from nodegate.haproxy.contract.decision import Decision
from nodegate.relay.billing import is_served
from nodegate.relay.cache.calls import CacheableCall
from nodegate.relay.cache.compression import Compressed
from nodegate.relay.jsonrpc import Buffer, Call, join_batch, result_of
from nodegate.relay.requests.caching.access import CacheAccess, for_nodes, miss_headers, source_of
from nodegate.relay.requests.caching.hits import charge_hits
from nodegate.relay.requests.caching.logs import read_segments
from nodegate.relay.requests.messages.bodies import CHUNK_BYTES, HttpResponse, read_ahead
from nodegate.relay.requests.messages.parsed import ParsedRequest
from nodegate.relay.requests.sending.batch_parts import MAX_PARSED_BYTES, BatchWriter, NodePart
from nodegate.relay.requests.sending.sender import RESPONSE_HEADERS, Sender
from nodegate.relay.requests.sending.validation import Validator

MAX_JOINED_BYTES = 4 * CHUNK_BYTES
"""The largest total size of adjacent hits that are decompressed and written at once."""


class CachedBatch:
    """Serves a batch, or a part of one, from the persistent cache, and sends its misses to a node together.

    The calls' ids must be distinct."""

    def __init__(
        self, sender: Sender, request: ParsedRequest, access: CacheAccess, validator: Validator
    ) -> None:
        self.headers = dict(RESPONSE_HEADERS)
        """The response headers for the client. They are complete after `open`."""
        self.failure: HttpResponse | None = None
        """The node's response to the batch, if it has an HTTP error status and the cache had none of the calls. It can
        then be passed to the client as it is."""
        self._sender = sender
        self._request = request
        self._access = access
        self._validator = validator
        self._calls = [access.as_cacheable(call) or call for call in request.calls]
        self._hits: dict[str, CacheableCall] = {}
        """The calls that the cache serves, by id and in the batch's order."""
        self._entries: Mapping[str, Compressed | None] = {}
        self._logs: dict[str, list[Buffer]] = {}
        """The eth_getLogs results that were assembled from cached block ranges, by call id."""
        self._hit_decision: Decision | None = None
        self._misses: NodePart | None = None
        self._next = 0

    async def open(self, resources: ExitStack, *, is_part: bool) -> None:
        """Look the batch's calls up in the cache, have the client charged for the hits, and send the misses to a node.
        Raises OSError and OverBudget.

        Set `is_part` if the calls are only a part of the client's batch."""
        cacheable = [call for call in self._calls if isinstance(call, CacheableCall)]
        if hits := await self._look_up(cacheable):
            _, decision = await self._subset(hits)
            if (headers := await charge_hits(self._sender, decision, is_part=is_part)) is not None:
                self.headers = headers
                self._hit_decision = decision
                self._hits = {call.id: call for call in hits}
        self._access.cache.count(hits=len(self._hits), misses=len(cacheable) - len(self._hits))
        if misses := [call for call in self._calls if call.id not in self._hits]:
            await self._send(misses, resources)
        if self._hits:
            self.headers["x-cache"] = "partial" if misses else "hit"

    async def forward(self, count: int, writer: BatchWriter) -> None:
        calls = self._calls[self._next : self._next + count]
        self._next += count
        for is_hit, run in groupby(calls, key=lambda call: call.id in self._hits):
            if is_hit:
                await self._write_hits([self._hits[call.id] for call in run], writer)
            else:
                assert self._misses is not None
                await self._misses.forward(len(list(run)), writer)

    async def finish(self) -> None:
        if self._misses is not None:
            await self._misses.finish()

    async def _look_up(self, calls: Sequence[CacheableCall]) -> list[CacheableCall]:
        """Return the calls that the cache can serve. If a stored result may not be served until a second node has
        confirmed it, that node is asked now."""
        cache = self._access.cache
        if cache.state.jsonrpc_1:
            calls = [call for call in calls if self._access.can_hit(call)]
        keys = [call.key for call in calls]
        admission = self._access.admission
        await admission.wait_for(cache, keys)
        hits = await self._find(calls)
        if len(hits) < len(calls):
            found = {call.key for call in hits}
            if await admission.confirm(cache, [key for key in keys if key not in found]):
                hits = await self._find(calls)
        return hits

    async def _find(self, calls: Sequence[CacheableCall]) -> list[CacheableCall]:
        if self._access.cache.settings.combine_log_ranges:
            for call in (each for each in calls if each.id not in self._logs):
                if (found := await read_segments(self._access, call, self._sender.reservation)) is not None:
                    self._logs[call.id] = found
        await self._load([call.key for call in calls])
        return [call for call in calls if call.key in self._entries or call.id in self._logs]

    async def _load(self, keys: Sequence[str]) -> None:
        """Read the cache entries for these keys into memory, and free those that were read before. The cache limits the
        size of one read, so some entries may come back as None. They are read again when it is their turn to be
        sent."""
        reservation = self._sender.reservation
        reservation.release(_size(self._entries))
        self._entries = {}
        reserved = 0
        while True:
            entries = await self._access.cache.get(keys)
            size = _size(entries)
            if reservation.try_resize(reservation.size - reserved + size):
                self._entries = entries
                return
            # The cache entries just read exceed the memory budget. Free them, wait for enough memory, and read them
            # again.
            del entries
            await reservation.grow(size - reserved)
            reserved = size

    async def _subset(self, calls: Sequence[Call]) -> tuple[bytes, Decision]:
        """Return the body of a batch that has only the given calls, and the guard's decision on that batch."""
        if len(calls) == len(self._calls):
            return self._request.body, self._request.decision
        body = join_batch(call.text for call in calls)
        return body, await self._validator.validate(self._sender.request, body)

    async def _send(self, calls: Sequence[Call], resources: ExitStack) -> None:
        sender = self._sender
        body, decision = await self._subset(calls)
        # If the policy has changed since the batch was allowed, the guard may now refuse the calls that missed the
        # cache. They are then sent without the guard's decision, so that HAProxy validates them itself.
        sending = sender.send(body, for_nodes(decision, sender, body) if decision.allowed else None)
        response = resources.enter_context(await sending)
        await read_ahead(response, sender.reservation, MAX_PARSED_BYTES)
        self._bill_only_hits_unless_served(response)
        node = source_of(response)
        access = self._access
        admission = access.admission
        cache = access.cache

        # This closure must not refer to `self`: the cycle would keep the response until the next garbage collection.
        async def offer_streamed(index: int, text: bytearray) -> None:
            if isinstance(call := calls[index], CacheableCall):
                access.learn_envelope(node, call, text)
                await admission.offer(cache, node, [(call, result_of(text, call.id))])

        ids = [call.id for call in calls]
        if response.status != HTTPStatus.OK:
            self.failure = None if self._hits else response
            self._misses = NodePart(response, ids, sender.reservation)
            return
        self._misses = NodePart(response, ids, sender.reservation, offer_streamed)
        if cache.state.jsonrpc_1:
            for call, parsed in zip(calls, self._misses.parsed or (), strict=False):
                access.learn_envelope(node, call, parsed.text)
        results = [
            (call, parsed.result)
            for call, parsed in zip(calls, self._misses.parsed or (), strict=False)
            if isinstance(call, CacheableCall)
        ]
        self.headers |= miss_headers(sender, await admission.offer(cache, node, results))

    def _bill_only_hits_unless_served(self, misses: HttpResponse) -> None:
        bill = self._sender.bill
        if not bill.key or is_served(misses.status, misses.headers):
            return
        if self._hit_decision is None:
            bill.cancel()
        else:
            bill.replace(self._hit_decision)

    async def _write_hits(self, calls: Sequence[CacheableCall], writer: BatchWriter) -> None:
        if await self._write_hits_together(calls, writer):
            return
        for call in calls:
            await self._write_hit(call, writer)

    async def _write_hits_together(self, calls: Sequence[CacheableCall], writer: BatchWriter) -> bool:
        """Send the cached responses to several calls in a single write. If an entry is not loaded or is damaged, or
        their total is too large, write nothing and return False; the caller then sends them one by one."""
        entries = [entry for call in calls if (entry := self._entries.get(call.key)) is not None]
        if len(entries) < len(calls):
            return False
        size = sum([entry.size for entry in entries])
        client = self._sender.reservation.client
        with self._sender.reservation.budget.reserve(client) as reservation:
            if size > MAX_JOINED_BYTES or not reservation.try_grow(size):
                return False
            joined = self._access.hits(calls, entries)
            if joined is None:
                return False
            await writer.add(joined)
        return True

    async def _write_hit(self, call: CacheableCall, writer: BatchWriter) -> None:
        """Send one call's cached response to the client. If its cache entry turns out to be unusable, ask a node
        instead."""
        sender = self._sender
        with sender.reservation.budget.reserve(sender.reservation.client) as reservation:
            parts = self._logs.pop(call.id, None)
            if parts is None and self._entries.get(call.key) is None:
                keys = [each.key for each in self._hits.values()]
                await self._load(keys[list(self._hits).index(call.id) :])
            if parts is None and (entry := self._entries.get(call.key)) and reservation.try_grow(entry.size):
                result = self._access.result_in(entry, call)
                parts = None if result is None else [result]
            if parts is not None:
                await writer.add(self._access.hit_start(call))
                for part in (*parts, b"}"):
                    await writer.body.write(part)
                return
        # The entry is damaged, has just been evicted, or does not fit into memory. A node serves the call instead, free
        # of charge, because the client has already paid for a hit.
        decision = await self._validator.validate(sender.request, call.text)
        decision = for_nodes(decision, sender, call.text).without_cost()
        with await sender.send(call.text, decision if decision.allowed else None) as response:
            fetched = NodePart(response, [call.id], sender.reservation)
            await fetched.forward(1, writer)
            await fetched.finish()


def _size(entries: Mapping[str, Compressed | None]) -> int:
    return sum([len(entry.frame) for entry in entries.values() if entry])
