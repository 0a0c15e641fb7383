"""`/api/v1/requests`: the latest requests that went wrong, and why one was answered as it was."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import islice, takewhile
from math import inf
from pathlib import Path
from typing import Annotated

from fastapi import APIRouter, Query

from nodegate.common.errors import Malformed, NotFound, Unavailable
from nodegate.common.model import Instant
from nodegate.context import Firewall
from nodegate.core.access_line import AccessLine
from nodegate.core.policy.inforce import InUse
from nodegate.core.policy.limits import limit_of
from nodegate.core.views.nodes import alias_of
from nodegate.core.views.policy import BanRow
from nodegate.core.views.requests import RequestsDocument, about, request_row
from nodegate.core.views.why import Explanation, explain, main_line
from nodegate.haproxy.runtime.tables import client_key
from nodegate.monitoring.telemetry.access_log import SEARCHED, find_lines, newest
from nodegate.web.api.clients import ban_row
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented

MAX_ID = 128
"""Characters of a request id that are looked for."""

router = APIRouter(prefix="/api/v1/requests", tags=["firewall"])
_responses = documented({404: "it is not in the access log", 503: "there is no access log"})


@router.get("", summary="The latest requests that went wrong", responses=_responses(503))
async def list_requests(
    context: Context,
    of: Annotated[
        str | None,
        Query(max_length=MAX_ID, description="only those of this client, `key:NAME`, node, method or rule"),
    ] = None,
    all: Annotated[bool, Query(description="also requests with which nothing was wrong")] = False,
    limit: Annotated[int, Query(ge=1, le=1000)] = 20,
) -> RequestsDocument:
    """Requests that were refused, failed, or got a status from 400 on, newest first, from the newest 64 MB of the
    access log."""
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
    """The newest requests of a client, a node, a method or a rule, None: of all; from `since` up to `until`. Raises
    Unavailable."""

    def read() -> RequestsDocument:
        text, is_its = about(of) if of else ('"time"', bool)
        late = takewhile(lambda line: line.at >= since, newest(directory, text, size=SEARCHED, unwell=unwell))
        lines = (line for line in late if line.at < until and is_its(line))
        return RequestsDocument(requests=tuple(map(request_row, islice(lines, limit))))

    return await asyncio.to_thread(read)


@router.get("/{id}", summary="Explain how a request was answered", responses=_responses(404, 503))
async def show_request(context: Context, id: str) -> Explanation:
    """Who asked what, what decided, which node, where the time went. The id is in the answer's
    `X-Request-Id`."""
    if len(id) > MAX_ID:
        raise NotFound(f"no request id has more than {MAX_ID} characters")
    line, others = main_line(await asyncio.to_thread(find_lines, context.directory, id))
    ban = await _ban_of(line, context.firewall) if line.rule == "banned" else None
    found = explanation(line, _policy_of(line, context.policies.in_use()), others, ban)
    alias = None if found.node is None else alias_of(context.snapshot(), found.node)
    return found.model_copy(update={"alias": alias})


async def _ban_of(line: AccessLine, firewall: Firewall) -> BanRow | None:
    """The ban of the line's client, None when it is over or HAProxy does not tell."""
    try:
        client = client_key(line.client)
        bans = (await firewall.refusals()).bans
    except (Malformed, Unavailable):
        return None
    return next((ban_row(ban) for ban in bans if ban.client == client), None)


def _policy_of(line: AccessLine, in_use: Sequence[InUse]) -> InUse | None:
    """The policy that the line's pool is under; for a pool that is gone that of its kind. None when there is none."""
    possible = [
        each for each in in_use if each.kind == line.kind and (line.pool in each.pools or not each.own)
    ]
    return max(possible, key=lambda each: line.pool in each.pools, default=None)


def explanation(
    line: AccessLine, found: InUse | None, others: tuple[AccessLine, ...] = (), ban: BanRow | None = None
) -> Explanation:
    """The line with what the policy `found` says of the rule that ended it (None: no policy is known). `others` are
    the other lines of its batch, `ban` is the client's."""
    text = remedy = None
    if ban is not None and not ban.automatic:
        text = f"{ban.client} is banned by the {ban.by} until {ban.until}"
        remedy = f"`nodegate clients unban {ban.client}` ends it"
    elif line.rule is not None and found is not None:
        limit = limit_of(found.loaded.policy, line.rule, method=line.method, key=line.key)
        where = (
            f"the policy of the pool {line.pool} sets it; nodegate.toml names the file to change"
            if found.own
            else f"the policy of {found.kind} sets it; `nodegate policy apply` changes it"
        )
        text = None if limit is None else limit.text
        remedy = f"{limit.key} in {where}" if limit is not None and limit.key else None
    return explain(line, limit=text, remedy=remedy, others=others)
