"""`/api/v1/keys/NAME/activity`: an API key's errors, latency and latest unsuccessful or slow requests."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query

from nodegate.errors import Unavailable
from nodegate.keys.views.activity import KeyActivityDocument, Period
from nodegate.ports import system_clock
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented
from nodegate.web.api.keys import keys_of

router = APIRouter(prefix="/api/v1", tags=["API keys"])
_responses = documented(
    {404: "there is no such key", 503: "the store cannot be reached, or there is no access log"}
)


@router.get("/keys/{name}/activity", summary="An API key's recent requests", responses=_responses(404, 503))
async def key_activity(
    context: Context,
    name: str,
    pool: Annotated[str | None, Query(max_length=128, description="only requests for this pool")] = None,
    period: Period = "hour",
) -> KeyActivityDocument:
    """Requests, errors and latency at this gateway in the last hour or day, and the latest 20 refused, failed and slow
    requests. They are kept in memory, so the size of the access log does not limit them."""
    await (await keys_of(context)).row(name)
    if not context.settings.gateway.access_log:
        raise Unavailable("requests are not recorded, because gateway.access_log is false")
    return context.key_activity.document(
        name, pool=pool, period=period, now=system_clock(context.clock).now()
    )
