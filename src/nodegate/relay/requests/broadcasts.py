"""Transactions that go to several nodes at once: one that hangs, or that its peers do not hear, must not hold them up."""

from __future__ import annotations

import asyncio
import json
from http import HTTPStatus
from pathlib import Path

import aiohttp
from aiohttp import web

from nodegate.haproxy.guard.verdict import NO_ID, Place, read
from nodegate.relay.jsonrpc import OVER_BUDGET, member
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.reads import Reads
from nodegate.relay.requests.responses import CHUNK_BYTES, NOT_ANSWERED, REQUEST_BYTES, Answer, failure
from nodegate.relay.requests.sender import ANSWER_HEADERS, Sender

TRIES = 4
"""How many times as many requests are sent at most as nodes are wanted: HAProxy may pick the same one again."""


class Broadcasts:
    """`place` is where HAProxy takes calls for a certain node."""

    def __init__(self, place: Path) -> None:
        self._place = place
        self._reads: dict[str, Reads] = {}
        self._copies: set[asyncio.Task[None]] = set()

    async def close(self) -> None:
        for task in self._copies:
            task.cancel()
        for reads in self._reads.values():
            await reads.session.close()

    async def answer(self, sender: Sender, text: str, body: bytes) -> web.StreamResponse:
        """The first good answer to a call that the guard lets pass with the verdict `text`, which says how many nodes get it; that of the
        client's own node when there is none."""
        if (reads := self._reads.get(sender.pool)) is None:
            reads = self._reads[sender.pool] = Reads(sender.pool, self._place)
        verdict, good = read(text), asyncio.get_running_loop().create_future()
        nodes = verdict.fact(Place.NODES)
        # The copies go on when the client has its response, so they have a reservation of their own.
        reservation = sender.reservation.budget.reserve(sender.reservation.client)
        if reservation.try_grow(len(body) + nodes * REQUEST_BYTES):
            copies = asyncio.create_task(_send(reads, body, verdict.id, nodes, good))
            self._copies.add(copies)
            copies.add_done_callback(self._copies.discard)
            copies.add_done_callback(lambda _: reservation.release())
        else:
            good.set_result(b"")
        own = asyncio.create_task(_ask(sender, text, body))
        try:
            await asyncio.wait((own, good), return_when=asyncio.FIRST_COMPLETED)
            is_first = own.done() and _is_good(own.result(), verdict.id)
            response = own.result() if is_first else await good or await own
        finally:
            own.cancel()
        if verdict.id == NO_ID:
            return web.Response(headers=ANSWER_HEADERS)
        return await sender.relay(
            Answer(status=HTTPStatus.OK, headers=ANSWER_HEADERS, text=response), verdict.id
        )


async def _ask(sender: Sender, text: str, body: bytes) -> bytes | bytearray:
    try:
        return (await sender.ask(body, text)).text
    except (aiohttp.ClientError, OSError):
        return failure(NOT_ANSWERED).text
    except OverBudget:
        return failure(OVER_BUDGET).text


def _is_good(answer: bytes | bytearray, call_id: str) -> bool:
    """Whether a node has taken the transaction. Others may know it already from that one, and say so as an error."""
    if len(answer) > CHUNK_BYTES or member(answer, "result") is None:
        return False
    return call_id == NO_ID or member(answer, "id") == json.loads(call_id)


async def _send(reads: Reads, body: bytes, call_id: str, nodes: int, good: asyncio.Future[bytes]) -> None:
    """Send a transaction to so many nodes, as far as there are. `good` gets the first good answer, or an empty
    one."""
    reached: set[str] = set()

    async def to(number: int) -> None:
        node, answer = await reads.send(body, number)
        reached.add(node)
        if _is_good(answer, call_id) and not good.done():
            good.set_result(answer)

    try:
        number = 1
        while len(reached - {""}) < nodes and number <= TRIES * nodes:
            further = range(number, number + nodes - len(reached - {""}))
            await asyncio.gather(*map(to, further))
            number = further.stop
    finally:
        if not good.done():
            good.set_result(b"")
