"""Bans the clients that nodes hand in, at a listener of its own."""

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
from nodegate.common.model import Instant
from nodegate.context import GatewayContext
from nodegate.gateway.remote_firewall.rules import (
    BlockAddress,
    BlockAddresses,
    Blocked,
    Exempt,
    Spared,
    sender,
)
from nodegate.haproxy.runtime.tables import Ban, client_key
from nodegate.monitoring.telemetry.events import Kind, event
from nodegate.web.api import errors
from nodegate.web.api.bodies import StrictRoute
from nodegate.web.api.guard import MAX_BODY, too_long, with_whole_body
from nodegate.web.api.listen import PUBLIC_SERVER, bound, serve

log = logging.getLogger("nodegate.remote_firewall")

REPEAT = 3600.0
"""Seconds after which a wish that is not obeyed is reported again: a node repeats it with each request of the client."""
MOST_REPORTS = 100
"""Reports within that time after which those of strangers end: they must not fill the event log."""
AS_GOOD = 1.0
"""Seconds by which a ban may end earlier than a node wants, and stays as it is."""


class RemoteFirewall:
    """What nodes may ask. `source` is the IP address that a request comes from, `own` the one that it came to."""

    def __init__(self, context: GatewayContext) -> None:
        self._context = context
        self._settings = context.settings.remote_firewall
        self._reported: dict[str, Instant] = {}
        self._one_by_one = asyncio.Lock()
        """Of two requests at once, each would see room for its clients."""

    def authorize(self, source: str, port: int | None = None) -> str:
        """The name of the node there, see `rules.sender`. Raises Refused for everybody else, and reports it."""
        try:
            return sender(source, port, self._context.snapshot(), self._settings)
        except Refused as error:
            if len(self._reported) < MOST_REPORTS:
                self._report(source, str(error))
            raise

    async def block(self, source: str, own: str, wanted: BlockAddresses) -> Blocked:
        """Ban the clients, but never for less than they are banned already.

        Raises BadDocument for what is no client's address, before anybody is banned; Refused when the node has too
        many clients banned, or no pool has a policy; Unavailable."""
        clients = [_client(item, place) for place, item in enumerate(wanted.addresses)]
        node = self.authorize(source, wanted.addresses[0].destination_port if wanted.addresses else None)
        exempt, snapshot = self._exempt(own), self._context.snapshot()
        spared = {client: why for client in clients if (why := exempt.why(client, snapshot)) is not None}
        for client, why in spared.items():
            self._report(node, f"{node} wants to block {client}, but {why}", why)
        seconds = {
            client: min(item.ttl, self._settings.max_ttl)
            for client, item in zip(clients, wanted.addresses, strict=True)
            if client not in spared
        }
        async with self._one_by_one:
            await self._ban(node, seconds)
        return Blocked(
            blocked=tuple(seconds),
            spared=tuple(Spared(client=client, why=why) for client, why in spared.items()),
        )

    async def listed(self) -> BlockAddresses:
        """All banned clients."""
        now, bans = self._context.clock.now(), (await self._context.firewall.refusals()).bans
        _, port = split_host_port(self._context.settings.gateway.listen[0])
        return BlockAddresses(
            addresses=tuple(
                BlockAddress(
                    source_address=ban.client, destination_port=port, ttl=max(1, round(ban.until - now))
                )
                for ban in bans
            )
        )

    async def _ban(self, node: str, seconds: Mapping[str, float]) -> None:
        now = self._context.clock.now()
        bans = {ban.client: ban for ban in (await self._context.firewall.refusals()).bans}
        for client, span in seconds.items():
            if span > 0 and (client not in bans or bans[client].until < now + span - AS_GOOD):
                self._make_room(node, client, bans)
                bans[client] = await self._context.firewall.ban(client, span, node=node)
                log.info("%s is banned for %g s, because %s blocks it", client, span, node)

    def _make_room(self, node: str, client: str, bans: dict[str, Ban]) -> None:
        """Raises Refused when the node may not have one more client banned."""
        held = sum(ban.node == node for ban in bans.values() if ban.client != client)
        if held >= self._settings.max_blocks:
            words = f"{node} has {held} clients blocked, and remote_firewall.max_blocks allows no more"
            self._report(node, words, "max_blocks")
            raise Refused(words)

    def _exempt(self, own: str) -> Exempt:
        context = self._context
        rules = [each.loaded.policy.client for each in context.policies.in_use()]
        return Exempt(
            gateways={own, *(row.address for row in context.gateways().gateways)},
            trusted=[network for rule in rules for network in rule.trusted],
            proxies=[
                *(network for rule in rules for network in rule.trusted_proxies),
                *context.settings.fabio.trusted_proxies,
            ],
        )

    def _report(self, who: str, text: str, why: str = "") -> None:
        """Tell operators, once in a while, that a wish was not obeyed."""
        now, key = self._context.clock.now(), f"{who} {why}"
        self._reported = {known: at for known, at in self._reported.items() if now - at < REPEAT}
        if key in self._reported:
            return
        self._reported[key] = now
        log.warning("%s", text)
        self._context.alerting.emit(event(now, Kind.BLOCK_REFUSED, "gateway", text, source=who))


def _client(item: BlockAddress, place: int) -> str:
    try:
        return client_key(item.source_address)
    except Malformed as error:
        raise BadDocument.at("request", str(error), key=f"addresses[{place}].source_address") from error


@contextmanager
def remote_firewall_jobs(context: GatewayContext) -> Iterator[Mapping[str, Callable[[], Awaitable[None]]]]:
    """The job that serves nodes, by its name, if the settings have an address. Raises Conflict when that is in
    use."""
    place = context.settings.remote_firewall.listen
    if place is None:
        yield {}
        return
    app = create_app(RemoteFirewall(context))
    with bound(place, key="remote_firewall.listen", advice="choose another address") as listener:
        yield {"remote firewall": lambda: serve(app, listener, **PUBLIC_SERVER)}


def create_app(firewall: RemoteFirewall) -> FastAPI:
    """The two routes that nodes know."""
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
    """Refuses strangers before anything of their body is read."""

    def __init__(self, app: ASGIApp, *, firewall: RemoteFirewall) -> None:
        self._app = app
        self._firewall = firewall

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            self._firewall.authorize(_address(scope, "client"))
        except Refused as error:
            refusal = errors.answer(error.code, str(error), headers={"Connection": "close"})
            await refusal(scope, receive, send)
            return
        whole = await with_whole_body(receive, MAX_BODY)
        await (too_long(MAX_BODY) if whole is None else self._app)(scope, whole or receive, send)


def _address(scope: Scope, end: str) -> str:
    """The IP address of the connection's `client` or `server`; an IPv4 one that came through an IPv6 socket as such."""
    address = ip_address(scope[end][0])
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return str(mapped or address)
