"""What single calls, batches and log ranges share when they use the persistent cache: reads within the memory budget, and
the headers for HAProxy."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from http import HTTPStatus

from nodegate.haproxy.contract.decision import Decision, Outcome
from nodegate.haproxy.contract.headers import HITS, RATED, SOURCE, UNFINALIZED
from nodegate.haproxy.contract.limits import HITS_PER_UNIT, MAX_BUFFERED_BODY_BYTES
from nodegate.relay.cache import logs
from nodegate.relay.cache.admission import Admission
from nodegate.relay.cache.calls import Call
from nodegate.relay.cache.compression import Compressed
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.rechecks import Rechecks
from nodegate.relay.cache.store import PoolCache
from nodegate.relay.jsonrpc import Buffer
from nodegate.relay.memory.budget import OverBudget, Reservation
from nodegate.relay.requests.bodies import HttpResponse
from nodegate.relay.requests.sender import Sender, heights_of

MAX_REPORTED_HASHES = 32
"""Per response, in the header `UNFINALIZED`."""


@dataclass(frozen=True, slots=True)
class CacheAccess:
    """A pool's cache as one request sees it, with the ways in and out."""

    cache: PoolCache
    admission: Admission
    rechecks: Rechecks

    async def load(self, call: Call, reservation: Reservation) -> memoryview | None:
        """The call's result; see `value_of`."""
        entries = await self.cache.get([call.key])
        return await self.result_of(call, entries.get(call.key), reservation)

    async def result_of(
        self, call: Call, entry: Compressed | None, reservation: Reservation
    ) -> memoryview | None:
        """`value_of` a call's entry."""
        log_query = logs.parse_query(call)
        span = log_query.span if log_query else span_of(call.block)
        return await self.value_of(Query(method=call.method, params=call.params), span, entry, reservation)

    async def value_of(
        self, query: Query, span: logs.Span | None, entry: Compressed | None, reservation: Reservation
    ) -> memoryview | None:
        """The value of an entry that is about to be served, which may be rechecked. None if the entry is missing or
        damaged, or if there is no memory for it: a node's response can be streamed."""
        if entry is None:
            return None
        with suppress(OverBudget):
            await reservation.grow(entry.size)
            value = entry.decompress()
            if value is not None and self.rechecks.is_due(self.cache):
                self.rechecks.start(self.cache, query, span, entry, value)
            return value
        return None


def span_of(block: int | str | None) -> logs.Span | None:
    """None for a hash."""
    return logs.Span(block, block) if isinstance(block, int) else None


def source_of(response: HttpResponse) -> str:
    """The id of the node that has responded."""
    return response.headers.get(SOURCE, "")


def with_results(call_id: bytes, *parts: Buffer) -> list[Buffer]:
    """A response in parts, whose result consists of `parts`."""
    return [b'{"jsonrpc":"2.0","id":%b,"result":' % call_id, *parts, b"}"]


def with_headers(response: HttpResponse, defaults: Mapping[str, str]) -> HttpResponse:
    """A successful response with these headers added, unless it has them. Their names are in lower case."""
    if response.status != HTTPStatus.OK:
        return response
    return replace(
        response, headers={**defaults, **{name.lower(): text for name, text in response.headers.items()}}
    )


def for_nodes(decision: Decision, sender: Sender) -> Decision:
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


def hit_headers(decision: Decision, label: str = "hit") -> dict[str, str]:
    """The headers of a response with cache hits, on which the guard has made `decision`. They cost a fraction of a miss."""
    cost = -(-decision.call.cost // HITS_PER_UNIT)
    lines = replace(decision, call=replace(decision.call, cost=cost)).serialize().split("\n")
    lines[2] += ',"cache":"hit"'
    attached = base64.b64encode("\n".join(lines).encode()).decode()
    return {"content-type": "application/json", "x-cache": label, HITS: attached}


def unfinalized_header(sender: Sender, heights: Mapping[str, int | None]) -> dict[str, str]:
    """A hash that no node knows can only be in a future block."""
    future = (heights_of(sender.request).head or 0) + 1
    pairs = [f"{block}={height or future}" for block, height in heights.items()]
    return {UNFINALIZED: " ".join(pairs[:MAX_REPORTED_HASHES])} if pairs else {}
