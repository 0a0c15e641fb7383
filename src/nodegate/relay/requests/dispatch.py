"""The relay's entry point for HTTP requests that HAProxy cannot send to a node as they are. It reads the body, and runs
the handler that the guard has chosen, such as batch splitting or a quorum read."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from http import HTTPStatus

from msgspec.structs import replace

from nodegate.haproxy.contract.decision import Decision, Refusal, Route
from nodegate.haproxy.contract.errors import LARGE_BODY_ERRORS
from nodegate.haproxy.contract.headers import CACHED_CALLS, CLIENT_NETWORK, FILL, SIZED
from nodegate.haproxy.contract.limits import MAX_BUFFERED_BODY_BYTES, MAX_PART_CALLS
from nodegate.haproxy.contract.paths import Paths
from nodegate.model.bodies import MAX_UNSIZED_BODY_BYTES
from nodegate.relay.billing import Bill
from nodegate.relay.http.client import Client
from nodegate.relay.http.server import Request
from nodegate.relay.http.sized import SPOOL_BYTES, SizedRequest
from nodegate.relay.jsonrpc import parse_batch, parse_call, parsed_size
from nodegate.relay.memory.budget import MemoryBudget, OverBudget
from nodegate.relay.memory.uploads import read_body
from nodegate.relay.requests.batches.large import LargeBatches
from nodegate.relay.requests.batches.splitting import Batches
from nodegate.relay.requests.caching.access import for_nodes
from nodegate.relay.requests.caching.handler import FinalizedRequests
from nodegate.relay.requests.calls.block_tags import FinalityTags
from nodegate.relay.requests.calls.range_splitting import BlockRanges
from nodegate.relay.requests.calls.url_calls import handle_url_call
from nodegate.relay.requests.fan_out.broadcasts import Broadcasts
from nodegate.relay.requests.fan_out.quorum import handle_quorum_read
from nodegate.relay.requests.fan_out.rest_broadcasts import RestBroadcasts
from nodegate.relay.requests.messages.bodies import REQUEST_BYTES, HttpResponse
from nodegate.relay.requests.messages.parsed import ParsedRequest, admitted
from nodegate.relay.requests.sending.chosen_nodes import Lanes
from nodegate.relay.requests.sending.lane import RelayRefusal
from nodegate.relay.requests.sending.sender import RESPONSE_HEADERS, Sender
from nodegate.relay.requests.sending.validation import Validator, attached_decision

Handler = Callable[[Sender, ParsedRequest], Awaitable[None]]

RestHandler = Callable[[Sender, Decision, bytes], Awaitable[HttpResponse | None]]

_PARSED_ROUTES = frozenset({Route.FINALIZED, Route.BLOCK_RANGE, Route.FINALITY, Route.QUORUM})
"""The types of request whose JSON is parsed before their handler runs, because it needs the calls' arguments."""

_MAX_REFUSED_VALUES = 100_000
"""The most JSON values in a refused batch that still gets one error for each call.

A larger batch gets a single error, because building so many would stall a thread of HAProxy."""

_SMALL_BODY_BYTES = 512
"""The largest request body for which no extra memory is reserved. The fixed reservation of every request covers such a
body and its parsed form."""


