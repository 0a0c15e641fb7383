"""Dispatches requests that HAProxy cannot send to a node as they are: reads the whole body, runs the guard, and picks
`forwarding` (a large body or a refusal), `batches`, `block_ranges`, `broadcasts`, `rest_broadcasts`, `iri_transactions` or
`validators`."""

from __future__ import annotations

import logging
import re
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web

from nodegate.common.model.bodies import MAX_UNSIZED_BODY_BYTES
from nodegate.common.offload import offload
from nodegate.haproxy.contract.decision import BatchCall, Decision, Outcome, Refusal, Route
from nodegate.haproxy.contract.errors import LARGE_BODY_ERRORS
from nodegate.haproxy.contract.headers import CACHED_CALLS, CLIENT, CLIENT_KEY, RATED, ROUTE
from nodegate.haproxy.contract.limits import MAX_PART_CALLS
from nodegate.haproxy.contract.paths import GUARD, Paths
from nodegate.haproxy.guard.library import Guard, refresh_keys
from nodegate.relay.jsonrpc import parsed_size
from nodegate.relay.memory.budget import MemoryBudget, OverBudget, Reservation
from nodegate.relay.memory.uploads import read_body
from nodegate.relay.requests.batches import group_by_cache, handle_batch
from nodegate.relay.requests.block_ranges import BlockRanges
from nodegate.relay.requests.broadcasts import Broadcasts
from nodegate.relay.requests.finality import FinalityTags
from nodegate.relay.requests.finalized import FinalizedRequests
from nodegate.relay.requests.forwarding import NoResponse, client_headers, forward, target
from nodegate.relay.requests.iri_transactions import handle_get_trytes
from nodegate.relay.requests.large_batches import LargeBatches
from nodegate.relay.requests.quorum import handle_quorum_read
from nodegate.relay.requests.responses import REQUEST_BYTES, HttpResponse
from nodegate.relay.requests.rest_broadcasts import RestBroadcasts
from nodegate.relay.requests.sender import RESPONSE_HEADERS, Sender, heights_of
from nodegate.relay.requests.validators.handler import ValidatorRequests
from nodegate.relay.requests.validators.lane import RelayRefusal

log = logging.getLogger("nodegate.subscriptions")

_OWN_FORWARDING_HEADERS = re.compile(rb"forwarded$|x-forwarded-|x-real-ip$", re.IGNORECASE)
"""HAProxy has removed the client's, or set these itself for service routes. So they are no sign of a proxy: `Via` is."""

Handler = Callable[[Sender, Decision, bytes], Awaitable[HttpResponse | None]]


