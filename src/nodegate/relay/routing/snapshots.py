"""Fetches the guard's current record of the nodes for a routing decision. Raises OSError if HAProxy is down."""

from __future__ import annotations

from msgspec.structs import replace

from nodegate.haproxy.contract.referrals import Flag, RecordQuery
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.record import Record, parse_record


async def refresh(ctx: RoutingContext, *, release: bool = False) -> Record:
    """Fetch a new snapshot of the nodes from the guard. Raises OSError.

    Set `release` if no node has the client's floor. The guard then relaxes that requirement by one step, such as by
    ignoring the block's hash."""
    return await read_record(ctx, replace(query_of(ctx), release=release))


async def any_node_has(ctx: RoutingContext, block: int) -> bool:
    record = parse_record(await ctx.gateway.read_record(replace(query_of(ctx), block=block)))
    return any(node.has(Flag.HAS_BLOCK) for node in record.by_block)


def query_of(ctx: RoutingContext) -> RecordQuery:
    referral = ctx.referral
    return RecordQuery(
        pool=referral.pool,
        backend=referral.backend,
        decision=referral.decision,
        ticket=referral.ticket,
        named=" ".join([*ctx.named, ctx.own.server if ctx.own else ""]),
        logs_method=referral.logs_method,
    )


async def read_record(ctx: RoutingContext, query: RecordQuery) -> Record:
    ctx.record = parse_record(await ctx.gateway.read_record(query))
    return ctx.record


async def report_unreachable(ctx: RoutingContext, server: str) -> None:
    await read_record(ctx, replace(query_of(ctx), unreachable=server))