class Dispatcher:
    """Passes each request to the handler that the guard has chosen for it, such as batch splitting or a quorum read.

    `gateway` is the HTTP client with which the handlers send their calls through HAProxy. The chains add to `handlers`."""

    def __init__(self, paths: Paths, gateway: Client, budget: MemoryBudget) -> None:
        self._budget = budget
        self._spool_budget = MemoryBudget(SPOOL_BYTES)
        self._directory = paths.directory
        self._gateway = gateway
        self._validator = Validator(paths)
        self.guards = self._validator.guards
        ranges = BlockRanges()
        finality = self._finality = FinalityTags(paths.reads_socket)
        self._finalized = FinalizedRequests(paths, self._validator, ranges)
        self.confirm_backlog = self._finalized.confirm_backlog
        batches = Batches(gateway, self._validator, self._finalized, ranges, finality)
        members = self.guards.members
        self.lanes = Lanes(paths.reads_socket)
        self._broadcasts = Broadcasts(paths.reads_socket, members)
        self._rest_broadcasts = RestBroadcasts(self.lanes)
        self.handlers: dict[Route, Handler] = {
            Route.NODE: _forward,
            Route.BATCH: batches.handle,
            Route.LARGE_BATCH: LargeBatches(self._validator, batches).handle,
            Route.FINALIZED: self._finalized.handle,
            Route.BLOCK_RANGE: ranges.handle,
            Route.FINALITY: finality.handle,
            Route.QUORUM: partial(handle_quorum_read, paths.reads_socket, self.lanes, members),
            Route.BROADCAST: self._broadcasts.handle,
            Route.NOTIFICATION: _notify,
            Route.URL_CALL: partial(handle_url_call, self._validator),
            Route.REST_BROADCAST: partial(at_chosen_nodes, self._rest_broadcasts.handle),
        }

    async def close(self) -> None:
        self._finality.close()
        for handler in (self._broadcasts, self._rest_broadcasts, self._finalized, self.lanes):
            await handler.close()

    async def handle(self, request: Request) -> None:
        """Serve one request that HAProxy has passed to the relay. HAProxy has already checked its
        Content-Length, if any.

        If this ends without a response, HAProxy sends the client an error in the client's protocol."""
        client = request.headers[CLIENT_NETWORK]
        with (
            self._budget.reserve(client) as reservation,
            Bill.of(request.headers) as bill,
            ExitStack() as files,
        ):
            request.before_write = bill.commit
            if SIZED in request.headers:
                request = SizedRequest(request, self._directory, self._spool_budget.reserve(client), files)
            sender = Sender(self._gateway, request, reservation, self.guards, bill, self.lanes)
            try:
                return await self._dispatch(sender)
            except OverBudget:
                if request.has_started:
                    return None
            reservation.release()
            if request.method == "GET":
                decision = await self._validator.validate(request, b"")
                # The memory budget is exhausted. A validator's request is forwarded to one node instead of being
                # refused, so that the validator does not miss its block.
                if decision.route is Route.VALIDATOR:
                    return await sender.forward(admitted(decision, request), b"")
            return await self._refuse(sender, "body-room")

    async def _dispatch(self, sender: Sender) -> None:
        request = sender.request
        attached = attached_decision(request)
        if attached is not None and _is_held(request, attached):
            return await _hold(sender, attached)
        await sender.reservation.grow(REQUEST_BYTES)
        body = request.content.read_if_complete(_SMALL_BODY_BYTES)
        if body is None:
            try:
                max_bytes = request.content_length or MAX_UNSIZED_BODY_BYTES
                body = await read_body(request.content, sender.reservation, max_bytes)
            except TimeoutError:
                return await self._refuse(sender, "body-late")
        if attached is not None and attached.route is Route.NODE:
            return await sender.forward(for_nodes(attached, sender, body).as_already_counted(), body)
        decision = attached or await self._validator.validate(request, body)
        if _needs_splitting(request, decision):
            decision = replace(decision, route=Route.BATCH)
        calls = []
        if decision.route in _PARSED_ROUTES and request.method == "POST":
            if len(body) > _SMALL_BODY_BYTES:
                await sender.reservation.grow(parsed_size(body))
            calls = parse_batch(body) if decision.is_batch else [parse_call(body)]
        return await self.handlers[decision.route](sender, ParsedRequest(decision, body, calls))

    async def _refuse(self, sender: Sender, rule: str) -> None:
        """Have HAProxy refuse a request whose body could not be read completely. `rule` names the reason, and selects
        the error for the client."""
        status, code, reason = LARGE_BODY_ERRORS[rule]
        refusal = Refusal(rule=rule, status=status, code=code, reason=reason)
        decision = await self._validator.validate(sender.request, b"")
        await sender.forward(decision.refused(refusal), b"")


def _is_held(request: Request, attached: Decision) -> bool:
    """Whether a request is served without the memory budget: a read with a large result, or a small call with
    `prefer_trusted`. Such a call is the only one for a node that HAProxy hands over with a decision."""
    if attached.route is Route.NODE and 0 < (request.content_length or 0) <= MAX_BUFFERED_BODY_BYTES:
        return True
    return attached.route is Route.HELD or FILL in request.headers


def _needs_splitting(request: Request, decision: Decision) -> bool:
    """Whether to split a batch although the guard allows it as a whole. It is split if the head cache has some of its
    calls. It is also split if it uses the persistent cache, and its misses could exceed a node's limit on batch
    size."""
    if decision.allowed is None:
        return False
    if request.headers.get(CACHED_CALLS):
        return True
    return decision.route is Route.FINALIZED and decision.allowed.batch_size > MAX_PART_CALLS


async def _forward(sender: Sender, request: ParsedRequest) -> None:
    """Send a request that was too large for HAProxy to validate back to HAProxy, with the guard's decision. HAProxy
    then passes it to a node, or refuses it."""
    body = request.body
    # A refused request goes back to HAProxy without its body. The exception is a batch of moderate size, from which
    # HAProxy builds one error for each call.
    if request.decision.refusal and (not request.decision.is_batch or body.count(b",") > _MAX_REFUSED_VALUES):
        body = b""
    await sender.forward(request.decision, body)


async def _hold(sender: Sender, decision: Decision) -> None:
    """Forward a request unchanged, and buffer its large response, so that it can be retried if the node fails halfway.

    These are ordinary calls, so they are served even if the memory budget is exhausted. HAProxy bounds their
    number and size instead."""
    body = b""
    while chunk := await sender.request.content.readany():
        body += chunk
    # Rewrite the guard's decision so that HAProxy now sends the request to a node, and does not count it twice. For a
    # miss of the head cache, which has the header `FILL`, HAProxy has already rewritten the decision.
    if FILL not in sender.request.headers:
        decision = for_nodes(decision, sender, body).as_already_counted()
    await sender.forward(decision, body, cached=True)


async def _notify(sender: Sender, request: ParsedRequest) -> None:
    """Send a JSON-RPC notification to a node, and give the client an empty response."""
    with await sender.send(request.body, admitted(request.decision, sender.request)) as response:
        sender.bill.check(response.status, response.headers)
        await sender.request.respond(HTTPStatus.OK, RESPONSE_HEADERS)


async def at_chosen_nodes(handle: RestHandler, sender: Sender, request: ParsedRequest) -> None:
    """Run a handler that chooses its own nodes, and relay its response.

    If the handler returns None, the request is load balanced like any other."""
    try:
        response = await handle(sender, request.decision, request.body)
    except RelayRefusal as error:
        return await sender.forward(request.decision.refused(error.refusal), b"")
    if response is None:
        return await sender.forward(admitted(request.decision, sender.request), request.body)
    return await sender.relay(response)
