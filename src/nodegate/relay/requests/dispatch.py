"""Dispatches requests that HAProxy cannot send to a node as they are: reads the whole body, runs the guard, and picks
`Sender.forward` (a large body or a refusal), `batches`, `block_ranges`, `broadcasts`, `rest_broadcasts`, `iri_transactions` or
`validators`."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any

from nodegate.common.model.bodies import MAX_UNSIZED_BODY_BYTES
from nodegate.common.offload import offload
from nodegate.haproxy.contract.decision import BatchCall, Decision, Outcome, Refusal, Route
from nodegate.haproxy.contract.errors import LARGE_BODY_ERRORS
from nodegate.haproxy.contract.headers import CACHED_CALLS, CLIENT, CLIENT_NETWORK, RATED, ROUTE
from nodegate.haproxy.contract.limits import MAX_PART_CALLS
from nodegate.haproxy.contract.paths import GUARD, Paths
from nodegate.haproxy.guard.library import Guard, refresh_keys
from nodegate.relay.http.client import Client
from nodegate.relay.http.messages import encode
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import parsed_size
from nodegate.relay.memory.budget import MemoryBudget, OverBudget
from nodegate.relay.memory.uploads import read_body
from nodegate.relay.requests.batches import group_by_cache, handle_batch
from nodegate.relay.requests.block_ranges import BlockRanges
from nodegate.relay.requests.bodies import REQUEST_BYTES, HttpResponse
from nodegate.relay.requests.broadcasts import Broadcasts
from nodegate.relay.requests.finality import FinalityTags
from nodegate.relay.requests.finalized import FinalizedRequests
from nodegate.relay.requests.iri_transactions import handle_get_trytes
from nodegate.relay.requests.large_batches import LargeBatches
from nodegate.relay.requests.quorum import handle_quorum_read
from nodegate.relay.requests.rest_broadcasts import RestBroadcasts
from nodegate.relay.requests.sender import RESPONSE_HEADERS, Sender, client_headers, heights_of
from nodegate.relay.requests.validators.handler import ValidatorRequests
from nodegate.relay.requests.validators.lane import RelayRefusal

_OWN_FORWARDING_HEADERS = re.compile(r"forwarded$|x-forwarded-|x-real-ip$", re.IGNORECASE)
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
    """Handles these requests. `gateway` is the client for HAProxy."""

    def __init__(self, paths: Paths, gateway: Client, budget: MemoryBudget) -> None:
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

    async def handle(self, request: Request) -> None:
        """Handle one request; HAProxy has already checked its Content-Length, if any. If no response is sent from
        here, HAProxy sends an error in the client's protocol."""
        with self._budget.reserve(request.headers[CLIENT_NETWORK]) as reservation:
            sender = Sender(self._gateway, request, reservation)
            try:
                return await self._read_and_dispatch(sender)
            except OverBudget:
                if request.has_started:
                    return None
            reservation.release()
            if request.method == "GET":
                decision = await self._validate(request, b"")
                # A block must not be lost to other clients' traffic.
                if decision.route is Route.VALIDATOR:
                    return await self._forward_admitted(sender, decision, b"")
            return await self._refuse(sender, "body-room")

    async def _read_and_dispatch(self, sender: Sender) -> None:
        request = sender.request
        await sender.reservation.grow(REQUEST_BYTES)
        try:
            max_bytes = request.content_length or MAX_UNSIZED_BODY_BYTES
            body = await read_body(request.content, sender.reservation, max_bytes)
        except TimeoutError:
            return await self._refuse(sender, "body-late")
        return await self._dispatch(sender, body)

    async def _dispatch(self, sender: Sender, body: bytes) -> None:
        request = sender.request
        decision, cache_hits = await self._validate(request, body), request.headers.get(CACHED_CALLS, "")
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
            await sender.reservation.grow(parsed_size(body))
            return await self._fan_out(sender, decision, body)
        if decision.refusal and not decision.is_batch:
            body = b""  # HAProxy needs the body only to refuse each call of a batch
        return await sender.forward(decision, body)

    async def _at_chosen_nodes(
        self, handle: Handler, sender: Sender, decision: Decision, body: bytes
    ) -> None:
        """Respond with the result of `handle`. If it has none, the request goes to a node like any other."""
        try:
            response = await handle(sender, decision, body)
        except RelayRefusal as error:
            return await sender.forward(decision.refused(error.refusal), b"")
        if response is not None:
            return await sender.relay(response)
        return await self._forward_admitted(sender, decision, body)

    async def _forward_admitted(self, sender: Sender, decision: Decision, body: bytes) -> None:
        admitted = decision.admitted(rates_counted=bool(sender.request.headers.get(RATED)))
        return await sender.forward(admitted, body)

    async def _fan_out(self, sender: Sender, decision: Decision, body: bytes) -> None:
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
                return await sender.request.respond(HTTPStatus.OK, RESPONSE_HEADERS)
        if decision.route is Route.FINALITY:
            return await self._finality.handle(sender, decision, body)
        return await self._ranges.handle(sender, decision, body)

    async def _parse_calls(self, sender: Sender, body: bytes) -> tuple[BatchCall, ...]:
        await sender.reservation.grow(parsed_size(body))
        guard, arguments = self._guard_for(sender.request)
        return await offload(len(body), guard.validate_calls, body=body, **arguments)

    async def _validate(self, request: Request, body: bytes) -> Decision:
        guard, arguments = self._guard_for(request)
        return await offload(
            len(body), guard.validate, request.method, encode(request.raw_path), body=body, **arguments
        )

    def _guard_for(self, request: Request) -> tuple[Guard, dict[str, Any]]:
        """The guard for a request, and its keyword arguments."""
        if "x-api-key" in request.headers:
            refresh_keys(self._api_keys)
        guard = self._guards.for_policy(request.headers[ROUTE].rpartition("/")[2])
        headers = [
            (name, encode(value))
            for name, value in client_headers(request)
            if not _OWN_FORWARDING_HEADERS.match(name)
        ]
        return guard, {"headers": headers, "heights": heights_of(request), "peer": request.headers[CLIENT]}

    async def _refuse(self, sender: Sender, rule: str) -> None:
        """Have HAProxy refuse a request whose body could not be read completely."""
        status, code, reason = LARGE_BODY_ERRORS[rule]
        refusal = Refusal(rule=rule, status=status, code=code, reason=reason)
        decision = await self._validate(sender.request, b"")
        await sender.forward(decision.refused(refusal), b"")
