"""Serves eth_getLogs calls for block ranges from the persistent cache.

By default, only a call for exactly the stored range is a hit. With `cache.combine_log_ranges`, stored ranges
("segments") are combined: if blocks 1-10 and 21-30 are cached, a call for 1-30 fetches only 11-20 from a node."""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping, Sequence
from http import HTTPStatus

from nodegate.haproxy.contract.decision import Decision
from nodegate.relay.cache import logs
from nodegate.relay.cache.calls import CacheableCall
from nodegate.relay.cache.compression import Compressed
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.store import PoolCache
from nodegate.relay.jsonrpc import Buffer, Call, items_of, result_response
from nodegate.relay.memory.budget import OverBudget, Reservation
from nodegate.relay.requests.caching.access import CacheAccess
from nodegate.relay.requests.caching.coalescing import Flight
from nodegate.relay.requests.caching.hits import charge_hits
from nodegate.relay.requests.calls.range_splitting import RangeSender
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.requests.sending.sender import Sender

MAX_SEGMENTS = 12_000
"""The most cache entries that are combined into one eth_getLogs result. It is enough for the longest block range that
the default policy allows, even if each block has an entry of its own."""

MAX_GAPS = 4
"""The most calls to nodes for the gaps in a partly cached range of logs. If there are more gaps, a single call fetches
everything from the start of the first gap to the end of the last."""


async def read_segments(
    access: CacheAccess, call: CacheableCall, reservation: Reservation
) -> list[Buffer] | None:
    """Assemble an eth_getLogs result from cached block ranges, and return it as the chunks of a JSON array.

    Return None if the call is not for a range of logs, or if any of its blocks is not cached."""
    query = logs.parse_query(call)
    if query is None:
        return None
    steps = await _plan(access.cache, query)
    if not all(step.segment for step in steps):
        return None
    found = await _read(access, call, query, steps, reservation)
    if found is None:
        return None
    return _as_array(found.values())


async def _plan(cache: PoolCache, query: logs.LogQuery) -> list[logs.Step]:
    return logs.plan(query, await cache.keys_between(*query.key_range, MAX_SEGMENTS))


async def _read(
    access: CacheAccess,
    call: Call,
    query: logs.LogQuery,
    steps: Sequence[logs.Step],
    reservation: Reservation,
) -> dict[logs.Span, Buffer] | None:
    """Read the cached parts of an eth_getLogs result, keyed by their block ranges. Return None if a cache entry is gone
    or damaged, or if memory is short."""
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
        found[span] = logs.logs_in(memoryview(segment), span)
        if index == sample and access.rechecks.is_due(access.cache):
            part = Query(method=call.method, params=call.params).for_span(span)
            access.rechecks.start(access.cache, part, span, entry, b"[%b]" % bytes(found[span]))
    return found


def _as_array(items: Iterable[Buffer]) -> list[Buffer]:
    parts = [part for each in items if len(each) for part in (b",", each)]
    return [b"[", *parts[1:], b"]"]


class CachingRangeSender(RangeSender):
    """Sends only the uncached parts of a log range to nodes, and offers their results to the cache.

    - `flight`: the object on which identical concurrent calls wait. They are woken once the first response has
      arrived."""

    def __init__(self, sender: Sender, access: CacheAccess, flight: Flight) -> None:
        super().__init__(sender)
        self._access = access
        self._flight = flight

    async def send(self, call: Call, decision: Decision, *, whole: bool) -> HttpResponse:
        cacheable = self._access.as_cacheable(call)
        response = await self._from_cache(cacheable, decision) if cacheable else None
        if response is None:
            response = await super().send(call, decision, whole=whole)
            await self._access.take_miss(self.sender, cacheable, response)
        self._flight.release()
        return response

    async def _from_cache(self, call: CacheableCall, decision: Decision) -> HttpResponse | None:
        cache = self._access.cache
        if cache.settings.combine_log_ranges:
            return await self._combine(call, decision)
        # Do not serve a call from the cache if it carries the cost of the client's request, as the first call for a log
        # range does. That call must pass through HAProxy, so that the request is charged and logged.
        if decision.call.cost:
            return None
        await self._access.admission.wait_for(cache, [call.key])
        result = await self._access.load(call, self.sender.reservation)
        if result is None:
            return None
        return _partial(call, [result])

    async def _combine(self, call: CacheableCall, decision: Decision) -> HttpResponse | None:
        """Build a log range's response from its cached block ranges, and fetch the blocks between them from nodes.

        If a node returns an error, return that response. Return None if nothing usable is cached, so that the caller
        fetches the whole range."""
        reservation = self.sender.reservation
        query = logs.parse_query(call)
        if query is None:
            return None
        steps = _merge_gaps(await _plan(self._access.cache, query))
        reserved = reservation.size
        found = await _read(self._access, call, query, steps, reservation)
        if not found:
            return None
        gaps = [step.span for step in steps if step.segment is None]
        # If the whole range is cached, no call to a node passes HAProxy, so HAProxy is asked separately to
        # charge the client.
        if decision.call.cost and not gaps and await charge_hits(self.sender, decision, is_part=True) is None:
            reservation.try_resize(reserved)
            return None
        try:
            for gap in gaps:
                part = call.with_params(Query(method=call.method, params=call.params).for_span(gap).params)
                response = await self.sender.fetch(part.text, decision)
                if (items := items_of(response.body, call.id)) is None:
                    return response
                if cacheable := self._access.as_cacheable(part):
                    await self._access.offer(cacheable, response)
                found[gap] = items
                decision = decision.without_cost()
            await reservation.grow(sum(map(len, found.values())))
        except OverBudget:
            reservation.try_resize(reserved)
            return None
        return _partial(call, _as_array(found[step.span] for step in steps))


def _partial(call: Call, result: Sequence[Buffer]) -> HttpResponse:
    headers = {"content-type": "application/json", "x-cache": "partial"}
    return HttpResponse(status=HTTPStatus.OK, headers=headers, body=result_response(call.id, *result))


def _merge_gaps(steps: list[logs.Step]) -> list[logs.Step]:
    gaps = [index for index, step in enumerate(steps) if step.segment is None]
    if len(gaps) <= MAX_GAPS:
        return steps
    merged = logs.Step(logs.Span(steps[gaps[0]].span.first, steps[gaps[-1]].span.last), None)
    return [*steps[: gaps[0]], merged, *steps[gaps[-1] + 1 :]]
