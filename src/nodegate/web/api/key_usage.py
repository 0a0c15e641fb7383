"""`/api/v1/usage`: usage reports for API keys."""

from __future__ import annotations

from datetime import date
from typing import Annotated, Literal

from fastapi import APIRouter, Query
from starlette.responses import Response

from nodegate.errors import BadDocument
from nodegate.keys.definitions import day_of
from nodegate.keys.views.usage import (
    ALL_DIMENSIONS,
    BILL_DIMENSIONS,
    DIMENSIONS,
    Dimension,
    UsageDocument,
    month_period,
    usage_csv,
)
from nodegate.ports import system_clock
from nodegate.views.cluster import WARNING_HEADER
from nodegate.web.api.bodies import StrictRoute
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented
from nodegate.web.api.keys import Keys

_responses = documented(
    {404: "there is no such key", 422: "an invalid month or period", 503: "the store cannot be reached"}
)

router = APIRouter(prefix="/api/v1", tags=["API keys"], route_class=StrictRoute)


@router.get(
    "/usage", summary="Usage of API keys", response_model=UsageDocument, responses=_responses(404, 422, 503)
)
async def usage(
    context: Context,
    keys: Keys,
    *,
    key: Annotated[str | None, Query(max_length=64, description="only this key")] = None,
    month: Annotated[
        str | None, Query(max_length=64, description="a calendar month, such as `2030-01`, or `last`")
    ] = None,
    since: Annotated[date | None, Query(description="default: the first of the month of `until`")] = None,
    until: Annotated[date | None, Query(description="the last day; default: today, in UTC")] = None,
    by: Annotated[
        list[Dimension] | None,
        Query(
            description="what to group by; default: day, key and method, or for a month key, pool and method"
        ),
    ] = None,
    format: Literal["json", "csv"] = "json",
) -> Response:
    """The calls, compute units and notifications that were served, summed over the cluster. If usage may be missing,
    `incomplete` and a warning header say why."""
    if month is not None:
        if since or until:
            raise BadDocument.at("request", "give either a month, or since and until", key="month")
        since, until = month_period(month, day_of(system_clock(context.clock).now()))
        by = by or list(BILL_DIMENSIONS)
    groups = [each for each in ALL_DIMENSIONS if each in (by or DIMENSIONS)]
    document = await keys.usage(since, until, key, groups)
    headers = {}
    if document.incomplete:
        headers[WARNING_HEADER] = "this report is incomplete: " + "; ".join(document.incomplete)
    if format == "json":
        return Response(document.model_dump_json(), media_type="application/json", headers=headers)
    headers["content-disposition"] = f'attachment; filename="usage-{document.since}-{document.until}.csv"'
    text = usage_csv(document, notifications=month is not None)
    return Response(text, media_type="text/csv", headers=headers)
