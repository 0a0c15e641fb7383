"""`/api/v1/requests`: recent failed requests, and the explanation of a single request."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import islice, takewhile
from math import inf
from pathlib import Path
from typing import Annotated

from fastapi import APIRouter, Query

from nodegate.components import Firewall, GatewayContext
from nodegate.errors import Malformed, NotFound, Unavailable
from nodegate.haproxy.runtime.tables import client_network
from nodegate.keys.remedies import key_remedy
from nodegate.keys.views.keys import KeyRow
from nodegate.model import Instant, Seconds
from nodegate.model.access_line import AccessLine, parse_instant, trace_id_of
from nodegate.monitoring.alerting import store
from nodegate.monitoring.telemetry.access_log import MAX_SEARCH_BYTES, find_lines, newest
from nodegate.monitoring.telemetry.events import Kind
from nodegate.policy.active import ActivePolicy
from nodegate.policy.limits import limit_of
from nodegate.views.nodes import alias_of
from nodegate.views.policy import BanRow
from nodegate.views.requests import RequestsDocument, account_of, request_filter, request_row
from nodegate.views.why import (
    Explanation,
    Outage,
    explain,
    has_unlisted_retries,
    main_line,
    outage_notes,
)
from nodegate.web.api.clients import ban_row
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented

MAX_ID_LENGTH = 128
"""Maximum characters of a request id."""

router = APIRouter(prefix="/api/v1/requests", tags=["firewall"])
_responses = documented({404: "it is not in the access log", 503: "there is no access log"})


@router.get("", summary="Recent failed requests", responses=_responses(503))
async def list_requests(
    context: Context,
    of: Annotated[
        str | None,
        Query(
            max_length=MAX_ID_LENGTH,
            description="only those of this client, key, node, method, rule or trace id",
        ),
    ] = None,
    all: Annotated[bool, Query(description="include successful requests")] = False,
    limit: Annotated[int, Query(ge=1, le=1000)] = 20,
) -> RequestsDocument:
    """Requests that were refused, failed or got status 400 or above, newest first, from the last 64 MB of the log."""
    return await latest_requests(context.directory, of, limit=limit, unwell=not all)


async def latest_requests(
    directory: Path,
    of: str | None,
    *,
    limit: int,
    unwell: bool,
    since: Instant = Instant(0.0),  # noqa: B008 -- a number
    until: Instant = Instant(inf),  # noqa: B008 -- a number
) -> RequestsDocument:
    """Return the newest `limit` requests in the access log between `since` and `until`. Raises Unavailable.

    - `of`: only requests of this client, key, node, method or rule; None for all.
    - `unwell`: only unsuccessful requests.
    """

    def read() -> RequestsDocument:
        text, is_its = request_filter(of) if of else ('"time"', bool)
        late = takewhile(
            lambda line: line.at >= since, newest(directory, text, size=MAX_SEARCH_BYTES, errors_only=unwell)
        )
        lines = (line for line in late if line.at < until and is_its(line))
        return RequestsDocument(requests=tuple(map(request_row, islice(lines, limit))))

    return await asyncio.to_thread(read)


@router.get("/{id}", summary="Explain how a request was handled", responses=_responses(404, 503))
async def show_request(context: Context, id: str) -> Explanation:
    """The client, method, deciding rule, node and timings. The id is in the response's `X-Request-Id` header. For
    a W3C trace id, this explains the trace's first unsuccessful request, or else its newest. A 404 response says how far
    back the log goes."""
    if len(id) > MAX_ID_LENGTH:
        raise NotFound(f"no request id has more than {MAX_ID_LENGTH} characters")
    line, others = main_line(await _find_lines(context, id))
    policy = _policy_of(line, context.policies.in_use())
    ban = await _ban_of(line, context.firewall)
    found = explanation(line, policy, others, ban, await _stored_key_of(line, context))
    alias = None if found.node is None else alias_of(context.snapshot(), found.node)
    notes = outage_notes(line, await _outages_since(line.at, context)) if has_unlisted_retries(line) else ()
    return found.model_copy(update={"alias": alias, "advice": (*found.advice, *notes)})


async def _outages_since(since: Instant, context: GatewayContext) -> list[Outage]:
    """The earliest node-down events after `since`, for nodes that still exist. Empty if the log cannot be read."""
    query = store.Query(first=True, since=since, kinds=(Kind.NODE_DOWN.value,), limit=store.MAX_ROWS)
    try:
        found = await context.alerting.events(query, Seconds(0.0))
    except Unavailable:
        return []
    nodes = {f"node/{node.id}": node for node in context.snapshot().nodes}
    return [
        Outage(node.id, node.pool, parse_instant(event.at), event.text)
        for event in found.events
        if (node := nodes.get(event.subject))
    ]


async def _find_lines(context: GatewayContext, wanted: str) -> tuple[AccessLine, ...]:
    """Return the access log's lines for the request id or trace id `wanted`. If the log no longer has them, search the
    recent requests that are kept in memory for each API key. Raises NotFound."""
    try:
        return await asyncio.to_thread(find_lines, context.directory, wanted)
    except NotFound:
        trace = trace_id_of(wanted)
        by_id = (line for line in context.key_activity.lines_with(wanted) if line.id == wanted)
        lines = await asyncio.to_thread(list, by_id)
        if not lines and trace is not None:
            by_trace = (line for line in context.key_activity.lines_with(trace) if line.trace == trace)
            lines = await asyncio.to_thread(list, by_trace)
        if not lines:
            raise
        return tuple(sorted(lines, key=lambda line: -line.at))


async def _stored_key_of(line: AccessLine, context: GatewayContext) -> KeyRow | None:
    """The stored API key of a refused request; None if a policy declares the key, or if it cannot be read."""
    if line.key is None or line.rule is None or context.api_keys is None:
        return None
    try:
        key = await context.api_keys.row(line.key)
    except (NotFound, Unavailable):
        return None
    return key if key.source == "store" else None


async def _ban_of(line: AccessLine, firewall: Firewall) -> BanRow | None:
    """Return the ban that caused the refusal in an access log `line`: that of its API key or its address. Return None
    if there is none any more, or if HAProxy is unavailable."""
    if line.rule != "banned":
        return None
    try:
        address = client_network(line.client)
        bans = [ban_row(ban) for ban in (await firewall.refusals()).bans]
    except (Malformed, Unavailable):
        return None
    account = account_of(line)
    # Look for a ban of the API key before one of the address. An address ban affects a request with a key only if an
    # operator made it, so it is the less likely cause.
    clients = (account, f"{account}/{address}", address)
    return next((ban for client in clients for ban in bans if ban.client == client), None)


def _policy_of(line: AccessLine, in_use: Sequence[ActivePolicy]) -> ActivePolicy | None:
    """The policy of the line's pool, or of its kind if the pool is gone; None if there is none."""
    possible = [
        each for each in in_use if each.kind == line.kind and (line.pool in each.pools or not each.own)
    ]
    return max(possible, key=lambda each: line.pool in each.pools, default=None)