class Guards:
    """The active policies, loaded from `file`: HAProxy's startup map, which the daemon rewrites on each change."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._read_at = 0
        self._entries: dict[str, str] = {}
        self._guards: dict[str, tuple[str, Guard]] = {}

    def for_policy(self, policy: str) -> Guard:
        """The guard for the named policy. Raises OSError, InvalidPolicy, and KeyError if there is no such policy."""
        if (modified := self._file.stat().st_mtime_ns) != self._read_at:
            lines = self._file.read_text(encoding="utf-8").splitlines()
            self._entries = {key: text for key, _, text in (line.partition(" ") for line in lines)}
            self._read_at = modified
        pointer = self._entries[policy]
        loaded, guard = self._guards.get(policy, ("", None))
        if guard is None or loaded != pointer:
            version, count = pointer.split(" ")
            parts = (self._entries[f"{policy}/{version}/{number}"] for number in range(int(count)))
            guard = Guard(policy, parts)
            self._guards[policy] = pointer, guard
        return guard


class Dispatcher:
    """Handles these requests. `gateway` opens a new connection to HAProxy for each call."""

    def __init__(self, paths: Paths, gateway: aiohttp.ClientSession, budget: MemoryBudget) -> None:
        self._socket_path = str(paths.calls_socket)
        self._reads_socket = paths.reads_socket
        self._guards = Guards(paths.map_file(GUARD))
        self._api_keys = paths.api_keys
        self._budget = budget
        self._gateway = gateway
        self._ranges = BlockRanges()
        self._finality = FinalityTags()
        self._finalized = FinalizedRequests(paths, gateway, self._ranges)
        self._batches = LargeBatches()
        self._broadcasts = Broadcasts(paths.reads_socket)
        self._rest_broadcasts = RestBroadcasts(gateway)
        self._validators = ValidatorRequests(paths.directory.parent, gateway)

    async def close(self) -> None:
        await self._broadcasts.close()
        self._rest_broadcasts.close()
        await self._finalized.close()
        await self._validators.close()

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handle one request; HAProxy has already checked its Content-Length, if any. If no response is sent from
        here, HAProxy sends an error in the client's protocol."""
        try:
            return await self._read_and_dispatch(request)
        except ConnectionError:  # the client has left, or a node has failed halfway
            return NoResponse()
        except Exception:
            log.exception("failed to handle a relayed request")
            return NoResponse()

    async def _read_and_dispatch(self, request: web.BaseRequest) -> web.StreamResponse:
        try:
            with self._budget.reserve(request.headers[CLIENT_KEY]) as reservation:
                await reservation.grow(REQUEST_BYTES)
                try:
                    max_bytes = request.content_length or MAX_UNSIZED_BODY_BYTES
                    body = await read_body(request, reservation, max_bytes)
                except TimeoutError:
                    return await self._refuse(request, "body-late")
                return await self._dispatch(request, body, reservation)
        except OverBudget:
            if request.method == "GET":
                decision = await self._validate(request, b"")
                # A block must not be lost to other clients' traffic.
                if decision.route is Route.VALIDATOR:
                    return await self._forward_admitted(request, decision, b"")
            return await self._refuse(request, "body-room")

    async def _dispatch(
        self, request: web.BaseRequest, body: bytes, reservation: Reservation
    ) -> web.StreamResponse:
        decision, cache_hits = await self._validate(request, body), request.headers.get(CACHED_CALLS, "")
        sender = Sender(self._gateway, request, reservation)
        if decision.route is Route.BATCH or (decision.allowed and cache_hits):
            calls = await self._parse_calls(sender, body)
            if decision.allowed:
                calls = group_by_cache(calls, cache_hits)
            return await handle_batch(sender, calls, partial(self._validate, request))
        if decision.allowed and decision.allowed.batch_size > MAX_PART_CALLS:
            parse = partial(self._parse_calls, sender, body)
            return await self._batches.handle(sender, decision, body, parse, partial(self._validate, request))
        if decision.route is Route.VALIDATOR:
            return await self._at_chosen_nodes(self._validators.handle, sender, decision, body)
        if decision.route is Route.REST_BROADCAST:
            return await self._at_chosen_nodes(self._rest_broadcasts.handle, sender, decision, body)
        if decision.route is Route.FINALIZED:
            return await self._finalized.handle(sender, decision, body, partial(self._validate, request))
        if decision.outcome is Outcome.FAN_OUT:
            await reservation.grow(parsed_size(body))
            return await self._fan_out(sender, decision, body)
        if decision.refusal and not decision.is_batch:
            body = b""  # HAProxy needs the body only to refuse each call of a batch
        return await forward(request, self._socket_path, decision, body)

    async def _at_chosen_nodes(
        self, handle: Handler, sender: Sender, decision: Decision, body: bytes
    ) -> web.StreamResponse:
        """Respond with the result of `handle`. If it has none, the request goes to a node like any other."""
        try:
            response = await handle(sender, decision, body)
        except RelayRefusal as error:
            return await forward(sender.request, self._socket_path, decision.refused(error.refusal), b"")
        if response is not None:
            return await sender.relay(response)
        return await self._forward_admitted(sender.request, decision, body)

    async def _forward_admitted(
        self, request: web.BaseRequest, decision: Decision, body: bytes
    ) -> web.StreamResponse:
        admitted = decision.admitted(rates_counted=bool(request.headers.get(RATED)))
        return await forward(request, self._socket_path, admitted, body)

    async def _fan_out(self, sender: Sender, decision: Decision, body: bytes) -> web.StreamResponse:
        """Handle a call that HAProxy has admitted, and that may need several nodes or expects no response."""
        decision = decision.admitted(rates_counted=bool(sender.request.headers.get(RATED)))
        if decision.route is Route.QUORUM:
            return await handle_quorum_read(sender, decision, body, self._reads_socket)
        if decision.route is Route.IRI_TRANSACTIONS:
            return await handle_get_trytes(sender, decision, body)
        if decision.route is Route.BROADCAST:
            return await self._broadcasts.handle(sender, decision, body)
        if decision.route is Route.NOTIFICATION:
            async with sender.send(body, decision):
                return web.Response(headers=RESPONSE_HEADERS)
        if decision.route is Route.FINALITY:
            return await self._finality.handle(sender, decision, body)
        return await self._ranges.handle(sender, decision, body)

    async def _parse_calls(self, sender: Sender, body: bytes) -> tuple[BatchCall, ...]:
        await sender.reservation.grow(parsed_size(body))
        guard, arguments = self._guard_for(sender.request)
        return await offload(len(body), guard.validate_calls, body=body, **arguments)

    async def _validate(self, request: web.BaseRequest, body: bytes) -> Decision:
        guard, arguments = self._guard_for(request)
        return await offload(
            len(body), guard.validate, request.method, target(request), body=body, **arguments
        )

    def _guard_for(self, request: web.BaseRequest) -> tuple[Guard, dict[str, Any]]:
        """The guard for a request, and its keyword arguments."""
        if "x-api-key" in request.headers:
            refresh_keys(self._api_keys)
        guard = self._guards.for_policy(request.headers[ROUTE].rpartition("/")[2])
        headers = [
            (name.decode("latin-1"), value)
            for name, value in client_headers(request)
            if not _OWN_FORWARDING_HEADERS.match(name)
        ]
        return guard, {"headers": headers, "heights": heights_of(request), "peer": request.headers[CLIENT]}

    async def _refuse(self, request: web.BaseRequest, rule: str) -> web.StreamResponse:
        """Have HAProxy refuse a request whose body could not be read completely."""
        status, code, reason = LARGE_BODY_ERRORS[rule]
        refusal = Refusal(rule=rule, status=status, code=code, reason=reason)
        return await forward(
            request, self._socket_path, (await self._validate(request, b"")).refused(refusal), b""
        )
