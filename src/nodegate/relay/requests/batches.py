"""Split batches: each part goes to HAProxy as its own request.

A batch is split when a call is refused, counted or rate limited separately, when it is too large for a node (`large_batches`), or to
spare a paid provider the cached calls. Responses keep the order of the calls, which some libraries rely on. A part
that writes runs alone, so that a later read in the batch sees the write."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from http import HTTPStatus
from itertools import groupby
from operator import attrgetter

from nodegate.haproxy.contract.decision import NO_ID, BatchCall, Decision, Outcome
from nodegate.haproxy.contract.errors import Style, retry_after
from nodegate.haproxy.contract.limits import MAX_BUFFERED_BODY_BYTES
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import OVER_BUDGET
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.requests.bodies import BodyWriter, failure
from nodegate.relay.requests.responses import MISSING_RESPONSE, Responses
from nodegate.relay.requests.sender import RESPONSE_HEADERS, Sender

MAX_CONCURRENT_PARTS = 3
"""Per batch, and only for read-only parts."""

Validate = Callable[[bytes], Awaitable[Decision]]
"""Runs the guard on a body, on the client's behalf."""


def group_by_cache(calls: Iterable[BatchCall], hits: str) -> tuple[BatchCall, ...]:
    """Regroup calls into cache hits (marked in `hits`, from a header), cacheable misses, and all others. A miss is
    cached only if no uncacheable call goes with it."""
    return tuple(
        replace(call, group=0 if mark == "1" else 1 if call.is_cacheable else 2)
        for call, mark in zip(calls, hits, strict=True)
    )


async def handle_batch(
    sender: Sender,
    calls: Sequence[BatchCall],
    validate: Validate,
    *,
    writer: BatchWriter | None = None,
    is_charged: bool = False,
) -> None:
    """Stream one response for each call with an id, even if its part fails. Raises OSError if the client has left, or
    if a node fails during a response that was too large to buffer; only then is the body cut off. `writer` continues a
    response that has begun. `is_charged`: the client has already paid for these calls."""
    groups: dict[int, list[BatchCall]] = {}
    for call in calls:
        groups.setdefault(call.group, []).append(call)
    waiting, numbers = list(groups.values()), list(groups)
    writer = writer or BatchWriter(sender.request)
    parts: dict[int, asyncio.Task[_Part]] = {}  # by index in `waiting`, until they are forwarded
    started = 0
    async with AsyncExitStack() as open_parts:
        try:
            for number, group in groupby(calls, key=attrgetter("group")):
                index, adjacent = numbers.index(number), tuple(group)
                while started < min(len(waiting), index + MAX_CONCURRENT_PARTS) and (
                    started == index
                    or all(call.is_read_only for each in waiting[index : started + 1] for call in each)
                ):
                    parts[started] = asyncio.create_task(
                        _send_part(sender, waiting[started], validate, open_parts, is_charged)
                    )
                    started += 1
                await (await parts[index]).forward(adjacent, writer)
                if adjacent[-1] is waiting[index][-1]:
                    await parts.pop(index).result().close()
        finally:
            for part in parts.values():
                part.cancel()
            await asyncio.gather(*parts.values(), return_exceptions=True)
    return await writer.end()


async def _send_part(
    sender: Sender,
    calls: Sequence[BatchCall],
    validate: Validate,
    open_parts: AsyncExitStack,
    is_charged: bool,
) -> _Part:
    text = b"[" + b",".join(call.text for call in calls) + b"]" if len(calls) > 1 else calls[0].text
    # Without a decision, HAProxy would return a body that exceeds its buffer to the relay.
    decision = (
        (await validate(text)).uncached() if is_charged or len(text) > MAX_BUFFERED_BODY_BYTES else None
    )
    if decision and (not decision.allowed or decision.outcome is Outcome.FAN_OUT):
        decision = None
    if decision and is_charged:
        decision = decision.without_cost()
    exchange = await open_parts.enter_async_context(AsyncExitStack())
    try:
        response = await exchange.enter_async_context(sender.send(text, decision))
    except OSError:
        response = failure(MISSING_RESPONSE)
    except OverBudget:
        response = failure(OVER_BUDGET)
    is_limited = response.status == HTTPStatus.TOO_MANY_REQUESTS and response.rest is None
    return _Part(
        responses=Responses(response, _ids(calls), sender.reservation),
        retry_after=response.headers.get("retry-after", "") if is_limited else None,
        exchange=exchange,
    )


def _ids(calls: Iterable[BatchCall]) -> list[str]:
    """The ids of the calls that get a response; null for an invalid call."""
    return [call.id or "null" for call in calls if call.id != NO_ID]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Part:
    """The responses to a part of the batch. `retry_after` is None unless a rate limit has refused it."""

    responses: Responses
    retry_after: str | None
    exchange: AsyncExitStack

    async def forward(self, calls: Sequence[BatchCall], writer: BatchWriter) -> None:
        """Forward the responses to these calls, which are next in order."""
        for call_id in _ids(calls):
            chunks = self.responses.for_call(call_id)
            if self.retry_after is not None:
                writer.add_rate_limited(b"".join([chunk async for chunk in chunks]), self.retry_after)
                continue
            await writer.add(await anext(chunks))
            async for chunk in chunks:
                await writer.body.write(chunk)

    async def close(self) -> None:
        await self.responses.finish()
        await self.exchange.aclose()


class BatchWriter:
    """The array of responses to the client. Libraries retry after status 429, which is safe only if no call was
    executed. So the status is held back until a call is allowed, or the batch ends."""

    def __init__(self, request: Request) -> None:
        self.body = BodyWriter(request, RESPONSE_HEADERS)
        self._begun = False
        self._rate_limited: list[bytes] = []
        self._retry_after = 1

    def add_rate_limited(self, text: bytes, wait: str) -> None:
        """Add the response to a rate-limited call, with its Retry-After in seconds."""
        self._rate_limited.append(text)
        self._retry_after = max(self._retry_after, int(wait) if wait.isdecimal() else 1)

    async def add(self, text: bytes) -> None:
        before, self._rate_limited = self._rate_limited, []
        for each in (*before, text):
            await self.body.write((b"," if self._begun else b"[") + each)
            self._begun = True

    async def end(self) -> None:
        if self._rate_limited and not self._begun:
            self.body.status = HTTPStatus.TOO_MANY_REQUESTS
            self.body.headers["retry-after"] = retry_after(Style.JSON_RPC, str(self._retry_after))
        if self._rate_limited:
            await self.add(self._rate_limited.pop())
        if self._begun:
            await self.body.write(b"]")
        return await self.body.end()
