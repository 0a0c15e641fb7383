"""IRI's getTrytes, for lists whose responses exceed HAProxy's buffer. A node returns all nines for a transaction that
it lacks; those are fetched from other nodes, as `history.lua` does for short lists.

Another node's transaction has to satisfy the rule of trust. Its Curl hash would prove it, but is too slow in Python."""

from __future__ import annotations

import asyncio
import random
import re
from contextlib import suppress

from nodegate.common.model.lanes import HISTORY_LANE
from nodegate.common.model.trust import Trust
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import PICK, SOURCE
from nodegate.relay.jsonrpc import json_field, json_object, parsed_size, to_bytes
from nodegate.relay.members import MembersFile
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.requests.bodies import BodyWriter
from nodegate.relay.requests.parsed import ParsedRequest, admitted
from nodegate.relay.requests.sender import RESPONSE_HEADERS, Sender

TRANSACTION_TRYTES = 2673

MAX_REFETCHES = 5
"""Nodes to ask for missing transactions, of which one may be the first again: nodes do not report which ones they have."""

REFETCH_TIMEOUT = 15.0
"""Seconds for all of those. Anything still missing then stays missing."""

_TRANSACTION = re.compile(f"[9A-Z]{{{TRANSACTION_TRYTES}}}")
_MISSING = "9" * TRANSACTION_TRYTES


async def handle_get_trytes(members: MembersFile, sender: Sender, request: ParsedRequest) -> None:
    """Handle an allowed call. If the memory budget is short, return the first node's response as it is. Raises
    OverBudget and OSError."""
    decision = admitted(request.decision, sender.request)
    await sender.reservation.grow(parsed_size(request.body))
    call = json_object(request.body)
    hashes = call.get("hashes", [])
    response = await sender.fetch(request.body, decision)
    has_memory = sender.reservation.try_grow(2 * len(response.body))  # for two copies
    transactions = _transactions(response.body) if hashes and has_memory else []
    if len(transactions) != len(hashes) or _MISSING not in transactions:
        return await sender.relay(response)
    found = dict(zip(hashes, transactions, strict=True))
    with suppress(TimeoutError):
        async with asyncio.timeout(REFETCH_TIMEOUT):
            await _fill(
                sender,
                members.of(sender.pool).trust,
                decision.without_cost().in_lane(HISTORY_LANE),
                call,
                found,
            )
    merged = to_bytes(json_object(response.body) | {"trytes": [found[name] for name in hashes]})
    writer = BodyWriter(sender.request, RESPONSE_HEADERS)
    await writer.write(merged)
    return await writer.end()


def _transactions(response: bytes | bytearray) -> list[str]:
    """The transactions in a response to getTrytes; none unless all are well-formed."""
    items = json_field(response, "trytes")
    if not isinstance(items, list):
        return []
    if not all(isinstance(each, str) and _TRANSACTION.fullmatch(each) for each in items):
        return []
    return items


async def _fill(
    sender: Sender, trust: Trust, decision: Decision, call: dict[str, object], found: dict[str, str]
) -> None:
    """Replace the missing transactions in `found` with those from other nodes."""
    seed = random.randrange(1000)
    # The nodes that have returned each pair of hash and transaction.
    claims: dict[tuple[str, str], set[str]] = {}
    for index in range(MAX_REFETCHES):
        missing = [name for name, each in found.items() if each == _MISSING]
        if not missing:
            return
        with suppress(OverBudget, OSError):
            body = to_bytes({**call, "hashes": missing})
            node = {PICK: f"{seed} {index} primary"}
            response = await sender.fetch(body, decision, node)
            if PICK in response.headers:  # the lane has no further node
                return
            for name, transaction in zip(missing, _transactions(response.body), strict=False):
                nodes = claims.setdefault((name, transaction), set())
                nodes.add(response.headers.get(SOURCE, ""))
                if trust.confirms(nodes):
                    found[name] = transaction
