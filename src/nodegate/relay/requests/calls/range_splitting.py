"""Block range splitting, for calls such as eth_getLogs. The whole range is tried first, and the response streamed. If
the node refuses the range, it is fetched in parts, and the client gets either all of them, from one branch of
the chain, or an error."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable
from contextlib import ExitStack
from dataclasses import replace
from http import HTTPStatus
from typing import NamedTuple

from nodegate.errors import Malformed
from nodegate.haproxy.contract.decision import Decision
from nodegate.model import BlockRef, Heights
from nodegate.model.node_errors import Classification, ErrorClass
from nodegate.model.refusals import INTERNAL_ERROR, LIMIT_EXCEEDED
from nodegate.relay.block_ids import LATEST, PENDING
from nodegate.relay.jsonrpc import (
    Call,
    CallFailed,
    error_object,
    error_responses,
    items_of,
    json_field,
    result_start,
)
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.requests.messages.bodies import CHUNK_BYTES, HttpResponse, failure, inflated
from nodegate.relay.requests.messages.log_range import Range, parse_range, with_range
from nodegate.relay.requests.messages.parsed import ParsedRequest, admitted
from nodegate.relay.requests.messages.responses import MISSING_RESPONSE, as_response_to
from nodegate.relay.requests.sending.client_blocks import fetch_block
from nodegate.relay.requests.sending.sender import RESPONSE_HEADERS, Sender, heights_of

MAX_PARTS = 200
"""The most calls into which a block range is split. If more would be needed, the client gets the error with which the
node has refused the range."""

MAX_CONCURRENT_PARTS = 3

LIMIT_TTL = 600.0
"""Seconds for which a node's limit on the blocks per call is remembered. Meanwhile, longer ranges in its pool are split
without first being tried whole."""

MAX_REORG_BLOCKS = 128
"""The depth, in blocks, of the deepest expected reorg. When a range of older blocks is fetched in parts, the relay does
not check for a reorg between the parts."""

MAX_FETCHES = 2
"""The most attempts to fetch a block range in parts. An attempt is discarded if a reorg happens during it, because its
parts could be from different branches."""

_REORGANISED = error_object(INTERNAL_ERROR, "the chain was reorganised while the range was read, try again")

_PART_FAILED = error_object(INTERNAL_ERROR, "no node responded for a part of the range, try again")

TOO_LARGE = error_object(
    LIMIT_EXCEEDED,
    "block range too large: the response does not fit into the gateway's memory, request fewer blocks",
)


class _Limit(NamedTuple):
    """The most blocks that a node accepts in one call's range, and the monotonic time until which the relay
    assumes this limit."""

    blocks: int
    until: float


class RangeSender:
    """Sends a call for a block range, or for a part of one, to a node. A subclass adds caching.

    The constructor's `encoded` lets the node compress its response to a call for the whole range. Set it only if that
    response goes to the client unchanged."""

    def __init__(self, sender: Sender, *, encoded: bool = False) -> None:
        self.sender = sender
        self._encoded = encoded

    def send(self, call: Call, decision: Decision, *, whole: bool) -> Awaitable[HttpResponse]:
        """Send a call. If `whole` is set, read all of its response; otherwise the rest may still be arriving."""
        if whole:
            return self.sender.fetch(call.text, decision)
        return self.sender.send(call.text, decision, encoded=self._encoded)


class BlockRanges:
    """Serves calls for block ranges, and splits a range that a node refuses as too large."""

    def __init__(self) -> None:
        self._limits: dict[tuple[str, str], _Limit] = {}
        """The limits on ranges that nodes have recently stated, by pool and method."""

    async def handle(self, sender: Sender, request: ParsedRequest) -> None:
        """Serve a client's call for a block range. Raises OverBudget, and OSError once the response has begun."""
        decision = admitted(request.decision, sender.request)
        with await self.respond(RangeSender(sender, encoded=True), decision, request.calls[0]) as response:
            await sender.relay(response)

    async def respond(self, ranges: RangeSender, decision: Decision, call: Call) -> HttpResponse:
        """Return the response for the call's whole range, fetched in parts if necessary. Raises OverBudget."""
        sender = ranges.sender
        try:
            requested = parse_range(call, heights_of(sender.request).head)
        except Malformed:
            requested = None
        key = sender.pool, decision.call.method
        blocks, until = self._limits.get(key, (0, 0.0))
        refusal = None
        # The range is first tried whole, unless it exceeds a block limit that a node has recently stated. If splitting
        # by that limit would take too many calls, it is tried whole nevertheless, so that the client gets a node's own
        # result or error.
        if requested is None or until < time.monotonic() or not blocks < len(requested) <= blocks * MAX_PARTS:
            with ExitStack() as stack:
                try:
                    response = stack.enter_context(await ranges.send(call, decision, whole=False))
                except OSError:
                    response = failure(MISSING_RESPONSE)
                refusal = _error_in(response)
                error = None if refusal is None else _classify(sender, response)
                if requested is None or error is None or (limit := block_limit(error)) is None:
                    response = await as_response_to(call.id, response, sender.reservation)
                    # Keep the node's response open beyond this `with` block, because the caller still has to read and
                    # close it.
                    stack.pop_all()
                    return response
            blocks = limit
            decision = decision.without_cost()
            # A node's limit on the number of blocks is remembered for later calls. A limit on the number of results is
            # not, because other filters match other numbers of logs.
            if error.error_class is ErrorClass.RANGE_LIMIT and error.limit:
                self._limits[key] = _Limit(blocks, time.monotonic() + LIMIT_TTL)
        try:
            response = _combined(
                call.id, await _fetch_parts(ranges, call, decision, requested, blocks, refusal)
            )
        except CallFailed as failed:
            sender.bill.cancel()
            headers = {**RESPONSE_HEADERS, **failed.headers}
            body = error_responses([call.id], failed.error)
            response = HttpResponse(status=failed.status, headers=headers, body=body)
        return response


