"""Splits a JSON-RPC batch into parts, and serves each part like a request of its own.

A batch is split if one of its calls has to be refused, counted or rate limited separately, if it is too large for a
node, or so that a paid provider does not get calls that the cache can serve. Responses keep the order of the calls,
which some libraries rely on. A part that writes runs alone, so that a later read in the batch sees the write."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from enum import Enum, auto
from itertools import groupby
from operator import attrgetter

from nodegate.base.process.offload import offload
from nodegate.haproxy.contract.decision import NO_ID, BatchCall, Decision, Route
from nodegate.haproxy.contract.headers import CACHED_CALLS
from nodegate.haproxy.contract.limits import MAX_BUFFERED_BODY_BYTES, MAX_WHOLE_CALLS
from nodegate.relay.billing import Bill, billed_only
from nodegate.relay.http.client import Client
from nodegate.relay.jsonrpc import OVER_BUDGET, call_texts, join_batch, parse_call
from nodegate.relay.memory.budget import OverBudget, Reservation
from nodegate.relay.requests.caching.handler import FinalizedRequests
from nodegate.relay.requests.calls.block_tags import FinalityTags
from nodegate.relay.requests.calls.range_splitting import BlockRanges, RangeSender
from nodegate.relay.requests.messages.bodies import HttpResponse, failure
from nodegate.relay.requests.messages.parsed import ParsedRequest, admitted
from nodegate.relay.requests.messages.responses import MISSING_RESPONSE
from nodegate.relay.requests.messages.scanner import is_array
from nodegate.relay.requests.sending.batch_parts import BatchWriter, NodePart, Part
from nodegate.relay.requests.sending.sender import Sender
from nodegate.relay.requests.sending.validation import Validator
from nodegate.relay.tasks import cancel_all

MAX_CONCURRENT_PARTS = 3
"""The most parts of one batch that are in flight at a time. Only read-only parts overlap."""

_BYTES_PER_TEXT = 64
"""Bytes of memory that are reserved per call while a huge batch is cut into smaller batches. Each call needs only a
reference into the request's body, not a copy of its JSON."""

_IN_PLACE = frozenset({Route.FINALIZED, Route.BLOCK_RANGE, Route.FINALITY})
"""The kinds of call that the relay handles directly when they occur in a split batch: cacheable calls, block ranges,
and calls for the `safe` or `finalized` block.

Other calls are first sent to HAProxy, which may pass them back to the relay. Broadcasts, quorum reads and notifications
need this detour. HAProxy must admit a call before several nodes get it, and must see each write to provide
read-your-writes."""


class Paid(Enum):
    """What the client has already been charged for a batch's calls, when the batch was first tried as a whole."""

    NOTHING = auto()
    RATE_LIMITS = auto()
    EVERYTHING = auto()
    """The calls have counted against the rate limits, and have been charged to the API key."""


def group_by_cache(calls: Iterable[BatchCall], hits: str) -> tuple[BatchCall, ...]:
    """Regroup a batch's calls into hits of the head cache, cacheable misses, and all others.

    `hits` has one character per call, "1" for a hit. Each group is sent as a batch of its own. Cacheable misses need
    their own, because the head cache stores nothing from a batch that has an uncacheable call."""
    return tuple(
        replace(call, group=_cache_group(call, mark)) for call, mark in zip(calls, hits, strict=True)
    )


def _cache_group(call: BatchCall, mark: str) -> int:
    if mark == "1":
        return 0
    return 1 if call.is_cacheable else 2


