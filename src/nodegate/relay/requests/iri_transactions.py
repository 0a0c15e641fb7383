"""IRI's transactions by their hashes, in lists whose answers do not fit into HAProxy's buffers. A node gives nines for what it does not
have: others are asked for that, as `history.lua` does for short lists."""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import suppress

import aiohttp
from aiohttp import web

from nodegate.common.model.lanes import HISTORY_LANE
from nodegate.haproxy.guard.verdict import in_lane, without_cost
from nodegate.relay.jsonrpc import to_bytes
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.requests.responses import BodyWriter
from nodegate.relay.requests.sender import ANSWER_HEADERS, Sender

TRYTES = 2673

NODES_ASKED = 4
"""How often others are asked for what one does not have: none tells what it has."""

PATIENCE = 15.0
"""Seconds for that. What is not there by then is not waited for."""

_TRANSACTION = re.compile(rb'"([9A-Z]{%d})"' % TRYTES)
_NOTHING = b"9" * TRYTES


async def answer_transactions(sender: Sender, text: str, body: bytes) -> web.StreamResponse:
    """The answer to a call that the guard lets pass with the verdict `text`; as one node gives it where the memory budget allows no more.
    Raises OverBudget, and what aiohttp does."""
    call = json.loads(body)
    hashes = call.get("hashes", [])
    answer = await sender.ask(body, text)
    has_memory = sender.reservation.try_grow(2 * len(answer.text))  # for two copies
    theirs = _TRANSACTION.findall(answer.text) if has_memory else []
    if len(theirs) != len(hashes) or _NOTHING not in theirs:
        return await sender.relay(answer)
    found = dict(zip(hashes, theirs, strict=True))
    with suppress(TimeoutError):
        async with asyncio.timeout(PATIENCE):
            await _fill(sender, in_lane(without_cost(text), HISTORY_LANE), call, found)
    places = iter(hashes)
    whole = _TRANSACTION.sub(lambda _: b'"%s"' % found[next(places)], answer.text)
    writer = BodyWriter(sender.request, ANSWER_HEADERS)
    await writer.write(whole)
    return await writer.end()


async def _fill(sender: Sender, text: str, call: dict[str, object], found: dict[str, bytes]) -> None:
    """Put what other nodes have in place of nines in `found`."""
    for _ in range(NODES_ASKED):
        missing = [name for name, each in found.items() if each == _NOTHING]
        if not missing:
            return
        with suppress(OverBudget, aiohttp.ClientError, OSError):
            theirs = await sender.ask(to_bytes({**call, "hashes": missing}), text)
            found.update(zip(missing, _TRANSACTION.findall(theirs.text), strict=False))
