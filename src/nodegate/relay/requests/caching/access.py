"""Access to the persistent cache for single calls, batches and log ranges.

It reads entries within the memory budget, offers nodes' results to the cache, and reports misses to HAProxy."""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from http import HTTPStatus

from msgspec import Struct
from multidict import CIMultiDict

from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import RATED, SOURCE, UNFINALIZED
from nodegate.haproxy.contract.limits import MAX_BUFFERED_BODY_BYTES
from nodegate.relay.cache import logs
from nodegate.relay.cache.admission import Admission
from nodegate.relay.cache.calls import CacheableCall, as_cacheable
from nodegate.relay.cache.compression import MAX_VALUE_BYTES, Compressed
from nodegate.relay.cache.envelopes import Envelopes
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.rechecks import Rechecks
from nodegate.relay.cache.store import PoolCache
from nodegate.relay.jsonrpc import Buffer, Call, result_start
from nodegate.relay.known_calls import LOGS
from nodegate.relay.memory.budget import OverBudget, Reservation
from nodegate.relay.requests.messages.bodies import SMALL_RESPONSE_BYTES, HttpResponse, read_ahead
from nodegate.relay.requests.sending.sender import Sender, heights_of

MAX_REPORTED_HASHES = 32
"""The most block or transaction hashes that one response's header lists as not yet finalized. HAProxy bypasses the
persistent cache for calls about these hashes."""


class CacheAccess(Struct):
    """One request's access to its pool's persistent cache: reads hits, and offers the results of misses."""

    cache: PoolCache
    finalized: int
    """The highest block whose data may be cached."""
    admission: Admission
    rechecks: Rechecks
    envelopes: Envelopes
    path: str = ""
    """The request's URL path if results depend on it, in which case it is part of the cache keys; otherwise empty."""

    def as_cacheable(self, call: Call) -> CacheableCall | None:
        # If the pool's results depend on the URL path, eth_getLogs is not cached: cache keys for logs do not include
        # the path.
        if self.path and call.method == LOGS:
            return None
        state = self.cache.state
        return as_cacheable(call, state.methods, self.finalized, state.rules.get(call.method), self.path)

    def can_hit(self, call: Call) -> bool:
        """Whether the relay can build this call's response from a cached result.

        With JSON-RPC 2.0 it always can. With 1.0, the fields beside `result` vary, so the relay must first have seen a
        node's response whose format it can copy."""
        return (
            not self.cache.state.jsonrpc_1 or self.envelopes.result_start(self.cache.name, call) is not None
        )

    def hit_start(self, call: Call) -> bytes:
        """Return the beginning of the response to a hit. The cached result and a closing brace complete it."""
        if self.cache.state.jsonrpc_1 and (start := self.envelopes.result_start(self.cache.name, call)):
            return start
        return result_start(call.id)

    def hit(self, call: Call, result: Buffer) -> bytes:
        return b"".join((self.hit_start(call), result, b"}"))

    def learn_envelope(self, node: str, call: Call, response: Buffer) -> None:
        """Remember which fields a JSON-RPC 1.0 node puts beside `result`, so that responses from the cache look the
        same.

        A third party's response is ignored, because it could otherwise inject fields into other clients' responses."""
        state = self.cache.state
        if state.jsonrpc_1 and (node in state.sources or not state.has_third_parties):
            self.envelopes.learn(self.cache.name, call, response)

    async def load(self, call: CacheableCall, reservation: Reservation) -> Buffer | None:
        """Return the call's cached result, or None on a miss. A result that does not fit into the memory budget counts
        as a miss, because a node's response can be streamed instead."""
        entry = await self.reserved_entry(call.key, reservation)
        if entry is None:
            return None
        return self.result_in(entry, call)

    async def reserved_entry(self, key: str, reservation: Reservation) -> Compressed | None:
        """Look an entry up, and reserve memory for its decompressed value. Return None on a miss, or if memory is
        short.

        If the result is stored but may not be served until a second node has confirmed it, that node is asked now."""
        entry = await self.cache.get_one(key)
        if entry is None and await self.admission.confirm(self.cache, [key]):
            entry = await self.cache.get_one(key)
        if entry is not None and entry.size > SMALL_RESPONSE_BYTES:
            try:
                await reservation.grow(entry.size)
            except OverBudget:
                return None
        return entry

    def result_in(self, entry: Compressed, call: CacheableCall) -> Buffer | None:
        """Decompress a cache entry, and return the call's result; None if the entry is damaged. A sample of these hits
        is compared with a node's result in the background."""
        value = entry.decompress()
        if value is not None and self.rechecks.is_due(self.cache):
            self._recheck(call, entry, value)
        return value

    def hits(self, calls: Sequence[CacheableCall], entries: Sequence[Compressed]) -> bytes | None:
        """Build the calls' JSON-RPC responses from their cache entries, joined by commas. Return None if an entry is
        damaged."""
        values = [value for entry in entries if (value := entry.decompress()) is not None]
        if len(values) < len(entries):
            return None
        if self.rechecks.is_due(self.cache, len(calls)):
            index = random.randrange(len(calls))
            self._recheck(calls[index], entries[index], values[index])
        return b",".join(map(self.hit, calls, values))

    def _recheck(self, call: CacheableCall, entry: Compressed, value: Buffer) -> None:
        log_query = logs.parse_query(call)
        span = log_query.span if log_query else span_of(call.block)
        query = Query(method=call.method, params=call.params, path=call.path)
        self.rechecks.start(self.cache, query, span, entry, value)

    async def take_miss(self, sender: Sender, call: CacheableCall | None, response: HttpResponse) -> None:
        """Handle a node's response to a call that has missed the persistent cache: read it, offer it to the cache, and
        add the headers that report a miss. If this raises, the response is closed."""
        unfinalized = {}
        try:
            await read_ahead(response, sender.reservation, MAX_VALUE_BYTES)
            if call is not None:
                unfinalized = await self.offer(call, response)
        except BaseException:
            response.close()
            raise
        mark_as_miss(sender, response, unfinalized)

    async def offer(self, call: CacheableCall, response: HttpResponse) -> dict[str, int | None]:
        """Offer a node's response to the persistent cache, if it is complete and has status 200.

        If the call asks for a hash whose block is not finalized yet, return {hash: height, or None if unknown}, so that
        HAProxy can bypass the cache for that hash."""
        if response.rest is not None or response.status != HTTPStatus.OK:
            return {}
        self.learn_envelope(source_of(response), call, response.body)
        return await self.admission.offer_response(self.cache, source_of(response), call, response.body)


