"""Sends a large JSON-RPC batch to one node, and splits it only if that node refuses it.

A node's limit is not known in advance: geth accepts 1,000 calls, Erigon and Bor 100, and operators change these limits.
If the node serves the batch, the relay only checks that the response has all of the request's ids, and forwards it
unchanged."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import ExitStack
from http import HTTPStatus

from msgspec.structs import replace

from nodegate.haproxy.contract.decision import PENDING_BLOCK, BatchCall
from nodegate.haproxy.contract.errors import BLOCK_UNAVAILABLE
from nodegate.haproxy.contract.headers import CLIENT_NETWORK, METERED, RULE
from nodegate.haproxy.contract.limits import MAX_PART_CALLS
from nodegate.model.node_errors import ErrorClass
from nodegate.relay.jsonrpc import OVER_BUDGET, batch_ids
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.requests.batches.splitting import Batches, Paid
from nodegate.relay.requests.messages.bodies import SMALL_RESPONSE_BYTES, HttpResponse, failure, read_ahead
from nodegate.relay.requests.messages.parsed import ParsedRequest
from nodegate.relay.requests.messages.responses import MISSING_RESPONSE, Responses
from nodegate.relay.requests.sending.batch_parts import BatchWriter
from nodegate.relay.requests.sending.sender import Sender
from nodegate.relay.requests.sending.validation import Validator

REFUSAL_TTL = 600.0
"""Seconds for which a client's large batches are split in advance, after a node has refused one of them as too long."""

MAX_REFUSALS = 10_000
"""The most clients for which it is remembered that their node has refused a large batch."""

MAX_COMPARED_BYTES = 2**20
"""The longest response that is buffered to compare its ids with the batch's. A longer one is streamed call by call."""

MAX_TIMEOUT_MS = 3_600_000


