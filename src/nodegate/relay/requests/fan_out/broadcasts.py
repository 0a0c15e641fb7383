"""Broadcasts: sends a transaction to several nodes at once, so that a hung or badly peered node cannot delay it."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any

from nodegate.haproxy.contract.decision import NO_ID, Decision, TrustNeed
from nodegate.haproxy.contract.headers import RESENT, TRUSTED_ONLY
from nodegate.model.node_errors import ErrorClass
from nodegate.model.trust import Trust
from nodegate.relay.fan_out import fan_out
from nodegate.relay.jsonrpc import OVER_BUDGET, result_of
from nodegate.relay.members import Members, MembersFile
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.reads import NodeClient
from nodegate.relay.requests.messages.bodies import CHUNK_BYTES, REQUEST_BYTES, HttpResponse, failure
from nodegate.relay.requests.messages.parsed import ParsedRequest, admitted
from nodegate.relay.requests.messages.responses import MISSING_RESPONSE
from nodegate.relay.requests.sending.sender import RESPONSE_HEADERS, Sender, trace_headers
from nodegate.relay.tasks import BackgroundTasks

MAX_ATTEMPTS_PER_NODE = 4
"""Limits a broadcast's attempts, as a multiple of the nodes that it should reach: for 3 nodes, at most 12 are tried."""


class Broadcasts:
    """Sends JSON-RPC transactions to several nodes. `path` is HAProxy's socket for calls to a specific node."""

    def __init__(self, path: Path, members: MembersFile) -> None:
        self._members = members
        self._socket_path = path
        self._reads: dict[str, NodeClient] = {}
        self._copies = BackgroundTasks()

    async def close(self) -> None:
        await self._copies.close()
        for reads in self._reads.values():
            await reads.session.close()

    async def handle(self, sender: Sender, request: ParsedRequest) -> None:
        """Send a transaction to as many nodes as the policy says.

        One copy is load balanced and charged like an ordinary call, and the others go to nodes that the relay chooses.
        The client gets the first success, but a chosen third party's counts only once other nodes confirm it. If no
        copy succeeds, the client gets the error of the load-balanced copy."""
        decision = admitted(request.decision, sender.request)
        body = request.body
        if (reads := self._reads.get(sender.pool)) is None:
            reads = self._reads[sender.pool] = NodeClient(sender.pool, self._socket_path)
        assert decision.allowed is not None
        nodes = decision.allowed.nodes
        accepted = asyncio.get_running_loop().create_future()
        # The transaction's copies may still be in flight after the client has its response, so their memory is
        # reserved separately.
        reservation = sender.reservation.budget.reserve(sender.reservation.client)
        reached: set[str] = set()
        if reservation.try_grow(len(body) + nodes * REQUEST_BYTES):
            members = self._members.of(sender.pool)
            trusted_only = decision.call.trust is TrustNeed.ONLY and bool(members.trust.owners)
            extra = trace_headers(sender.request) | ({TRUSTED_ONLY: TrustNeed.ONLY} if trusted_only else {})
            send = partial(reads.send, body, once=True, extra=extra)
            servers = _servers_for_copies(members, trusted_only=trusted_only)[: MAX_ATTEMPTS_PER_NODE * nodes]
            copies = self._copies.start(
                _send_copies(send, servers, decision.id, nodes, members.trust, accepted, reached)
            )
            copies.add_done_callback(lambda _: reservation.release())
        else:
            accepted.set_result(b"")
        own = asyncio.create_task(_send_as_client(sender, decision, body))
        try:
            await asyncio.wait((own, accepted), return_when=asyncio.FIRST_COMPLETED)
            is_first = own.done() and _is_accepted(own.result(), decision.id)
            response = own.result() if is_first else await accepted or await own
        finally:
            own.cancel()
        # The error "already known" may be caused by this very broadcast: a node may have gossiped the transaction, and
        # died before responding. So if a node's response is missing, send the transaction again, marked as a resend.
        # HAProxy then replaces that error with the transaction's hash.
        is_doubtful = "" in reached and _is_known(sender, response)
        if is_doubtful and (transaction := sender.guard.transaction(decision.call.method, body)):
            response = await _send_as_client(sender, decision.without_cost(), body, {RESENT: transaction})
        # Charge the API key once if any node has accepted the transaction. Normally the load-balanced copy carries the
        # charge, but that copy may have failed while a free one has succeeded.
        if _is_accepted(response, decision.id):
            sender.bill.replace(decision)
        if decision.id == NO_ID:
            return await sender.request.respond(HTTPStatus.OK, RESPONSE_HEADERS)
        return await sender.relay(
            HttpResponse(status=HTTPStatus.OK, headers=RESPONSE_HEADERS, body=response), decision.id
        )


def _servers_for_copies(members: Members, *, trusted_only: bool) -> list[str]:
    """Return the servers for a broadcast's copies in random order, but with trusted nodes first.

    Otherwise a volunteer could get more transactions by adding nodes."""
    nodes = members.first_tier(members.trust.trusted if trusted_only else members.servers)
    random.shuffle(nodes)
    nodes.sort(key=lambda node: not members.trust.is_trusted(node))
    return [members.servers[node] for node in nodes]


def _is_known(sender: Sender, response: bytes | bytearray) -> bool:
    error_class = sender.guard.classify(HTTPStatus.OK, bytes(response[:CHUNK_BYTES])).error_class
    return error_class in {ErrorClass.KNOWN, ErrorClass.MAYBE_KNOWN}


async def _send_as_client(
    sender: Sender, decision: Decision, body: bytes, headers: Mapping[str, str] | None = None
) -> bytes | bytearray:
    try:
        response = await sender.fetch(body, decision, headers)
    except OSError:
        response = failure(MISSING_RESPONSE)
    except OverBudget:
        response = failure(OVER_BUDGET)
    sender.bill.check(response.status, response.headers)
    return response.body


def _is_accepted(response: bytes | bytearray, call_id: str) -> bool:
    """Whether a node's response to a transaction has a result. Any error counts as not accepted, even "already known"
    from a node that got the transaction by gossip."""
    return call_id != NO_ID and len(response) <= CHUNK_BYTES and result_of(response, call_id) is not None


async def _send_copies(
    send: Callable[[str], Coroutine[Any, Any, tuple[str, bytes]]],
    servers: Sequence[str],
    call_id: str,
    nodes: int,
    trust: Trust,
    accepted: asyncio.Future[bytes],
    reached: set[str],
) -> None:
    """Send copies of a transaction to the servers in order, until `nodes` of them have responded.

    - `accepted`: receives the first successful response that is from a trusted node, or that other nodes confirm. It
      receives b"" if there is none.
    - `reached`: collects the ids of the nodes that have responded. An empty string is added if a copy's fate is
      unknown, because it got no response or only an unconfirmed success."""
    senders: dict[bytes, list[str]] = {}
    try:
        async with fan_out(send, servers, needed=lambda: nodes - len(reached - {""})) as responses:
            async for _, (node, response) in responses:
                reached.add(node)
                if not _is_accepted(response, call_id) or accepted.done():
                    continue
                senders.setdefault(response, []).append(node)
                if trust.confirms(senders[response]):
                    accepted.set_result(response)
                else:
                    reached.add("")
    finally:
        if not accepted.done():
            accepted.set_result(b"")