def span_of(block: int | str) -> logs.Span | None:
    """Return the range that consists of this one block; None if the block is given by its hash."""
    return logs.Span(block, block) if isinstance(block, int) else None


def source_of(response: HttpResponse) -> str:
    """The id of the node that has responded."""
    return response.headers.get(SOURCE, "")


def for_nodes(decision: Decision, sender: Sender, body: bytes) -> Decision:
    """Adapt the guard's decision so that HAProxy sends the request to a node, and not back to the relay.

    A request that fits into HAProxy's buffer still goes through the head cache, which tracks the newest block that each
    client has seen."""
    headers = sender.request.headers
    decision = decision.admitted(
        rates_counted=bool(headers.get(RATED)), cached=len(body) <= MAX_BUFFERED_BODY_BYTES
    )
    if decision.key != "-" or "x-api-key" in headers:
        return decision
    return decision.without_extra_rules()


def miss_headers(sender: Sender, unfinalized: Mapping[str, int | None]) -> dict[str, str]:
    """Return the headers that mark a response as a cache miss.

    `unfinalized` has the requested block or transaction hashes that are not finalized yet, each with its block's height
    if known. A header lists them, so that HAProxy sends calls about them straight to nodes until then."""
    headers = {"x-cache": "miss"}
    if unfinalized:
        # HAProxy bypasses the cache for each listed hash until the height given with it is finalized. If the height is
        # unknown, use head + 1. Cap known heights there too, so that a node cannot keep a hash out of the cache for
        # long by claiming a false height.
        future = (heights_of(sender.request).head or 0) + 1
        pairs = [f"{block}={min(height or future, future)}" for block, height in unfinalized.items()]
        headers[UNFINALIZED] = " ".join(pairs[:MAX_REPORTED_HASHES])
    return headers


def mark_as_miss(sender: Sender, response: HttpResponse, unfinalized: Mapping[str, int | None]) -> None:
    """Mark a successful response as a cache miss, unless the head cache has served it and has already marked it."""
    if response.status == HTTPStatus.OK:
        headers = CIMultiDict(miss_headers(sender, unfinalized))
        headers.update(response.headers)
        response.headers = headers