class LargeBatches:
    """Handles batches that the guard allows as a whole, but that may exceed a node's limit.

    After a node has refused a batch, the same client's next batches are split at once. This is remembered per client,
    because the relay cannot know which node HAProxy will choose, but sticky sessions usually make it the same one."""

    def __init__(self, validator: Validator, batches: Batches) -> None:
        self._validator = validator
        self._batches = batches
        self._refused_until: dict[tuple[str, str], float] = {}

    async def handle(self, sender: Sender, request: ParsedRequest) -> None:
        """Send a large batch to one node. If it is refused as too large, or only partly served, send the remaining
        calls in smaller batches. Raises OSError if the response to the client breaks off."""
        decision = request.decision
        body = request.body
        assert decision.allowed is not None
        client = sender.pool, sender.request.headers[CLIENT_NETWORK]
        count = decision.allowed.batch_size
        # In two cases, the batch is split without first being tried whole. If it has a transaction, it could not safely
        # be sent again after an apparent refusal. If a provider in the pool counts or limits calls, each part has to be
        # counted against that provider's limits.
        is_metered = sender.pool in sender.request.headers.get(METERED, "").split(",")
        may_try = decision.allowed.idempotent and not is_metered
        if not may_try or self._refused_until.get(client, 0) > time.monotonic():
            return await self._batches.handle(sender, request)
        # The whole batch gets the normal timeout once for each part into which it would otherwise be split.
        timeout = min(MAX_TIMEOUT_MS, decision.allowed.timeout_ms * -(-count // MAX_PART_CALLS))
        whole = replace(decision, allowed=replace(decision.allowed, timeout_ms=timeout)).uncached()
        writer = BatchWriter(sender.request)
        with ExitStack() as stack:
            try:
                response = stack.enter_context(await sender.send(body, whole))
                await read_ahead(response, sender.reservation, MAX_COMPARED_BYTES)
            except OSError:
                response = failure(MISSING_RESPONSE)
            except OverBudget:
                response = failure(OVER_BUDGET)
            is_refused = _is_refusal(response, count)
            # Split the batch if it reads pending nonces, and HAProxy has refused it because the client's sticky node is
            # behind. A short batch can be sent to a second node too, and the client then gets the higher of the two
            # nonces for each call.
            reads_pending = decision.allowed.newest_block == PENDING_BLOCK
            needs_parts = reads_pending and response.headers.get(RULE) == BLOCK_UNAVAILABLE
            is_served = not is_refused and not needs_parts and _is_complete(response, body)
            if is_served and not _ends_at_size_limit(sender, response):
                return await sender.relay(response)
            calls: Sequence[BatchCall] = await self._validator.validate_calls(sender, body)
            if response.status == HTTPStatus.TOO_MANY_REQUESTS and RULE in response.headers:
                # The whole batch exceeds the client's rate limit, but some of its parts may still fit.
                paid = Paid.NOTHING
            elif needs_parts:
                paid = Paid.RATE_LIMITS
            elif is_refused:
                paid = Paid.RATE_LIMITS
                self._remember(client)
            else:
                paid = Paid.EVERYTHING
                sender.bill.check(response.status, response.headers)
                calls = await _forward_calls(sender, response, calls, writer)
        if paid is not Paid.EVERYTHING:
            sender.bill.cancel()
        await self._batches.serve(sender, calls, writer, paid=paid)
        return await writer.end()

    def _remember(self, client: tuple[str, str]) -> None:
        if len(self._refused_until) >= MAX_REFUSALS:
            self._refused_until.clear()
        self._refused_until[client] = time.monotonic() + REFUSAL_TTL


def _is_complete(response: HttpResponse, request: bytes) -> bool:
    """Whether the response is an array with exactly the request's ids, in order.

    If so, it can be forwarded unchanged. Ids are compared as bytes, so one that the node has reformatted does not
    match. That is harmless: the caller falls back to matching each response to its call."""
    body = response.body
    return (
        response.rest is None
        and response.status == HTTPStatus.OK
        and (ids := batch_ids(body)) is not None
        and ids == batch_ids(request)
    )


def _ends_at_size_limit(sender: Sender, response: HttpResponse) -> bool:
    """Whether the batch's response ends with a node's error about the size of its results.

    Once a batch's responses exceed its limit, geth returns that error for all further calls."""
    tail = bytes(response.body[-SMALL_RESPONSE_BYTES:])
    start = tail.rfind(b'"error"')
    return start >= 0 and _is_size_limit(sender, b"{" + tail[start:])


def _is_size_limit(sender: Sender, response: bytes) -> bool:
    if b'"error"' not in response:
        return False
    return sender.guard.classify(HTTPStatus.OK, response).error_class is ErrorClass.RESULT_LIMIT


def _is_refusal(response: HttpResponse, count: int) -> bool:
    """Whether a node has refused a batch of `count` calls for its length.

    There is no standard error for that, so two signs count: the node returns fewer responses than calls with a status
    below 500, or it returns no result and mentions the word "batch"."""
    if response.rest is not None or RULE in response.headers:
        return False
    is_short = response.status < HTTPStatus.INTERNAL_SERVER_ERROR and response.body.count(b'"id"') < count
    return is_short or (
        b"batch" in response.body[:SMALL_RESPONSE_BYTES].lower() and b'"result"' not in response.body
    )


async def _forward_calls(
    sender: Sender, response: HttpResponse, calls: Sequence[BatchCall], writer: BatchWriter
) -> Sequence[BatchCall]:
    """Pass a node's responses to a batch on to the client, up to the first error about the node's limit on response
    size. Return the calls from that one on, which have to be sent again."""
    responses = Responses(response, [call.id for call in calls], sender.reservation)
    for number, call in enumerate(calls):
        chunks = responses.for_call(call.id)
        first = await anext(chunks)
        if _is_size_limit(sender, bytes(first[:SMALL_RESPONSE_BYTES])):
            await responses.finish()
            return calls[number:]
        await writer.add(first)
        async for chunk in chunks:
            await writer.body.write(chunk)
    await responses.finish()
    return ()
