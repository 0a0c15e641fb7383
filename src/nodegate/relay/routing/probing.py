"""Sends the relay's own requests to nodes for a routing decision, such as probes for a block."""

from __future__ import annotations

import random
from collections.abc import Mapping
from http import HTTPStatus
from typing import NamedTuple

from msgspec.structs import replace

from nodegate.haproxy.contract.headers import BALANCED, CLIENT, SERVER
from nodegate.model.node_errors import ErrorClass
from nodegate.relay.routing import snapshots
from nodegate.relay.routing.context import OwnNode, RoutingContext
from nodegate.relay.routing.ports import NodeRequest, Response
from nodegate.relay.routing.probes import block_requests, evidence_in, form_headers
from nodegate.relay.routing.recent import PROBE_INTERVAL

PROBE_TIMEOUT = 1.0

MAX_READ_ATTEMPTS = 3
"""Attempts at one of the relay's own reads from a node. One failure must not mark the node as unreachable, because it
may be the only one with a block that a client has seen."""


class ProbeResult(NamedTuple):
    """The result of asking a node for a block."""

    height: int | None = None
    """The block's height; None if the node has not returned the block."""
    body: bytes | None = None
    """The body of the node's response; None if the node has not responded."""


async def ask(
    ctx: RoutingContext, server: str, height: int | None = None, timeout: float = PROBE_TIMEOUT
) -> ProbeResult:
    """Ask a node for a block, by default its head, and report the response to the guard."""
    asked, _ = await _ask(ctx, {SERVER: server}, height, timeout)
    return asked


async def probe(ctx: RoutingContext, server: str, height: int | None) -> bool:
    """Ask a node for the block at `height`, and return True if it has that block. Return False without asking if
    the same probe was sent within `PROBE_INTERVAL`."""
    probes = ctx.recent.probes
    key = (ctx.referral.pool, server)
    now = ctx.gateway.now()
    if (last := probes.get(key)) and last[0] == height and now - last[1] < PROBE_INTERVAL:
        return False
    probes[key] = (height, now)
    return (await ask(ctx, server, height)).height == height


async def find_own_node(ctx: RoutingContext) -> None:
    """In a pool with third parties, find the client's sticky node and store it in `own`. It is normally the only
    third party that may serve the request.

    To find it, the relay sends a request for the head with the client's session key, and sees which node
    responds."""
    if not ctx.record.text.has_third_parties or ctx.referral.pinned or ctx.own:
        return
    client = ctx.referral.affinity or str(random.getrandbits(30))
    asked, response = await _ask(ctx, {CLIENT: client}, None, PROBE_TIMEOUT)
    if response:
        ctx.own = OwnNode(response.server_id, asked.height or 0, response.server)


async def balanced_node(ctx: RoutingContext) -> OwnNode | None:
    """Find the node to which load balancing sends the client; None if unknown. This ignores the temporary
    redirection of a client to the node that received its last transaction."""
    client = {CLIENT: ctx.referral.affinity or str(ctx.turn), BALANCED: "1"}
    asked, response = await _ask(ctx, client, None, PROBE_TIMEOUT)
    if response is None:
        # Some kinds of node have no request for the head. Send a dummy request instead: HAProxy names the
        # responding node even if the response is an error.
        request = NodeRequest(body=b"{}", headers=form_headers(ctx.referral))
        response = await ctx.gateway.call(ctx.referral.pool, request, client, PROBE_TIMEOUT)
    if response is None or not response.server:
        return None
    return OwnNode(response.server_id, asked.height or 0, response.server)


async def read(
    ctx: RoutingContext, node: Mapping[str, str], request: NodeRequest, timeout: float
) -> Response | None:
    """Send a cheap read, with retries, to the node that the headers in `node` select. Return None if no attempt
    gets a response. If the headers name a specific server, it is then reported to the guard as unreachable."""
    pool = ctx.referral.pool
    deadline = ctx.gateway.now() + timeout / 2
    response = None
    for _ in range(MAX_READ_ATTEMPTS):
        response = await ctx.gateway.call(pool, request, node, timeout)
        if response and not _is_from(node, request, response):
            response = None
        if (response and not is_internal_error(ctx, response)) or ctx.gateway.now() > deadline:
            break
    if response is None and SERVER in node:
        await snapshots.report_unreachable(ctx, node[SERVER])
    return response


def is_internal_error(ctx: RoutingContext, response: Response) -> bool:
    found = ctx.gateway.classify(ctx.referral.pool, response.status, response.body or b"")
    return found.error_class is ErrorClass.INTERNAL


async def _ask(
    ctx: RoutingContext, node: Mapping[str, str], height: int | None, timeout: float
) -> tuple[ProbeResult, Response | None]:
    requests, name, evidence = block_requests(ctx.referral, height)
    response = None
    for request in requests:
        started = ctx.record.text.stamp
        if (response := await read(ctx, node, request, timeout)) is None:
            return ProbeResult(), None
        ctx.keep_in_record([response.server])
        learn = f"{response.server_id}|{response.server}|{started}|{evidence}|{name}"
        record = await snapshots.read_record(
            ctx, replace(snapshots.query_of(ctx), learn=learn, text=evidence_in(response, name))
        )
        if record.text.learned is not None:
            return ProbeResult(record.text.learned, response.body), response
    return ProbeResult(None, response and response.body), response


def _is_from(node: Mapping[str, str], request: NodeRequest, response: Response) -> bool:
    """True if the response comes from the requested node, and not from the gateway itself or a node to which HAProxy
    has failed over."""
    is_clients_error = HTTPStatus.BAD_REQUEST <= response.status < HTTPStatus.INTERNAL_SERVER_ERROR
    has_responded = response.status == HTTPStatus.OK or (request.target != "/" and is_clients_error)
    return has_responded and bool(response.server) and node.get(SERVER, response.server) == response.server
