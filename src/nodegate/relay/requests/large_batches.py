"""Large batches go to a node whole, and are split only if that node does not take them.

geth takes 1,000 calls, Erigon and Bor 100, and operators change these limits. So the relay tries, and remembers a refusal.
On the usual path it handles no call by itself: it compares the ids of request and response, and passes the bytes on.
"""

from __future__ import annotations

import re
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from http import HTTPStatus

from nodegate.haproxy.contract.decision import BatchCall, Decision, Outcome
from nodegate.haproxy.contract.headers import CLIENT_NETWORK, METERED
from nodegate.haproxy.contract.limits import MAX_PART_CALLS
from nodegate.relay.jsonrpc import OVER_BUDGET
from nodegate.relay.memory.budget import OverBudget, Reservation
from nodegate.relay.requests.batches import BatchWriter, Validate, handle_batch
from nodegate.relay.requests.bodies import SMALL_RESPONSE_BYTES, HttpResponse, failure, read_ahead
from nodegate.relay.requests.responses import MISSING_RESPONSE, Responses
from nodegate.relay.requests.sender import Sender

REFUSAL_TTL = 600.0
"""Seconds for which a client's batches are split after its node has refused one."""

MAX_REFUSALS = 10_000
"""Clients that are remembered."""

MAX_COMPARED_BYTES = 2**20
"""A longer response is streamed call by call."""

MAX_TIMEOUT_MS = 3_600_000

_ID = re.compile(rb'"id":\s*([^,}]*)')

_RESPONSE_TOO_LARGE = re.compile(rb'"code":\s*-32003,\s*"message":\s*"response too large"')
"""geth's error for all further calls once a batch's responses exceed 25 MB."""

ParseCalls = Callable[[], Awaitable[Sequence[BatchCall]]]
"""Runs the guard on each call of the batch."""


class LargeBatches:
    """Handles batches that the guard allows as a whole. The relay does not know a request's node in advance, so it
    remembers refusals by client, who stays with one node."""

    def __init__(self) -> None:
        self._refused_until: dict[tuple[str, str], float] = {}

    async def handle(
        self, sender: Sender, decision: Decision, body: bytes, parse: ParseCalls, validate: Validate
    ) -> None:
        """Raises like `handle_batch`."""
        assert decision.allowed is not None
        client, count = (sender.pool, sender.request.headers[CLIENT_NETWORK]), decision.allowed.batch_size
        # A transaction must not be sent again after a doubtful refusal. Providers count and limit the calls of each part,
        # and the persistent cache looks them up.
        is_metered = sender.pool in sender.request.headers.get(METERED, "").split(",")
        may_try = decision.allowed.idempotent and not is_metered and decision.outcome is not Outcome.FAN_OUT
        if not may_try or self._refused_until.get(client, 0) > time.monotonic():
            return await handle_batch(sender, await parse(), validate)
        # Each hundred calls get the time that they would have had as a part.
        timeout = min(MAX_TIMEOUT_MS, decision.allowed.timeout_ms * -(-count // MAX_PART_CALLS))
        whole = replace(decision, allowed=replace(decision.allowed, timeout_ms=timeout)).uncached()
        writer, is_charged = BatchWriter(sender.request), True
        async with AsyncExitStack() as stack:
            try:
                response = await stack.enter_async_context(sender.send(body, whole))
                response = await read_ahead(response, sender.reservation, MAX_COMPARED_BYTES)
            except OSError:
                response = failure(MISSING_RESPONSE)
            except OverBudget:
                response = failure(OVER_BUDGET)
            is_refused = _is_refusal(response, count)
            if not is_refused and _is_complete(response, body):
                return await sender.relay(response)
            calls = await parse()
            if response.status == HTTPStatus.TOO_MANY_REQUESTS and "x-nodegate-rule" in response.headers:
                is_charged = False  # the client's budget may still cover some parts
            elif is_refused:
                self._remember(client)
            else:
                calls = await _forward_calls(response, calls, sender.reservation, writer)
        return await handle_batch(sender, calls, validate, writer=writer, is_charged=is_charged)

    def _remember(self, client: tuple[str, str]) -> None:
        if len(self._refused_until) >= MAX_REFUSALS:
            self._refused_until.clear()
        self._refused_until[client] = time.monotonic() + REFUSAL_TTL


def _is_complete(response: HttpResponse, request: bytes) -> bool:
    """True if the response is an array with the request's ids in order. Unusual spelling only costs the slower path."""
    body = response.body
    return (
        response.rest is None
        and response.status == HTTPStatus.OK
        and body.startswith(b"[")
        and body[-8:].rstrip().endswith(b"}]")
        and _ID.findall(body) == _ID.findall(request)
        and _RESPONSE_TOO_LARGE.search(body) is None
    )


def _is_refusal(response: HttpResponse, count: int) -> bool:
    """True if a node has left out calls without failing, or only has errors about the batch. Their wordings vary."""
    if response.rest is not None or "x-nodegate-rule" in response.headers:
        return False
    is_short = response.status < HTTPStatus.INTERNAL_SERVER_ERROR and response.body.count(b'"id"') < count
    return is_short or (
        b"batch" in response.body[:SMALL_RESPONSE_BYTES].lower() and b'"result"' not in response.body
    )


async def _forward_calls(
    response: HttpResponse, calls: Sequence[BatchCall], reservation: Reservation, writer: BatchWriter
) -> Sequence[BatchCall]:
    """Write one response for each call. Returns the calls that exceeded the node's limit on response size."""
    responses = Responses(response, [call.id for call in calls], reservation)
    for number, call in enumerate(calls):
        chunks = responses.for_call(call.id)
        first = await anext(chunks)
        if _RESPONSE_TOO_LARGE.search(first, 0, SMALL_RESPONSE_BYTES):
            await responses.finish()
            return calls[number:]
        await writer.add(first)
        async for chunk in chunks:
            await writer.body.write(chunk)
    await responses.finish()
    return ()
