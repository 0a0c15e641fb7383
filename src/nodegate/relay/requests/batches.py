"""Batches whose calls do not all go to a node together: what is refused, counted or limited by itself goes alone, nodes take only so
many at once, and a paid one does not get what HAProxy has an answer to. Each part is a request of its own to HAProxy. The answers
have the order of the calls, which some libraries count on, and nothing else of a batch is under way while it writes: a read after
that has to see it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from http import HTTPStatus
from itertools import groupby
from operator import attrgetter

import aiohttp
from aiohttp import web

from nodegate.haproxy.config.backend.error_responses import Style, retry_after
from nodegate.haproxy.guard.verdict import BatchCall, Outcome, read, unkept
from nodegate.relay.jsonrpc import OVER_BUDGET
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.requests.responses import NOT_ANSWERED, BodyWriter, Responses, failure
from nodegate.relay.requests.sender import ANSWER_HEADERS, BUFFERED, Sender

AT_ONCE = 3
"""Parts of one batch under way, as far as they only read."""

Judge = Callable[[bytes], Awaitable[str]]
"""Gives the guard's verdict on a body of the client."""


def by_answers(calls: Iterable[BatchCall], kept: str) -> tuple[BatchCall, ...]:
    """The calls of a batch in other groups, by the answers that are `kept` (`headers.DIVIDED`): those that have one, those to which
    one could be kept if nothing else went with them, and the others."""
    return tuple(
        replace(call, group=0 if mark == "1" else 1 if call.is_cached else 2)
        for call, mark in zip(calls, kept, strict=True)
    )


async def answer_batch(sender: Sender, calls: Sequence[BatchCall], judge: Judge) -> web.StreamResponse:
    """The response to a batch, as it comes: one for each call with an id, whatever becomes of its part. It is cut off only when a node
    fails in a response that was too large to hold back. Raises OSError then, and when the client has left."""
    groups: dict[int, list[BatchCall]] = {}
    for call in calls:
        groups.setdefault(call.group, []).append(call)
    waiting, numbers = list(groups.values()), list(groups)
    answers = _Answers(sender.request)
    parts: dict[int, asyncio.Task[_Part]] = {}  # by their place in `waiting`, until they are passed on
    started = 0
    try:
        async with AsyncExitStack() as open_parts:
            try:
                for number, group in groupby(calls, key=attrgetter("group")):
                    at, some = numbers.index(number), tuple(group)
                    while started < min(len(waiting), at + AT_ONCE) and (
                        started == at
                        or all(call.only_reads for each in waiting[at : started + 1] for call in each)
                    ):
                        parts[started] = asyncio.create_task(
                            _ask(sender, waiting[started], judge, open_parts)
                        )
                        started += 1
                    await (await parts[at]).pass_on(some, answers)
                    if some[-1] is waiting[at][-1]:
                        await parts.pop(at).result().close()
            finally:
                for part in parts.values():
                    part.cancel()
                await asyncio.gather(*parts.values(), return_exceptions=True)
        return await answers.end()
    except OSError:
        answers.body.abort()
        raise


async def _ask(sender: Sender, calls: Sequence[BatchCall], judge: Judge, open_parts: AsyncExitStack) -> _Part:
    text = b"[" + b",".join(call.text for call in calls) + b"]" if len(calls) > 1 else calls[0].text
    # Without a verdict, HAProxy would send back what its buffers do not take.
    verdict = unkept(await judge(text)) if len(text) > BUFFERED else ""
    if verdict and read(verdict).outcome not in {Outcome.ALLOWED, Outcome.ASIDE, Outcome.FURTHER}:
        verdict = ""
    exchange = await open_parts.enter_async_context(AsyncExitStack())
    try:
        answer = await exchange.enter_async_context(sender.send(text, verdict))
    except (aiohttp.ClientError, OSError):
        answer = failure(NOT_ANSWERED)
    except OverBudget:
        answer = failure(OVER_BUDGET)
    is_limited = answer.status == HTTPStatus.TOO_MANY_REQUESTS and answer.rest is None
    return _Part(
        responses=Responses(answer, _ids(calls), sender.reservation),
        retry_after=answer.headers.get("retry-after", "") if is_limited else None,
        exchange=exchange,
    )


def _ids(calls: Iterable[BatchCall]) -> list[str]:
    """Of the calls that get a response. An invalid one gets it with a null id."""
    return [call.verdict.id or "null" for call in calls if call.is_answered]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Part:
    """The responses to a part of the batch. `retry_after` is None unless a rate limit has refused it."""

    responses: Responses
    retry_after: str | None
    exchange: AsyncExitStack

    async def pass_on(self, calls: Sequence[BatchCall], answers: _Answers) -> None:
        """Pass on the responses to these calls, which are the next ones."""
        for call_id in _ids(calls):
            chunks = self.responses.to(call_id)
            if self.retry_after is not None:
                answers.limited(b"".join([chunk async for chunk in chunks]), self.retry_after)
                continue
            await answers.add(await anext(chunks))
            async for chunk in chunks:
                await answers.body.write(chunk)

    async def close(self) -> None:
        await self.responses.finish()
        await self.exchange.aclose()


class _Answers:
    """The array of responses to the client.

    Libraries wait and try again after a status 429, but only if nothing of the batch was done: so the status is not sent before a
    call was let through."""

    def __init__(self, request: web.BaseRequest) -> None:
        self.body = BodyWriter(request, ANSWER_HEADERS)
        self._begun = False
        self._limited: list[bytes] = []
        self._wait = 1

    def limited(self, text: bytes, wait: str) -> None:
        """The response to a call that a limit has refused, and the seconds after which to come back."""
        self._limited.append(text)
        self._wait = max(self._wait, int(wait) if wait.isdecimal() else 1)

    async def add(self, text: bytes) -> None:
        """The next response, or its beginning."""
        before, self._limited = self._limited, []
        for each in (*before, text):
            await self.body.write((b"," if self._begun else b"[") + each)
            self._begun = True

    async def end(self) -> web.StreamResponse:
        if self._limited and not self._begun:
            self.body.response.set_status(HTTPStatus.TOO_MANY_REQUESTS)
            self.body.response.headers["retry-after"] = retry_after(Style.JSON_RPC, str(self._wait))
        if self._limited:
            await self.add(self._limited.pop())
        if self._begun:
            await self.body.write(b"]")
        return await self.body.end()
