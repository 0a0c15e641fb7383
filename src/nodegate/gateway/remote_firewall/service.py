"""The remote firewall's server: bans the clients that nodes submit, on a separate listener."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from ipaddress import IPv6Address, ip_address

from fastapi import APIRouter, FastAPI, Request
from starlette.types import ASGIApp, Receive, Scope, Send

from nodegate.common.addresses import split_host_port
from nodegate.common.errors import BadDocument, Malformed, Refused
from nodegate.common.listener import bind_listener
from nodegate.common.model import Instant
from nodegate.common.model.clients import is_key_client
from nodegate.common.ports import system_clock
from nodegate.context import GatewayContext
from nodegate.gateway.remote_firewall.rules import (
    BlockAddress,
    BlockAddresses,
    Blocked,
    Exempt,
    Spared,
    sender,
)
from nodegate.haproxy.runtime.tables import Ban, client_network
from nodegate.monitoring.telemetry.events import Kind, event
from nodegate.web.api import errors
from nodegate.web.api.bodies import StrictRoute
from nodegate.web.api.listen import PUBLIC_SERVER, serve
from nodegate.web.api.middleware import MAX_BODY_BYTES, body_too_large, buffer_body

log = logging.getLogger("nodegate.remote_firewall")

REPORT_INTERVAL = 3600.0
"""Seconds before the same refused request to block a client is reported again. A node repeats that request each time
the client calls it."""
MAX_REPORTS = 100
"""Once this many refusals were reported within `REPORT_INTERVAL`, unauthorised senders are no longer reported, so that
they cannot flood the event log."""
EXPIRY_TOLERANCE = 1.0
"""An existing ban is kept if it expires at most this many seconds earlier than requested."""


class RemoteFirewall:
    """The API through which nodes ban clients and list the bans. In its methods, `source` is the IP address from which
    a request came, and `own` the gateway's address at which it arrived."""

    def __init__(self, context: GatewayContext) -> None:
        self._context = context
        self._settings = context.settings.remote_firewall
        self._reported: dict[str, Instant] = {}
        self._lock = asyncio.Lock()
        """Serialises bans, because two concurrent requests could otherwise both pass the `max_blocks` check."""

    def authorize(self, source: str, port: int | None = None) -> str:
        """Return the id of the node at the IP address `source`, or the address itself if it is in an allowed network.
        Any other sender is reported to operators, and raises Refused."""
        try:
            return sender(source, port, self._context.snapshot(), self._settings)
        except Refused as error:
            if len(self._reported) < MAX_REPORTS:
                self._report(source, str(error))
            raise

    async def block(self, source: str, own: str, wanted: BlockAddresses) -> Blocked:
        """Ban the clients, never shortening an existing ban.

        Raises BadDocument for an invalid address, before banning anyone; Refused if the node has too many bans or no
        pool has a policy; Unavailable."""
        clients = [_client(item, index) for index, item in enumerate(wanted.addresses)]
        node = self.authorize(source, wanted.addresses[0].destination_port if wanted.addresses else None)
        exempt = self._exempt(own)
        snapshot = self._context.snapshot()
        spared = {client: why for client in clients if (why := exempt.why(client, snapshot)) is not None}
        for client, why in spared.items():
            self._report(node, f"{node} wants to block {client}, but {why}", why)
        seconds = {
            client: min(item.ttl, self._settings.max_ttl)
            for client, item in zip(clients, wanted.addresses, strict=True)
            if client not in spared
        }
        async with self._lock:
            await self._ban(node, seconds)
        return Blocked(
            blocked=tuple(seconds),
            spared=tuple(Spared(client=client, why=why) for client, why in spared.items()),
        )

    async def listed(self) -> BlockAddresses:
        bans = (await self._context.firewall.refusals()).bans
        now = system_clock(self._context.clock).now()
        _, port = split_host_port(self._context.settings.gateway.listen[0])
        return BlockAddresses(
            addresses=tuple(
                BlockAddress(
                    source_address=ban.client, destination_port=port, ttl=max(1, round(ban.until - now))
                )
                for ban in bans
                if not is_key_client(ban.client)
            )
        )

    async def _ban(self, node: str, seconds: Mapping[str, float]) -> None:
        now = system_clock(self._context.clock).now()
        bans = {ban.client: ban for ban in (await self._context.firewall.refusals()).bans}
        for client, span in seconds.items():
            if span > 0 and (client not in bans or bans[client].until < now + span - EXPIRY_TOLERANCE):
                self._check_limit(node, client, bans)
                # When a node extends an operator's ban, keep it an operator's ban. A node's ban would not apply to
                # clients with API keys.
                is_operators = client in bans and bans[client].is_by_operator
                bans[client] = await self._context.firewall.ban(
                    client, span, node=None if is_operators else node
                )
                log.info("%s is banned for %g s, because %s blocks it", client, span, node)

    def _check_limit(self, node: str, client: str, bans: dict[str, Ban]) -> None:
        """Raise Refused if the node has reached `max_blocks`."""
        held = sum(ban.node == node for ban in bans.values() if ban.client != client)
        if held >= self._settings.max_blocks:
            message = f"{node} has {held} clients blocked, and remote_firewall.max_blocks allows no more"
            self._report(node, message, "max_blocks")
            raise Refused(message)

    def _exempt(self, own: str) -> Exempt:
        context = self._context
        rules = [each.loaded.policy.client for each in context.policies.in_use()]
        return Exempt(
            gateways={own, *(row.address for row in context.gateways().gateways)},
            trusted=[network for rule in rules for network in rule.trusted],
            proxies=[
                *(network for rule in rules for network in rule.trusted_proxies),
                *context.settings.fabio.trusted_proxies,
                *context.settings.gateway.trusted_proxies,
                *context.settings.gateway.proxy_protocol,
            ],
        )

    def _report(self, who: str, text: str, why: str = "") -> None:
        """Report a refused block to operators, at most once per `REPORT_INTERVAL`."""
        now = self._context.clock.now()
        key = f"{who} {why}"
        self._reported = {known: at for known, at in self._reported.items() if now - at < REPORT_INTERVAL}
        if key in self._reported:
            return
        self._reported[key] = now
        log.warning("%s", text)
        self._context.alerting.emit(event(now, Kind.BLOCK_REFUSED, "gateway", text, source=who))


