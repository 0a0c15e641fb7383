"""Log ranges from the persistent cache. An entry answers only the call for which it was stored, unless
`cache.combine_log_ranges` is set: then stored segments are combined with the gaps between them, which nodes supply."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from http import HTTPStatus
from typing import Any

import msgspec

from nodegate.haproxy.contract.decision import Decision
from nodegate.relay.cache import logs
from nodegate.relay.cache.calls import Call, canonical, parse_calls, result_of
from nodegate.relay.cache.compression import MAX_VALUE_BYTES, Compressed
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.store import PoolCache
from nodegate.relay.http.client import Client
from nodegate.relay.jsonrpc import Buffer
from nodegate.relay.memory.budget import OverBudget, Reservation
from nodegate.relay.requests.bodies import HttpResponse, read_ahead
from nodegate.relay.requests.cache_access import CacheAccess, source_of, with_headers, with_results
from nodegate.relay.requests.sender import Sender

MAX_SEGMENTS = 12_000
"""Per range: enough for the longest one that the shipped policy allows, stored block by block."""

MAX_GAPS = 4
"""Calls to nodes for one range. With more gaps, everything from the first to the last is fetched at once."""


async def read_logs(access: CacheAccess, call: Call, reservation: Reservation) -> list[Buffer] | None:
    """The result of a call for a range, in parts; None unless all of it is cached."""
    if access.cache.settings.combine_log_ranges:
        return await read_segments(access, call, reservation)
    result = await access.load(call, reservation)
    return None if result is None else [result]


async def read_segments(access: CacheAccess, call: Call, reservation: Reservation) -> list[Buffer] | None:
    """The same from segments; None also for other calls, and if ranges are not combined."""
    query = logs.parse_query(call) if access.cache.settings.combine_log_ranges else None
    if query is None:
        return None
    steps = await _plan(access.cache, query)
    if not all(step.segment for step in steps):
        return None
    found = await _read(access, call, query, steps, reservation)
    return None if found is None else _as_array(found.values())


async def _plan(cache: PoolCache, query: logs.LogQuery) -> list[logs.Step]:
    return logs.plan(query, await cache.keys_between(*query.key_range, MAX_SEGMENTS))


async def _read(
    access: CacheAccess,
    call: Call,
    query: logs.LogQuery,
    steps: Sequence[logs.Step],
    reservation: Reservation,
) -> dict[logs.Span, Buffer] | None:
    """The logs of the steps that have a segment, in order. None if one is unusable, or if they exceed the budget."""
    wanted = [(step.span, query.key(step.segment)) for step in steps if step.segment]
    entries: Mapping[str, Compressed | None] = {}
    found: dict[logs.Span, Buffer] = {}
    reserved = reservation.size
    sample = random.randrange(len(wanted) or 1)
    for index, (span, key) in enumerate(wanted):
        if entries.get(key) is None:
            entries = await access.cache.get([each for _, each in wanted[index : index + 1000]])
        entry = entries.get(key)
        if entry is None or not reservation.try_grow(entry.size) or (segment := entry.decompress()) is None:
            reservation.try_resize(reserved)
            return None
        found[span] = logs.logs_in(segment, span)
        if index == sample and access.rechecks.is_due(access.cache):
            part = Query(method=call.method, params=call.params).for_span(span)
            access.rechecks.start(access.cache, part, span, entry, b"[%b]" % bytes(found[span]))
    return found


def _as_array(items: Iterable[Buffer]) -> list[Buffer]:
    parts = [part for each in items if len(each) for part in (b",", each)]
    return [b"[", *parts[1:], b"]"]


class LogSender(Sender):
    """Sends only those parts of a range that are not cached, and stores the results. `BlockRanges` uses it for the range,
    and for its parts if a node refuses that. `fetched` is called when the first result has been submitted."""

    def __init__(
        self,
        gateway: Client,
        sender: Sender,
        access: CacheAccess,
        *,
        fetched: Callable[[], None],
    ) -> None:
        super().__init__(gateway, sender.request, sender.reservation)
        self._access = access
        self._cache = access.cache
        self._fetched = fetched

    @asynccontextmanager
    async def send(
        self, body: bytes, decision: Decision | None = None, **options: Any
    ) -> AsyncIterator[HttpResponse]:
        """See `Sender.send`. Responses are never encoded."""
        calls = parse_calls(body, self._cache.state.methods, self._cache.finalized) or []
        if calls and (cached := await self._from_cache(calls[0], decision)) is not None:
            self._fetched()
            yield cached
            return
        async with super().send(body, decision, **{**options, "encoded": False}) as begun:
            response = await read_ahead(begun, self.reservation, MAX_VALUE_BYTES)
            if calls and response.rest is None:
                await self._offer(calls[0], response)
            self._fetched()
            yield with_headers(response, {"x-cache": "miss"})

    async def _from_cache(self, call: Call, decision: Decision | None) -> HttpResponse | None:
        if self._cache.settings.combine_log_ranges:
            return await self._combine(call, decision)
        # The call that carries the client's cost goes to HAProxy, which charges and logs it.
        if call.block is None or decision is None or decision.call.cost:
            return None
        await self._access.admission.wait_for(self._cache, [call.key])
        result = await self._access.load(call, self.reservation)
        return None if result is None else _partial(call, [result])

    async def _combine(self, call: Call, decision: Decision | None) -> HttpResponse | None:
        """The response from cached segments and fetched gaps, or a gap's error. None if the cache does not help."""
        query = logs.parse_query(call)
        steps = _merge_gaps(await _plan(self._cache, query)) if query else []
        reserved = self.reservation.size
        found = await _read(self._access, call, query, steps, self.reservation) if query else None
        if not found:
            return None
        try:
            for gap in (step.span for step in steps if step.segment is None):
                part = _with_span(call, gap)
                async with super().send(part.text, decision, whole=True) as response:
                    result = result_of(response.body, call.id)
                if result is None or (items := memoryview(result))[0] != ord("["):
                    return response
                await self._offer(part, response)
                found[gap] = bytes(items[1:-1]).strip()
                decision = decision and decision.without_cost()
            await self.reservation.grow(sum(map(len, found.values())))
        except OverBudget:
            self.reservation.try_resize(reserved)
            return None
        return _partial(call, _as_array(found[step.span] for step in steps))

    async def _offer(self, call: Call, response: HttpResponse) -> None:
        if response.status == HTTPStatus.OK:
            await self._access.admission.offer(self._cache, source_of(response), [(call, response.body)])


def _partial(call: Call, result: Sequence[Buffer]) -> HttpResponse:
    headers = {"content-type": "application/json", "x-cache": "partial"}
    return HttpResponse(status=HTTPStatus.OK, headers=headers, body=b"".join(with_results(call.id, *result)))


def _merge_gaps(steps: list[logs.Step]) -> list[logs.Step]:
    gaps = [index for index, step in enumerate(steps) if step.segment is None]
    if len(gaps) <= MAX_GAPS:
        return steps
    merged = logs.Step(logs.Span(steps[gaps[0]].span.first, steps[gaps[-1]].span.last), None)
    return [*steps[: gaps[0]], merged, *steps[gaps[-1] + 1 :]]


def _with_span(call: Call, span: logs.Span) -> Call:
    params = Query(method=call.method, params=call.params).for_span(span).params
    text = msgspec.json.encode(
        {"jsonrpc": "2.0", "id": msgspec.Raw(call.id), "method": call.method, "params": params}
    )
    return replace(call, text=text, params=params, request=canonical(params), block=span.last)
