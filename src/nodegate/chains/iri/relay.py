"""Completes the results of IRI's getTrytes. A node returns all nines for a transaction that it lacks, so the relay
fetches that transaction from other nodes.

HAProxy passes a call to the relay at once if its response will exceed HAProxy's buffer, and otherwise only after
finding a transaction missing. A transaction from a third party is used only if other nodes confirm it. Checking its
Curl hash instead would be too slow in Python."""

from __future__ import annotations

import random
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from nodegate.base.pace import wait_at_most
from nodegate.haproxy.contract.decision import Route
from nodegate.haproxy.contract.headers import PICK, SOURCE
from nodegate.model.lanes import HISTORY_LANE
from nodegate.model.trust import Trust
from nodegate.relay.jsonrpc import json_field, json_object, parsed_size, to_bytes
from nodegate.relay.members import MembersFile
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.parts import RelayPart, Services
from nodegate.relay.requests.messages.bodies import BodyWriter
from nodegate.relay.requests.messages.parsed import ParsedRequest, admitted
from nodegate.relay.requests.sending.chosen_nodes import Lanes
from nodegate.relay.requests.sending.sender import RESPONSE_HEADERS, Sender

TRANSACTION_TRYTES = 2673

MAX_REFETCHES = 5
"""The most nodes that are asked for missing transactions. Nodes do not report which ones they have, so they are tried
at random, which may include the node that has just lacked them."""

REFETCH_TIMEOUT = 15.0
"""Seconds for fetching all of a call's missing transactions. Anything still missing then stays missing."""

_TRANSACTION = re.compile(f"[9A-Z]{{{TRANSACTION_TRYTES}}}")
_MISSING = "9" * TRANSACTION_TRYTES


Fetched = tuple[str, bytes | bytearray]
"""A node's id, and its response."""

Fetch = Callable[[bytes, str], Awaitable[Fetched | None]]
"""A function that sends a request body to one node, and returns the node's id and response, or None on failure. Its
second argument is the header value that makes HAProxy choose that node."""


class Part(RelayPart):
    def __init__(self, services: Services) -> None:
        super().__init__(services)
        self.routes = {
            Route.IRI_TRANSACTIONS: partial(handle_get_trytes, services.lanes, services.guards.members)
        }


async def handle_get_trytes(
    lanes: Lanes, members: MembersFile, sender: Sender, request: ParsedRequest
) -> None:
    """Serve IRI's getTrytes call from one node, and fetch the transactions that it lacks from others. Raises OverBudget
    and OSError.

    If memory is short, the client gets the first node's response as it is."""
    decision = admitted(request.decision, sender.request)
    refetch = decision.without_cost().in_lane(HISTORY_LANE)

    async def fetch(body: bytes, pick: str) -> Fetched | None:
        with suppress(OverBudget, OSError):
            other = await sender.fetch(body, refetch, {PICK: pick})
            return other.headers.get(SOURCE, ""), other.body
        return None

    await sender.reservation.grow(parsed_size(request.body))
    response = await sender.fetch(request.body, decision)
    transactions = None
    may_lack_some = _MISSING.encode() in response.body
    # Adding missing transactions needs memory for two more copies of the response: parsed, and encoded again.
    if may_lack_some and sender.reservation.try_grow(2 * len(response.body)):
        picks = await lanes.picks(sender.pool, refetch, random.randrange(1000), backups=False)
        trust = members.of(sender.pool).trust
        transactions = await completed(json_object(request.body), response.body, picks, fetch, trust)
    if transactions is None:
        return await sender.relay(response)
    writer = BodyWriter(sender.request, RESPONSE_HEADERS)
    await writer.write(to_bytes(json_object(response.body) | {"trytes": transactions}))
    return await writer.end()


async def completed(
    call: dict[str, Any], response: bytes | bytearray, picks: Sequence[str], fetch: Fetch, trust: Trust
) -> list[str] | None:
    """Fetch the transactions that a response to IRI's getTrytes lacks from other nodes, and return the full list.
    Return None if no node adds any. `picks` has the header values that select the nodes to ask."""
    hashes = call.get("hashes", [])
    transactions = _transactions(response)
    if len(transactions) != len(hashes) or _MISSING not in transactions:
        return None
    found = dict(zip(hashes, transactions, strict=True))
    await wait_at_most(REFETCH_TIMEOUT, _fill(call, found, picks[:MAX_REFETCHES], fetch, trust))
    merged = [found[name] for name in hashes]
    return merged if merged != transactions else None


def _transactions(response: bytes | bytearray) -> list[str]:
    """The transactions in a response to getTrytes; none unless all are well-formed."""
    items = json_field(response, "trytes")
    if not isinstance(items, list):
        return []
    if not all(isinstance(each, str) and _TRANSACTION.fullmatch(each) for each in items):
        return []
    return items


async def _fill(
    call: dict[str, Any], found: dict[str, str], picks: Sequence[str], fetch: Fetch, trust: Trust
) -> None:
    """Ask the nodes that `picks` selects, one after another, for the transactions that IRI's getTrytes has not found.
    `found` maps each hash to its transaction or to a placeholder, and is updated in place."""
    # For each (hash, transaction), the nodes that have returned it. A third party's transaction is used only once other
    # nodes have returned the same.
    claims: dict[tuple[str, str], set[str]] = {}
    for pick in picks:
        missing = [name for name, each in found.items() if each == _MISSING]
        if not missing:
            return
        node, response = await fetch(to_bytes({**call, "hashes": missing}), pick) or ("", b"")
        for name, transaction in zip(missing, _transactions(response), strict=False):
            nodes = claims.setdefault((name, transaction), set())
            nodes.add(node)
            if trust.confirms(nodes):
                found[name] = transaction