def _client(item: BlockAddress, index: int) -> str:
    try:
        return client_network(item.source_address)
    except Malformed as error:
        raise BadDocument.at("request", str(error), key=f"addresses[{index}].source_address") from error


@contextmanager
def remote_firewall_jobs(
    context: GatewayContext, address: str
) -> Iterator[Mapping[str, Callable[[], Awaitable[None]]]]:
    """Bind the remote firewall's listener to `address`, and yield `{name: job}` with the background job that serves it.
    Raises Conflict if the address is in use."""
    app = create_app(RemoteFirewall(context))
    with bind_listener(address, key="remote_firewall.listen", advice="choose another address") as listener:
        yield {"remote firewall": lambda: serve(app, listener, **PUBLIC_SERVER)}


def create_app(firewall: RemoteFirewall) -> FastAPI:
    router = APIRouter(route_class=StrictRoute)

    @router.post("/block_addresses", status_code=201)
    async def block_addresses(request: Request, wanted: BlockAddresses) -> Blocked:
        return await firewall.block(
            _address(request.scope, "client"), _address(request.scope, "server"), wanted
        )

    @router.get("/list_addresses")
    async def list_addresses() -> BlockAddresses:
        return await firewall.listed()

    app = FastAPI(openapi_url=None, docs_url=None, redoc_url=None)
    errors.install(app)
    app.include_router(router)
    app.add_middleware(NodesOnly, firewall=firewall)
    return app


class NodesOnly:
    """Refuses unauthorised senders before reading the request body."""

    def __init__(self, app: ASGIApp, *, firewall: RemoteFirewall) -> None:
        self._app = app
        self._firewall = firewall

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            self._firewall.authorize(_address(scope, "client"))
        except Refused as error:
            refusal = errors.error_response(error.code, str(error), headers={"Connection": "close"})
            await refusal(scope, receive, send)
            return
        whole = await buffer_body(receive, MAX_BODY_BYTES)
        await (body_too_large(MAX_BODY_BYTES) if whole is None else self._app)(scope, whole or receive, send)


def _address(scope: Scope, end: str) -> str:
    """The IP address of the connection's `client` or `server`; an IPv4-mapped address is returned as IPv4."""
    address = ip_address(scope[end][0])
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return str(mapped or address)
