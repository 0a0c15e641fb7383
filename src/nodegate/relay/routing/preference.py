"""Policy: a call with `prefer_trusted` waits briefly for a trusted node, and returns to the client's sticky node if all
trusted nodes fail it.

For example, a wallet has read a coin at its sticky node V, a volunteer's, and asks for a dry run. The relay asks V for
its head, and waits until the trusted node T has that checkpoint. If that takes too long, T gets the call anyway: V may
have invented its lead to attract the call. Only if T is still behind and does not know the coin, or if it fails, V gets
the call.

`haproxy/config/retries/preference.lua` chooses the node where no wait is needed, and after a lost connection. It also
replaces a node that has no free slot."""

from __future__ import annotations

import asyncio

from nodegate.common.model.call_stats import RetryReason
from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.decision import TrustNeed
from nodegate.haproxy.contract.referrals import Cause, Instruction
from nodegate.relay.routing import faults, floors, steps
from nodegate.relay.routing.context import PROBE_INTERVAL, RoutingContext

CATCH_UP_WAIT = 1.4
"""Seconds that a `prefer_trusted` call waits for a trusted node to get the newest block that the client has seen. This
matches how long other requests wait for a block that only a third party has returned."""

_NOT_TAKEN = frozenset(
    {RetryReason.INTERNAL, RetryReason.ELSEWHERE, RetryReason.REFUSED, RetryReason.UNSUPPORTED}
)
"""Errors of a trusted node after which a `prefer_trusted` call may fall back to a third party. They only mean that this
node could not process the call. Errors for missing data are excluded, because a third party could then invent the
data."""


async def select_first(ctx: RoutingContext) -> Instruction | None:
    """Choose a trusted node for the first attempt of a `prefer_trusted` call whose client normally uses a third party.
    Return None if the usual selection applies."""
    referral = ctx.referral
    has_other_needs = referral.required or referral.logs_method or referral.may_hide_gap
    if referral.cause is not Cause.UNDECIDED or ctx.attempts or has_other_needs or not _applies(ctx):
        return None
    if not _trusted(ctx) or ((home := floors.home_of(ctx)) and home.is_trusted):
        return None
    await floors.close_reads(ctx)
    if not (server := await _caught_up(ctx)):
        return None
    ctx.ticket = ctx.record.ticket
    return steps.with_variables(ctx, Instruction(ahead=server))


async def fall_back(ctx: RoutingContext) -> Instruction | None:
    """Retry a `prefer_trusted` call at the client's sticky node after the last trusted node has failed it. Return None
    to pass the error to the client."""
    referral = ctx.referral
    if referral.fault not in _NOT_TAKEN or not _applies(ctx) or not ctx.responder.is_trusted:
        return None
    if len(ctx.attempts) >= referral.retries or faults.candidates(ctx):
        return None
    own = await ctx.balanced_server()
    # The client's sticky node may be unknown, because finding it takes a request for the head, which some node kinds
    # lack. If the call searches for data that only some nodes have, such as blobs, take any untried node instead.
    if not own and referral.fault == RetryReason.ELSEWHERE:
        own = next((node.server for node in faults.candidates(ctx, takes_third_party=True)), "")
    if own in {"", referral.server} or ctx.is_tried(own):
        return None
    return await steps.take(ctx, steps.Step(RetryReason(referral.fault), Advice(own)))


def _applies(ctx: RoutingContext) -> bool:
    if not ctx.record.text.has_third_parties or ctx.referral.pinned:
        return False
    return ctx.decision.call.trust is TrustNeed.PREFERRED


def _trusted(ctx: RoutingContext) -> list[str]:
    """List a few trusted servers that are neither backups nor deprioritised, beginning with those known to have caught
    up with the client."""
    nodes = [node for node in floors.usable_nodes(ctx) if node.is_trusted and node.is_preferred]
    ranked = sorted(ctx.rotated(nodes), key=lambda node: not node.has_floor)
    return [node.server for node in ranked if ctx.offers_method(node.server)][: floors.MAX_ASKS]


async def _caught_up(ctx: RoutingContext) -> str:
    """Wait for a trusted server to catch up with the client, and return it. After `CATCH_UP_WAIT`, return any trusted
    server, or "" if none responds."""
    # The target height is fixed now, because the client may keep seeing newer blocks at its sticky node.
    height = ctx.record.height
    for delay in ctx.delays(CATCH_UP_WAIT, shortest=PROBE_INTERVAL):
        await ctx.pause(delay)
        if not (servers := _trusted(ctx)):
            break
        if any(node.has_floor and node.server == servers[0] for node in ctx.record.by_floor):
            return servers[0]
        for server, asked in zip(servers, await asyncio.gather(*map(ctx.ask, servers)), strict=True):
            if asked.height is not None and asked.height >= height:
                return server
    return next(iter(_trusted(ctx)), "")