def explanation(
    line: AccessLine,
    found: ActivePolicy | None,
    others: tuple[AccessLine, ...] = (),
    ban: BanRow | None = None,
    key: KeyRow | None = None,
) -> Explanation:
    """Explain the request in an access log `line`. For a refused one, add the limit that it hit and a remedy.

    - `found`: the policy that applies to the request; None if unknown.
    - `others`: the other log lines of its batch or trace.
    - `ban`, `key`: the client's ban and stored API key, if any.
    """
    text, remedy = _limit_and_remedy(line, found, ban, key)
    return explain(line, limit=text, remedy=remedy, others=others)


def _limit_and_remedy(
    line: AccessLine, found: ActivePolicy | None, ban: BanRow | None, key: KeyRow | None
) -> tuple[str | None, str | None]:
    if ban is not None and not ban.automatic:
        text = f"{ban.client} is banned by the {ban.by} until {ban.until}"
        return text, f"`nodegate clients unban {ban.client}` ends it"
    if key is not None and (own := key_remedy(line, key)):
        return own
    if line.rule == "key-unknown":
        return (
            None,
            "the secret is mistyped, or was replaced by a rotation; `nodegate keys list` shows how each one ends",
        )
    if line.rule == "key-required" and line.kind is None:
        return None, f"{_KEY_REQUIRED}; give the pool a policy, or list it in gateway.keyless_pools"
    if line.rule is None or found is None:
        return None, None
    if line.rule == "key-required" and line.pool in found.key_required_pools:
        return None, f"{_KEY_REQUIRED}; gateway.keyless_pools lists its exceptions"
    limit = limit_of(found.loaded.policy, line.rule, method=line.method, key=line.key)
    if limit is None:
        return None, None
    if not limit.key:
        return limit.text, None
    where = f"the policy of {found.kind} sets it; `nodegate policy apply` changes it"
    if found.own:
        where = f"the policy of the pool {line.pool} sets it; nodegate.toml names the file to change"
    return limit.text, f"{limit.key} in {where}"


_KEY_REQUIRED = "gateway.key_required in nodegate.toml sets it"