@dataclass(eq=False, repr=False)
class Batches:
    """Splits batches into parts, serves each part, and joins the responses. `gateway` is the HTTP client for
    HAProxy."""

    gateway: Client
    validator: Validator
    finalized: FinalizedRequests
    ranges: BlockRanges
    finality: FinalityTags

    async def handle(self, sender: Sender, request: ParsedRequest) -> None:
        """Validate each call of a batch, and serve the calls in parts. Raises the errors of `serve`."""
        writer = BatchWriter(sender.request)
        for body in await _slices(request.body, sender.reservation):
            reserved = sender.reservation.size
            calls = await self.validator.validate_calls(sender, body)
            if request.decision.allowed and (hits := sender.request.headers.get(CACHED_CALLS)):
                calls = group_by_cache(calls, hits)
            await self.serve(sender, calls, writer)
            sender.reservation.try_resize(reserved)
        await writer.end()

    async def serve(
        self, sender: Sender, calls: Sequence[BatchCall], writer: BatchWriter, *, paid: Paid = Paid.NOTHING
    ) -> None:
        """Send a batch's calls in parts, and write their responses to the client in the calls' order. If a part fails,
        each of its calls gets a JSON-RPC error.

        Raises OSError, leaving the client's response truncated, if the client has disconnected, or if a node fails
        during a response that was too large to buffer."""
        groups: dict[int, list[BatchCall]] = {}
        for call in calls:
            groups.setdefault(call.group, []).append(call)
        waiting = list(groups.values())
        positions = {group: index for index, group in enumerate(groups)}
        # The parts of the batch that have been sent, but whose responses the client does not have yet, by part number.
        parts: dict[int, asyncio.Task[Part]] = {}
        # For each part of the batch that has been sent, an ExitStack that releases its memory and its connection.
        resources: list[ExitStack] = []
        with ExitStack() as stack:
            try:
                for group, run in groupby(calls, key=attrgetter("group")):
                    index = positions[group]
                    while _may_start(waiting, following := len(resources), index):
                        resources.append(stack.enter_context(ExitStack()))
                        opening = self._open(sender, waiting[following], resources[following], paid)
                        parts[following] = asyncio.create_task(opening)
                    adjacent = list(run)
                    await (await parts[index]).forward(len(_ids(adjacent)), writer)
                    if adjacent[-1] is waiting[index][-1]:
                        await parts.pop(index).result().finish()
                        resources[index].close()
            finally:
                await cancel_all(parts.values())

    async def _open(
        self, batch: Sender, calls: Sequence[BatchCall], resources: ExitStack, paid: Paid
    ) -> Part:
        """Start serving some calls of a batch as a request of their own, and return the source of their responses.
        Closing `resources` releases its memory and its connection."""
        reservation = resources.enter_context(batch.reservation.budget.reserve(batch.reservation.client))
        with Bill(batch.pool) as bill:
            sender = Sender(self.gateway, batch.request, reservation, batch.guards, bill, batch.nodes)
            part = await self._send(sender, calls, resources, paid)
            if paid is not Paid.EVERYTHING:
                batch.bill.merge(bill)
        return part

    async def _send(
        self, sender: Sender, calls: Sequence[BatchCall], resources: ExitStack, paid: Paid
    ) -> Part:
        text = join_batch(call.text for call in calls) if len(calls) > 1 else calls[0].text
        decision = await self._decide(sender, calls, text, paid)
        try:
            if decision and decision.route is Route.FINALIZED and len(calls) > 1:
                parsed = ParsedRequest(decision, text, [parse_call(call.text) for call in calls])
                return await self.finalized.open_part(sender, parsed, resources)
            response = resources.enter_context(await self._respond(sender, decision, text))
        except OSError:
            response = failure(MISSING_RESPONSE)
        except OverBudget:
            response = failure(OVER_BUDGET)
        sender.bill.check(response.status, response.headers)
        return NodePart(response, _ids(calls), sender.reservation)

    async def _decide(
        self, sender: Sender, calls: Sequence[BatchCall], text: bytes, paid: Paid
    ) -> Decision | None:
        """Return the guard's decision on a part of a batch, if the relay has to validate it: because the relay serves
        it itself, the client has already paid for it, or it exceeds HAProxy's buffer. Otherwise return None to leave
        the validation to HAProxy.

        HAProxy is preferred, because it also knows which transactions a client has sent, and which blocks it has
        seen."""
        # The relay has to validate this part of the batch itself if the client must not be charged again. The same
        # applies if the part exceeds HAProxy's buffer, because HAProxy would only pass it back to the relay.
        needs_decision = paid is not Paid.NOTHING or len(text) > MAX_BUFFERED_BODY_BYTES
        if not needs_decision and not any(call.route in _IN_PLACE for call in calls):
            return None
        decision = await self.validator.validate(sender.request, text)
        if decision.route in _IN_PLACE:
            return decision
        if not needs_decision or not decision.allowed or decision.route is not Route.NODE:
            return None
        if paid is Paid.RATE_LIMITS:
            return billed_only(decision.uncached())
        if paid is Paid.EVERYTHING:
            return decision.uncached().without_cost()
        return decision.uncached()

    def _respond(self, sender: Sender, decision: Decision | None, text: bytes) -> Awaitable[HttpResponse]:
        if decision is None or decision.route is Route.NODE:
            return sender.send(text, decision)
        call = parse_call(text)
        if decision.route is Route.FINALIZED:
            return self.finalized.respond(sender, decision, call, is_part=True)
        decision = admitted(decision, sender.request)
        if decision.route is Route.FINALITY:
            return self.finality.respond(sender, decision, call)
        return self.ranges.respond(RangeSender(sender), decision, call)


async def _slices(body: bytes, reservation: Reservation) -> Iterable[bytes]:
    """Cut a huge batch into smaller ones, so that each can be validated and served within the memory budget. A batch of
    normal size is returned whole. Raises OverBudget."""
    if body.count(b",") < MAX_WHOLE_CALLS or not is_array(body):
        return (body,)
    texts = await offload(len(body), call_texts, body)
    await reservation.grow(_BYTES_PER_TEXT * len(texts))
    starts = range(0, len(texts), MAX_WHOLE_CALLS)
    return (join_batch(texts[start : start + MAX_WHOLE_CALLS]) for start in starts)


def _may_start(parts: Sequence[Sequence[BatchCall]], index: int, current: int) -> bool:
    """Whether part number `index` of a batch may already be sent while the client is waiting for part number `current`.
    Only a few parts may overlap, and only if all are read-only."""
    if index >= min(len(parts), current + MAX_CONCURRENT_PARTS):
        return False
    return index == current or all(call.is_read_only for part in parts[current : index + 1] for call in part)


def _ids(calls: Iterable[BatchCall]) -> list[str]:
    """The ids of the calls that get a response; null for an invalid call."""
    return [call.id or "null" for call in calls if call.id != NO_ID]
