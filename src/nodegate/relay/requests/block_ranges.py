"""Calls such as eth_getLogs for more blocks than a node or provider may take. The first one is asked for all of them, and its
answer goes to the client as it comes. When it refuses the range, it is asked for in parts, and the client gets all of them or
an error."""

from __future__ import annotations

import asyncio
import json
import re
import time
import zlib
from collections.abc import Iterator, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Any, NamedTuple, Self

import aiohttp
from aiohttp import web

from nodegate.common.errors import Malformed
from nodegate.common.model.refusals import INTERNAL_ERROR, LIMIT_EXCEEDED
from nodegate.haproxy.guard.verdict import read, without_cost
from nodegate.relay.jsonrpc import CallFailed, errors, member, problem, to_bytes
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.requests.responses import CHUNK_BYTES, NOT_ANSWERED, Answer, BodyWriter, failure, ids_in
from nodegate.relay.requests.sender import ANSWER_HEADERS, Sender, heights_of

MOST_PARTS = 200
"""Into which one range is divided. Whoever asks for more is told what the node takes."""

AT_ONCE = 3
"""Parts of one range under way."""

REMEMBERED = 600.0
"""Seconds for which a pool's ranges are divided at once, after a node has stated a limit that holds for any filter."""

_BROKE_OFF = problem(INTERNAL_ERROR, "no node answered for a part of the range, try again")

TOO_LARGE = problem(
    LIMIT_EXCEEDED,
    "block range too large: the answer does not fit into the gateway's memory, ask for fewer blocks",
)


class _Limit(NamedTuple):
    """How many blocks a node takes, and until when that counts."""

    blocks: int
    until: float


class BlockRanges:
    def __init__(self) -> None:
        self._limits: dict[tuple[str, str], _Limit] = {}  # by pool and method

    async def answer(self, sender: Sender, text: str, body: bytes) -> web.StreamResponse:
        """The answer to a call that the guard lets pass with the verdict `text`. Raises OverBudget, and what aiohttp does once the response has begun."""
        call, verdict = json.loads(body), read(text)
        try:
            asked = read_range(call, heights_of(sender.request).head)
        except Malformed:
            asked = None
        key, refusal = (sender.pool, verdict.call.method), None
        blocks, until = self._limits.get(key, (0, 0.0))
        # A remembered limit only saves a request. It never refuses one: that is up to a node.
        if asked is None or until < time.monotonic() or not blocks < len(asked) <= blocks * MOST_PARTS:
            async with AsyncExitStack() as stack:
                try:
                    answer = await stack.enter_async_context(sender.send(body, text, encoded=True))
                except (aiohttp.ClientError, OSError):
                    answer = failure(NOT_ANSWERED)
                refusal = _refusal(answer)
                if asked is None or (taken := refused(refusal)) is None:
                    return await sender.relay(answer, verdict.id)
            blocks, text = taken, without_cost(text)
            if blocks and holds_for_any_filter(refusal):
                self._limits[key] = _Limit(blocks, time.monotonic() + REMEMBERED)
        try:
            found = await _Parts(sender, call, text).of(asked, blocks, refusal)
        except CallFailed as failed:
            headers = {**ANSWER_HEADERS, **failed.headers}
            return web.Response(
                status=failed.status, headers=headers, body=errors([verdict.id], failed.problem)
            )
        return await _write_result(sender, verdict.id, found)


async def _write_result(sender: Sender, call_id: str, parts: list[memoryview]) -> web.StreamResponse:
    """Send the items of all parts as one result. Each part is released once it is sent."""
    writer = BodyWriter(sender.request, ANSWER_HEADERS, compress=True)
    await writer.write(b'{"jsonrpc":"2.0","id":%s,"result":[' % call_id.encode())
    while parts:
        await writer.write(parts[0])
        sender.reservation.release(len(parts.pop(0)))
        await writer.write(b"," if parts else b"")
    await writer.write(b"]}")
    return await writer.end()


