"""`/api/v1/clients` and `/api/v1/bans`: clients by usage, and bans.

Bans go directly to HAProxy, not to the registry: they are counters there and expire by themselves."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import asdict, replace
from heapq import nlargest
from typing import Annotated, Literal

from fastapi import APIRouter, Query, Response
from pydantic import Field

from nodegate.base.text.formats import iso
from nodegate.components import GatewayContext
from nodegate.errors import BadDocument, Malformed, NotFound, Unavailable
from nodegate.haproxy.runtime.tables import Ban, ClientCount, Tables, client_id, client_network
from nodegate.model.clients import ALL_POLICIES, KEY_CLIENT_PREFIX, is_key_client, without_address
from nodegate.monitoring.telemetry.access_log import newest
from nodegate.monitoring.telemetry.audit import acting, current_actor
from nodegate.ports import system_clock
from nodegate.views.models import OpenCounts
from nodegate.views.policy import BanRow, BansDocument, BansLifted, ClientRow, ClientsDocument, refused
from nodegate.views.requests import Account, RecentUse, recent_use
from nodegate.web.api.bodies import Body, StrictRoute
from nodegate.web.api.change_warning import warn_of_unconfirmed
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented
from nodegate.web.api.intents import log_intent

MAX_TOP = 10_000
NOTHING_OPEN = OpenCounts()

_responses = documented(
    {
        403: "no policy is active, so clients cannot be banned",
        404: "this client is not banned",
        422: "not a valid address",
        503: "HAProxy cannot be reached",
    }
)


class NewBan(Body):
    """The client to ban, and the duration."""

    client: str = Field(max_length=64, description="an IP address; IPv6 clients are banned by their /64")
    seconds: Annotated[float, Field(strict=False)] = Field(600.0, ge=1, le=86_400 * 24)
    reason: str | None = Field(None, max_length=200, description="for the audit log")


router = APIRouter(prefix="/api/v1", tags=["firewall"], route_class=StrictRoute)


@router.get("/clients", summary="The clients with the highest cost", responses=_responses(503))
async def list_clients(
    context: Context,
    top: Annotated[int, Query(ge=1, le=MAX_TOP, description="maximum number of clients")] = 20,
    by: Annotated[
        Literal["cost", "requests", "refusals", "open"],
        Query(description="sort by cost per minute, requests in 10 s, refusals per minute, or open streams"),
    ] = "cost",
) -> ClientsDocument:
    """Clients that HAProxy tracks or that have WebSockets, subscriptions or filters, heaviest first, and all bans."""
    open_ = await read_open(context)
    recent = await read_recent(context)
    tables = await context.firewall.tables(top=top, also=notable_clients(open_, recent, top))
    return await asyncio.to_thread(clients_document, tables, open_, recent, top=top, by=by)


Open = Mapping[tuple[str, str], OpenCounts]
"""Open WebSockets, subscriptions and filters, by kind and client."""


Recent = Mapping[Account, RecentUse]
"""Recent usage, by kind and client."""


async def read_recent(context: GatewayContext) -> Recent:
    """Usage in the last minute, from the access log; empty if there is no log."""
    now = system_clock(context.clock).now()
    try:
        return await asyncio.to_thread(lambda: recent_use(newest(context.directory), now))
    except Unavailable:
        return {}


async def read_open(context: GatewayContext) -> Open | None:
    """WebSockets, subscriptions and filters of each client; None while the relay is unavailable."""
    try:
        found = await context.subscriptions.by_client()
    except Unavailable:
        return None
    kinds = {pool: policy.kind for policy in context.policies.in_use() for pool in policy.pools}
    of_client: dict[tuple[str, str], list[OpenCounts]] = {}
    for (pool, client), counts in found.items():
        of_client.setdefault((kinds.get(pool, ""), without_address(client)), []).append(counts)
    return {client: OpenCounts.sum_of(counts) for client, counts in of_client.items()}


def notable_clients(open_: Open | None, recent: Recent, top: int) -> set[str]:
    """Return the clients that are among the `top` in any of three rankings: open streams, recent requests, and recent
    refusals."""
    counts = open_ or {}
    accounts = (
        *nlargest(top, counts, key=lambda account: counts[account].total),
        *nlargest(top, recent, key=lambda account: recent[account].requests),
        *nlargest(top, recent, key=lambda account: recent[account].refused),
    )
    return {client for _, client in accounts}


def clients_document(
    tables: Tables, open_: Open | None, recent: Recent, *, top: int, by: str
) -> ClientsDocument:
    """The `top` clients, sorted descending by cost, requests, refusals or open streams, and all bans."""
    until = {ban.client: iso(ban.until) for ban in tables.bans}
    counts = open_ or {}
    clients = _with_kinds(tables.clients, counts, recent)
    # Invalid HTTP is refused before any policy applies, so it has no kind.
    with_errors = (client for client, use in recent.items() if client[0] and (use.refused or use.failed))
    others = {*counts, *with_errors}
    if others:
        others -= {(client.kind, client.client) for client in clients}
        clients += tuple(_untracked(*client) for client in sorted(others))

    def has_open(client: ClientCount) -> OpenCounts:
        return counts.get((client.kind, client.client), NOTHING_OPEN)

    def by_refusals(client: ClientCount) -> tuple[int, int]:
        return refused(client.refusals_1m, recent.get((client.kind, client.client))), client.cost_1m

    orders: dict[str, Callable[[ClientCount], tuple[int, int]]] = {
        "cost": lambda client: (client.cost_1m, client.requests),
        "requests": lambda client: (client.rate, client.requests),
        "refusals": by_refusals,
        "open": lambda client: (has_open(client).total, client.cost_1m),
    }

    def row(client: ClientCount) -> ClientRow:
        found = {
            "rate_10s": client.rate,
            "banned_until": until.get(client.client),
            "open": None if open_ is None else has_open(client),
            "recent": recent.get((client.kind, client.client)),
        }
        return ClientRow(**(asdict(client) | found))

    return ClientsDocument(
        seen=max(len(clients), tables.client_count),
        clients=tuple(map(row, sorted(clients, key=orders[by], reverse=True)[:top])),
        bans=_rows(tables.bans),
        open=None if open_ is None else OpenCounts.sum_of(open_.values()),
    )


def _with_kinds(clients: tuple[ClientCount, ...], open_: Open, recent: Recent) -> tuple[ClientCount, ...]:
    """Return the `clients` with a node kind to display for each API key that is counted across all kinds. It is the
    kind that the key has recently used most."""
    by_use = [*open_, *sorted(recent, key=lambda account: recent[account].requests)]
    kinds = {client: kind for kind, client in by_use if kind}

    def with_kind(count: ClientCount) -> ClientCount:
        if count.kind != ALL_POLICIES:
            return count
        return replace(count, kind=kinds.get(count.client, ALL_POLICIES))

    return tuple(map(with_kind, clients))


def _untracked(kind: str, client: str) -> ClientCount:
    """Return zero counters for a client that HAProxy does not track. That happens if it is exempt from limits, or has
    only received notifications for a long time."""
    return ClientCount(
        kind=kind,
        client=client,
        key=client.removeprefix(KEY_CLIENT_PREFIX) if is_key_client(client) else None,
        requests=0,
        rate=0,
        concurrent=0,
        cost_10s=0,
        cost_1m=0,
        refusals_1m=0,
    )


@router.get("/bans", summary="All bans", responses=_responses(503))
async def list_bans(context: Context) -> BansDocument:
    """The banned clients, and when each ban expires."""
    return BansDocument(bans=_rows((await context.firewall.refusals()).bans))


@router.post("/bans", summary="Ban a client", status_code=201, responses=_responses(403, 422, 503))
async def ban(context: Context, response: Response, new: NewBan) -> BanRow:
    """Refuse all requests from an address for a while, with or without an API key. Exempt clients cannot be banned."""
    with acting(current_actor(), new.reason):
        found = await context.bans.ban(_parsed(client_network, new.client), new.seconds)
    log_intent(f"{found.client} is banned for {new.seconds:g} s", client=found.client, reason=new.reason)
    await warn_of_unconfirmed(response, context, f"client/{found.client}")
    return ban_row(found)


@router.delete("/bans/{client:path}", summary="Lift a ban", responses=_responses(404, 422, 503))
async def unban(context: Context, client: str) -> BansLifted:
    """Unban a client immediately: an address, `key:NAME/ADDRESS`, or `key:NAME` with all its users."""
    client = _parsed(client_id, client)
    users = []
    if is_key_client(client):
        bans = (await context.firewall.refusals()).bans
        users = [ban.client for ban in bans if ban.client.startswith(f"{client}/")]
    lifted = [each for each in (client, *users) if await context.bans.unban(each)]
    if not lifted:
        raise NotFound(f"{client} is not banned; `nodegate clients` lists the bans")
    log_intent(f"{client} is no longer banned", client=client)
    return BansLifted(lifted=tuple(lifted))


@router.delete("/bans", summary="Lift all bans", responses=_responses(503))
async def unban_all(context: Context) -> BansLifted:
    """Unban all clients immediately."""
    bans = (await context.firewall.refusals()).bans
    lifted = tuple([ban.client for ban in bans if await context.bans.unban(ban.client)])
    log_intent(f"bans lifted: {len(lifted)}")
    return BansLifted(lifted=lifted)


def _parsed(parse: Callable[[str], str], client: str) -> str:
    """The client's key in HAProxy's tables. Raises BadDocument for an invalid address."""
    try:
        return parse(client)
    except Malformed as error:
        raise BadDocument.at("request", str(error), key="client") from error


def ban_row(ban: Ban) -> BanRow:
    return BanRow(client=ban.client, until=iso(ban.until) or "", automatic=ban.automatic, node=ban.node)


def _rows(bans: tuple[Ban, ...]) -> tuple[BanRow, ...]:
    return tuple(map(ban_row, sorted(bans, key=lambda ban: (ban.until, ban.client))))
