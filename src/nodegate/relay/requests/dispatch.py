"""Requests that HAProxy cannot send to a node as they are: read whole, judged, and sent back to HAProxy with the verdict. Most have
bodies that are longer than its buffers. Others need more than one request to nodes."""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web

from nodegate.haproxy.config.backend.error_responses import LONG_BODIES
from nodegate.haproxy.config.firewall.policies import GUARD
from nodegate.haproxy.config.paths import Paths
from nodegate.haproxy.config.relay.headers import CLIENT, DIVIDED, RATED, ROUTE, WHO
from nodegate.haproxy.guard.library import Guard
from nodegate.haproxy.guard.verdict import NO_ID, Outcome, Place, Verdict, admitted, read, read_calls
from nodegate.relay.jsonrpc import parsed_size
from nodegate.relay.memory.budget import MemoryBudget, OverBudget, Reservation
from nodegate.relay.memory.uploads import MAX_BODY_BYTES, read_body
from nodegate.relay.requests.batches import answer_batch, by_answers
from nodegate.relay.requests.block_ranges import BlockRanges
from nodegate.relay.requests.broadcasts import Broadcasts
from nodegate.relay.requests.forwarding import Answered, forward, of_client, target
from nodegate.relay.requests.iri_transactions import answer_transactions
from nodegate.relay.requests.responses import REQUEST_BYTES
from nodegate.relay.requests.sender import ANSWER_HEADERS, Sender, heights_of

log = logging.getLogger("nodegate.subscriptions")


class Guards:
    """The policies that HAProxy obeys, from `file`, the map that HAProxy starts with. nodegate writes it with each change."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._read_at = 0
        self._entries: dict[str, str] = {}
        self._guards: dict[str, tuple[str, Guard]] = {}

    def of(self, policy: str) -> Guard:
        """The guard that obeys the policy of this name. Raises OSError, KeyError when there is none, InvalidPolicy."""
        if (written := self._file.stat().st_mtime_ns) != self._read_at:
            lines = self._file.read_text(encoding="utf-8").splitlines()
            self._entries = {key: text for key, _, text in (line.partition(" ") for line in lines)}
            self._read_at = written
        pointer = self._entries[policy]
        known, guard = self._guards.get(policy, ("", None))
        if guard is None or known != pointer:
            version, count = pointer.split(" ")
            texts = (self._entries[f"{policy}/{version}/{number}"] for number in range(int(count)))
            guard = Guard(policy, texts)
            self._guards[policy] = pointer, guard
        return guard


class LargeBodies:
    """Answers such requests. `gateway` connects to HAProxy anew for each call."""

    def __init__(self, paths: Paths, gateway: aiohttp.ClientSession, budget: MemoryBudget) -> None:
        self._calls = str(paths.calls_socket)
        self._guards = Guards(paths.map_file(GUARD))
        self._budget = budget
        self._gateway = gateway
        self._ranges = BlockRanges()
        self._broadcasts = Broadcasts(paths.reads_socket)

    async def close(self) -> None:
        await self._broadcasts.close()

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer one request. HAProxy knows that its length, if it tells one, is allowed. Where it gets no answer from here, it
        says so in the words of the client's protocol."""
        try:
            return await self._answer(request)
        except ConnectionError:  # the client has left, or a node has failed halfway
            return Answered()
        except Exception:
            log.exception("a long request has no answer")
            return Answered()

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        try:
            with self._budget.reserve(request.headers[WHO]) as reservation:
                await reservation.grow(REQUEST_BYTES)
                try:
                    body = await read_body(request, reservation, MAX_BODY_BYTES)
                except TimeoutError:
                    return await self._refuse(request, "body-late")
                return await self._answer_whole(request, body, reservation)
        except OverBudget:
            return await self._refuse(request, "body-room")

    async def _answer_whole(
        self, request: web.BaseRequest, body: bytes, reservation: Reservation
    ) -> web.StreamResponse:
        text = await self._judge(request, body)
        verdict, divided = read(text), request.headers.get(DIVIDED, "")
        sender = Sender(self._gateway, request, reservation)
        if verdict.outcome in {Outcome.SPLIT, Outcome.SINGLE} or (verdict.passes and divided):
            await reservation.grow(parsed_size(body))
            guard, known = self._asked(request)
            calls = read_calls(await asyncio.to_thread(guard.calls, body=body, **known), body)
            if verdict.passes:
                calls = by_answers(calls, divided)
            return await answer_batch(sender, calls, partial(self._judge, request))
        if verdict.outcome is Outcome.SEVERAL:
            await reservation.grow(parsed_size(body))
            return await self._ask_several(sender, verdict, text, body)
        if verdict.outcome is Outcome.REFUSED and verdict.id != "[":
            body = b""  # only batches have an answer for each call
        return await forward(request, self._calls, text, body)

    async def _ask_several(
        self, sender: Sender, verdict: Verdict, text: str, body: bytes
    ) -> web.StreamResponse:
        """The answer to a call for which one node may not be enough, or that wants none. HAProxy has let it pass."""
        text = admitted(text, counted=bool(sender.request.headers.get(RATED)))
        if not verdict.id:  # a command of IRI
            return await answer_transactions(sender, text, body)
        if verdict.fact(Place.NODES) > 1:
            return await self._broadcasts.answer(sender, text, body)
        if verdict.id == NO_ID:
            async with sender.send(body, text):
                return web.Response(headers=ANSWER_HEADERS)
        return await self._ranges.answer(sender, text, body)

    async def _judge(self, request: web.BaseRequest, body: bytes) -> str:
        guard, known = self._asked(request)
        return await asyncio.to_thread(guard.judge, request.method, target(request), body=body, **known)

    def _asked(self, request: web.BaseRequest) -> tuple[Guard, dict[str, Any]]:
        """The guard for a request, and what it has to know."""
        guard = self._guards.of(request.headers[ROUTE].rpartition("/")[2])
        headers = [(name.decode("latin-1"), value) for name, value in of_client(request)]
        return guard, {"headers": headers, "heights": heights_of(request), "peer": request.headers[CLIENT]}

    async def _refuse(self, request: web.BaseRequest, rule: str) -> web.StreamResponse:
        """Have HAProxy refuse a request that did not come as a whole."""
        status, code, sentence = LONG_BODIES[rule]
        line, _, others = (await self._judge(request, b"")).partition("\n")
        limits = line[len(Outcome.REFUSED) : sum(Place.BUDGET_1M.value)]
        why = f"|{rule}|{status}|-|{code}|{sentence}"
        return await forward(request, self._calls, f"{Outcome.REFUSED}{limits}{why}\n{others}", b"")