async def _fetch_parts(
    ranges: RangeSender, call: Call, decision: Decision, requested: Range, blocks: int, refusal: object
) -> list[memoryview]:
    """Fetch a block range in several calls, and return the JSON items of each part. Raises CallFailed and OverBudget.

    Near the head, the hash of the range's last block is read before and afterwards. If it has changed, the parts may be
    from different branches, and are fetched again."""
    sender = ranges.sender
    if requested.last <= _settled_block(heights_of(sender.request)):
        return await _RangeFetcher(ranges, call, decision).fetch(requested, blocks, refusal)
    reserved = sender.reservation.size
    for _ in range(MAX_FETCHES):
        last = await _last_block(sender, decision, requested)
        # If the range's last block is pending or not found, there is no hash by which to detect a reorg. The parts are
        # then fetched without that check.
        if last is None or last.height < requested.first:
            return await _RangeFetcher(ranges, call, decision).fetch(requested, blocks, refusal)
        height = last.height if requested.end == LATEST else requested.last
        pinned = replace(requested, last=height, end=hex(height))
        fetcher = _RangeFetcher(ranges, call, decision.requiring(height))
        items = await fetcher.fetch(pinned, blocks, refusal)
        if await fetch_block(sender, decision.requiring(height), pinned.end) == last:
            return items
        items.clear()
        sender.reservation.try_resize(reserved)
        decision = decision.without_cost()
    raise CallFailed(_REORGANISED)


async def _last_block(sender: Sender, decision: Decision, requested: Range) -> BlockRef | None:
    """Fetch the height and hash of a range's last block. Return None if the range ends at `pending`, or if the node
    does not have that block."""
    if requested.end == PENDING:
        return None
    return await fetch_block(sender, decision, requested.end)


def _settled_block(heights: Heights) -> int:
    """The newest block that no reorg is expected to replace."""
    return max((heights.head or 0) - MAX_REORG_BLOCKS, heights.final or 0)


def _combined(call_id: str, parts: list[memoryview]) -> HttpResponse:
    """Join the items from all parts of a block range into one JSON-RPC response. Each part is freed once it is copied,
    so no further memory has to be reserved."""
    body = bytearray(result_start(call_id) + b"[")
    while parts:
        body += parts.pop(0)
        if parts:
            body += b","
    body += b"]}"
    return HttpResponse(status=HTTPStatus.OK, headers=RESPONSE_HEADERS, body=body)


class _RangeFetcher:
    def __init__(self, ranges: RangeSender, call: Call, decision: Decision) -> None:
        self._ranges = ranges
        self._call = call
        self._decision = decision
        self._count = 0
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_PARTS)

    async def fetch(self, requested: Range, blocks: int, refusal: object) -> list[memoryview]:
        """Fetch a range that is too large for a node in smaller parts, and return their JSON items. Raises CallFailed.

        - `blocks`: the blocks per part. If it is 0, or not less than the range's length, the range is halved.
        - `refusal`: the node's error, which the client gets if too many parts are needed."""
        size = blocks if 0 < blocks < len(requested) else (len(requested) + 1) // 2
        self._count += -(-len(requested) // size)
        if self._count > MAX_PARTS:
            raise CallFailed(refusal)
        tasks = [asyncio.create_task(self._fetch_part(part)) for part in requested.parts(size)]
        try:
            return [items for results in await asyncio.gather(*tasks) for items in results if items]
        finally:
            for task in tasks:
                task.cancel()
            # Drop the references to the fetched parts. An exception's traceback would otherwise keep them in memory
            # through this stack frame.
            tasks.clear()

    async def _fetch_part(self, part: Range) -> list[memoryview]:
        async with self._slots:
            decision = self._decision
            self._decision = decision.without_cost()
            try:
                response = await self._ranges.send(with_range(self._call, part), decision, whole=True)
            except OSError as cause:
                raise CallFailed(_PART_FAILED, HTTPStatus.BAD_GATEWAY) from cause
            except OverBudget:
                raise CallFailed(TOO_LARGE) from None
        if (items := items_of(response.body, self._call.id)) is not None:
            return [items]
        refusal = _error_in(response) or _PART_FAILED
        limit = block_limit(_classify(self._ranges.sender, response))
        if limit is None or len(part) == 1:
            raise CallFailed(refusal, response.status, response.headers.get("retry-after", ""))
        return await self.fetch(part, limit, refusal)


def _error_in(response: HttpResponse) -> object:
    """The JSON-RPC error in a small response, or None."""
    text = response.body
    if response.rest is not None or len(text) > CHUNK_BYTES:
        return None
    if response.headers.get("content-encoding", "") == "gzip":
        text = inflated(text, CHUNK_BYTES) or text
    error = json_field(text, "error") if b'"error"' in text else None
    return error if isinstance(error, dict) else None


def block_limit(error: Classification) -> int | None:
    """Read from a node's error how many blocks it accepts per call.

    Return 0 if the range was too large, but the error names no limit. Return None if the error has another cause, so
    that splitting cannot help."""
    if error.error_class is ErrorClass.RANGE_LIMIT:
        return error.limit or error.suggested_blocks or 0
    if error.error_class is ErrorClass.RESULT_LIMIT:
        return error.suggested_blocks or 0
    return None


def _classify(sender: Sender, response: HttpResponse) -> Classification:
    return sender.guard.classify(response.status, bytes(response.body[:CHUNK_BYTES]))