class _Parts:
    def __init__(self, sender: Sender, call: dict[str, Any], text: str) -> None:
        self._sender = sender
        self._call = call
        self._text = text
        self._count = 0
        self._places = asyncio.Semaphore(AT_ONCE)

    async def of(self, asked: Range, blocks: int, refusal: object) -> list[memoryview]:
        """What nodes have for a range that one has refused with the error `refusal`, asked for in parts of so many blocks, or in
        halves for a number that does not help. Raises CallFailed."""
        size = blocks if 0 < blocks < len(asked) else (len(asked) + 1) // 2
        self._count += -(-len(asked) // size)
        if self._count > MOST_PARTS:
            raise CallFailed(refusal)
        tasks = [asyncio.create_task(self._of_part(part)) for part in asked.parts(size)]
        try:
            return [items for found in await asyncio.gather(*tasks) for items in found if items]
        finally:
            for task in tasks:
                task.cancel()
            tasks.clear()  # a failure's traceback refers to this frame, and would keep their results alive

    async def _of_part(self, part: Range) -> list[memoryview]:
        async with self._places:
            text, self._text = self._text, without_cost(self._text)
            try:
                answer = await self._sender.ask(to_bytes({**with_range(self._call, part), "id": 1}), text)
            except (aiohttp.ClientError, OSError) as fault:
                raise CallFailed(_BROKE_OFF, HTTPStatus.BAD_GATEWAY) from fault
            except OverBudget:
                raise CallFailed(TOO_LARGE) from None
        if (items := await result_items(answer)) is not None:
            return [items]
        refusal = _refusal(answer) or _BROKE_OFF
        taken = refused(refusal)
        if taken is None or len(part) == 1:
            raise CallFailed(refusal, answer.status, answer.headers.get("retry-after", ""))
        return await self.of(part, taken, refusal)


async def result_items(answer: Answer) -> memoryview | None:
    """`items_of` the whole response to a call with the id 1; None also where it is truncated, or the response to another call."""
    items = items_of(answer.text)
    return items if items is not None and await ids_in(answer.text) == ["1"] else None


def _refusal(answer: Answer) -> object:
    """The error in a short answer, None where there is none."""
    text = answer.text
    if answer.rest is not None or len(text) > CHUNK_BYTES:
        return None
    if answer.headers.get("content-encoding", "") == "gzip":
        with suppress(zlib.error):
            text = zlib.decompressobj(wbits=31).decompress(text, CHUNK_BYTES)
    error = member(text, "error")
    return error if isinstance(error, dict) else None


# What nodes' errors say, and how a range is divided

_SUBJECT = r"range|blocks|results|logs|response"
_BOUND = r"too (?:large|wide|big|many|long)|exceed|limit|max|more than|greater|up to"
_REFUSED = re.compile(
    rf"(?:{_SUBJECT}).*(?:{_BOUND})|(?:{_BOUND}).*(?:{_SUBJECT})", re.IGNORECASE | re.DOTALL
)
"""As geth, Erigon, Nethermind, Besu, Reth and providers say it."""

_SUGGESTED = (
    (re.compile(r"\[\s*0x([0-9a-f]{1,14}),\s*0x([0-9a-f]{1,14})\s*\]", re.IGNORECASE), 16),
    (re.compile(r"range (\d{1,17})-(\d{1,17})"), 10),
)
_BLOCKS = (
    re.compile(r"(\d[\d,]*)(k?)[- ](?:blocks?\b|range)", re.IGNORECASE),
    re.compile(r"(?:range|distance|maximum is set to)\D{0,12}(\d[\d,]*)(k?)\b(?! results)", re.IGNORECASE),
)


def refused(problem: object) -> int | None:
    """How many blocks a node takes that has answered with the error `problem`: 0 where it does not tell, None where the
    length of the range is not what it minds."""
    message = problem.get("message") if isinstance(problem, dict) else None
    if not isinstance(message, str) or _REFUSED.search(message) is None:
        return None
    for pattern, base in _SUGGESTED:
        if found := pattern.search(message):
            return max(0, int(found[2], base) - int(found[1], base) + 1)
    for pattern in _BLOCKS:
        if found := pattern.search(message):
            return int(found[1].replace(",", "")) * (1000 if found[2] else 1)
    return 0


_ABOUT_RESULTS = re.compile(r"\b(?:results?|logs|response)\b", re.IGNORECASE)


def holds_for_any_filter(problem: Any) -> bool:
    """Whether the number of blocks that `refused` has found in an error is a setting of the node. A suggested range, or a limit on
    results, depends on how many logs this one filter matches."""
    patterns = (_ABOUT_RESULTS, *(pattern for pattern, _ in _SUGGESTED))
    return not any(pattern.search(problem["message"]) for pattern in patterns)


@dataclass(frozen=True, slots=True, kw_only=True)
class Range:
    """The blocks from `first` to `last`. `end` is how the call names the last one: a node may have a newer one by then."""

    first: int
    last: int
    end: str

    def __len__(self) -> int:
        return self.last - self.first + 1

    def parts(self, blocks: int) -> Iterator[Self]:
        """The range in parts of so many blocks."""
        for first in range(self.first, self.last + 1, blocks):
            last = min(self.last, first + blocks - 1)
            yield replace(self, first=first, last=last, end=self.end if last == self.last else hex(last))


def read_range(call: Mapping[str, Any], head: int | None) -> Range:
    """The range of a call like eth_getLogs. Raises Malformed for one whose ends are no numbers, but for the newest block."""
    criteria = call["params"][0]
    end = criteria.get("toBlock") or "latest"
    last = head if end in {"latest", "pending"} else _number(end)
    if last is None:
        raise Malformed("the head is not known")
    return Range(first=_number(criteria.get("fromBlock")), last=last, end=end)


def with_range(call: Mapping[str, Any], part: Range) -> dict[str, Any]:
    """The call for a part of its range."""
    criteria, *others = call["params"]
    return {**call, "params": [{**criteria, "fromBlock": hex(part.first), "toBlock": part.end}, *others]}


def _number(text: object) -> int:
    if text == "earliest":
        return 0
    if not isinstance(text, str) or not text.startswith("0x"):
        raise Malformed(f"{text} is no number of a block")
    return int(text, 16)


_LIST = re.compile(rb'\s*\{(?:\s*"(?:jsonrpc|id)"\s*:\s*[^,{}\[\]]+,)*\s*"result"\s*:\s*\[\s*')
_AFTER = re.compile(rb'\s*(?:,\s*"(?:jsonrpc|id)"\s*:\s*[^,{}\[\]]+)*\}\s*')


def items_of(answer: bytes | bytearray) -> memoryview | None:
    """What stands in the list that is the result of an answer, as text: to read and write thousands of logs would keep
    others waiting. None where the answer has no such result."""
    start, end = _LIST.match(answer), answer.rfind(b"]")
    if start is None or end < start.end() or _AFTER.fullmatch(answer, end + 1) is None:
        return None
    return memoryview(answer)[start.end() : end]
