"""Routes for the head cache and the persistent cache."""

from __future__ import annotations

from contextlib import suppress
from typing import Annotated

from fastapi import APIRouter, Query

from nodegate.components import GatewayContext
from nodegate.errors import Refused, Unavailable
from nodegate.monitoring.telemetry.events import Kind
from nodegate.views.cache import (
    CacheDocument,
    CachePurged,
    CacheSummary,
    PersistentFigures,
    method_rows,
    summary,
)
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented
from nodegate.web.api.intents import log_intent

_ERRORS = documented(
    {
        403: "no policy is active, so nothing is cached",
        503: "HAProxy or the cache's storage cannot be reached",
    }
)(403, 503)

router = APIRouter(tags=["firewall"])


@router.get("/api/v1/cache", summary="Hits, sizes and savings of the caches", responses=_ERRORS)
async def show_cache(context: Context) -> CacheDocument:
    """Both caches by pool, and their sum by method."""
    kinds = {pool: policy.kind for policy in context.policies.in_use() for pool in policy.pools}
    persistent = await _persistent(context)
    sizes = [(kinds.get(each.pool, ""), each.method, 1, each.size) for each in await context.answers.stored()]
    if persistent is not None:
        sizes += [(kinds.get(pool, ""), method, *size) for (pool, method), size in persistent.sizes.items()]
    counts = (await context.firewall.tables()).methods
    rows = method_rows(sizes, {(each.kind, each.method): (each.requests, each.cached) for each in counts})
    return CacheDocument(
        **dict(summary(await _head(context), persistent, context.snapshot())),
        answers=sum(row.answers for row in rows),
        bytes=sum(row.bytes for row in rows),
        methods=rows,
    )


@router.delete("/api/v1/cache", summary="Purge cached responses", responses=_ERRORS)
async def purge_cache(
    context: Context,
    method: Annotated[str | None, Query(max_length=64, description="only responses to this method")] = None,
    address: Annotated[
        str | None,
        Query(min_length=1, max_length=200, description="only responses to calls with this string"),
    ] = None,
    node: Annotated[
        str | None,
        Query(
            min_length=1, max_length=200, description="only responses that this node supplied or confirmed"
        ),
    ] = None,
) -> CachePurged:
    """Deletes entries from both caches: those of a `method`, those whose call contains the string `address`, those
    of a `node`, or, without a filter, all. The head cache ignores `node`: its entries are soon fetched again."""
    count = await context.answers.purge(method, address)
    if context.persistent_cache is not None:
        count += await context.persistent_cache.purge(method, address, node)
    scope = " ".join(part for part in (method, address, node and f"from {node}") if part) or "everything"
    text = f"{count} cached responses were purged: {scope}"
    log_intent(text)
    context.audit(Kind.CACHE_PURGED, "gateway", text, purged=count, method=method, address=address, node=node)
    return CachePurged(purged=count)


async def read_summary(context: GatewayContext) -> CacheSummary:
    """Return summary statistics of the head cache and the persistent cache, cheaply enough for polling. The head cache
    is left out while HAProxy is unreachable."""
    return summary(await _head(context), await _persistent(context), context.snapshot())


async def _head(context: GatewayContext) -> dict[str, tuple[int, int, int, int]]:
    with suppress(Unavailable, Refused):
        if context.policies.kinds():
            stats = await context.answers.stats()
            return {
                pool: (each.hits + each.coalesced, each.misses, each.entries, each.bytes)
                for pool, each in stats.items()
            }
    return {}


async def _persistent(context: GatewayContext) -> PersistentFigures | None:
    if context.persistent_cache is None:
        return None
    return await context.persistent_cache.figures()
