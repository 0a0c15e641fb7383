"""Policy: a call with `prefer_trusted` waits briefly for a trusted node, and returns to the client's sticky node if all
trusted nodes fail it.

For example, a wallet has read a coin at its sticky node V, a volunteer's, and asks for a dry run. The relay asks V for
its head, and waits until the trusted node T has that checkpoint. If that takes too long, T gets the call anyway: V may
have invented its lead to attract the call. Only if T is still behind and does not know the coin, or if it fails, V gets
the call.

`haproxy/config/retries/preference.lua` chooses the node where no wait is needed, and after a lost connection. It also
replaces a node that has no free slot. `preferred_attempts.lua` moves a call that waits too long."""

from __future__ import annotations

import asyncio
from http import HTTPStatus

from msgspec.structs import replace

from nodegate.common.model.call_stats import RetryReason
from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.decision import TrustNeed
from nodegate.haproxy.contract.referrals import Cause, Flag, Instruction
from nodegate.relay.routing import faults, floors, steps
from nodegate.relay.routing.context import HURRIED_WAIT, PROBE_INTERVAL, SHORT_WAIT, OwnNode, RoutingContext

CATCH_UP_WAIT = 1.4
"""Seconds that a `prefer_trusted` call waits for a trusted node to get the newest block that the client has seen. This
matches how long other requests wait for a block that only a third party has returned."""

_NOT_TAKEN = frozenset(
    {RetryReason.INTERNAL, RetryReason.ELSEWHERE, RetryReason.REFUSED, RetryReason.UNSUPPORTED}
)
"""Errors of a trusted node after which a `prefer_trusted` call may fall back to a third party. They only mean that this
node could not process the call."""

_LACKING = frozenset({RetryReason.MISSING, RetryReason.PRUNED})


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
    """Retry a request at the client's sticky node, which may be a third party, after the last trusted node has failed
    it. Return None to pass the error to the client.

    This applies to calls with `prefer_trusted` in their policy. It also applies to a request that went to a trusted
    node because the client had just sent a `prefer_trusted` transaction there."""
    referral = ctx.referral
    if not (_applies(ctx) or referral.diverted) or not ctx.responder.is_trusted or not _is_nodes_fault(ctx):
        return None
    if len(ctx.attempts) - len(ctx.discarded_as(RetryReason.OLDER)) >= referral.retries:
        return None
    own = await ctx.balanced_node()
    if own is None or own.server == referral.server or ctx.has_failed(own.server):
        own = _stand_in(ctx)
    if own is None:
        return None
    await _prepare_attempt(ctx, own)
    return await steps.take(ctx, steps.Step(RetryReason(referral.fault), Advice(own.server)))


def _stand_in(ctx: RoutingContext) -> OwnNode | None:
    """Choose any untried node, even a third party, for a `prefer_trusted` call that a trusted node has declined. This
    is for clients that cannot fall back to their sticky node, as when that is the declining node itself. Other clients'
    `prefer_trusted` calls may have overloaded that node, and its own clients must not suffer for it."""
    referral = ctx.referral
    is_declined = referral.fault == RetryReason.REFUSED or referral.status == HTTPStatus.SERVICE_UNAVAILABLE
    nodes = faults.candidates(ctx, takes_third_party=True) if is_declined and _applies(ctx) else []
    return OwnNode(nodes[0].id, 0, nodes[0].server) if nodes else None


def _is_nodes_fault(ctx: RoutingContext) -> bool:
    """True if the response is an error that a correct node would not return. Other errors get no fallback, because a
    third party could invent a result."""
    fault = ctx.referral.fault
    return fault in _NOT_TAKEN or (fault in _LACKING and not ctx.is_lack_expected)


async def _prepare_attempt(ctx: RoutingContext, own: OwnNode) -> None:
    """Before a call falls back to the client's sticky node `own`, wait briefly for that node to catch up with what the
    client has read and written at trusted nodes. Otherwise the guard would discard its response as stale."""
    ctx.own = own
    ctx.keep_in_record([own.server])
    await ctx.refresh()
    node = ctx.record.nodes.get(own.server)
    if node is None or not node.is_up:
        return
    # The client may have sent a trusted node a transaction that is in no block yet. Wait, so that the transaction can
    # reach the fallback node too.
    if ctx.record.is_writing or not _applies(ctx):
        await ctx.pause(CATCH_UP_WAIT)
    # Add the fallback node to the candidates for the retry. In a large pool HAProxy lists only a few candidates, which
    # may not include this node.
    if node.server not in ctx.members:
        ctx.members = {**ctx.members, node.server: replace(node, flags=node.flags + Flag.BALANCED)}
    for delay in ctx.delays(HURRIED_WAIT if ctx.referral.is_hurried else SHORT_WAIT, shortest=PROBE_INTERVAL):
        await ctx.pause(delay)
        if await floors.renew_ticket(ctx, own.server):
            return


def _applies(ctx: RoutingContext) -> bool:
    if not ctx.record.text.has_third_parties or ctx.referral.pinned:
        return False
    return ctx.decision.call.trust is TrustNeed.PREFERRED


def _trusted(ctx: RoutingContext) -> list[str]:
    """List a few trusted servers for a `prefer_trusted` call, beginning with those known to have the newest block that
    the client has seen. Backups, deprioritised nodes, and nodes that keep failing such calls are left out."""
    nodes = [node for node in floors.usable_nodes(ctx) if node.is_trusted and node.is_preferred]
    nodes = [node for node in nodes if not node.has(Flag.LOST_PREFERENCE)]
    ranked = sorted(ctx.rotated(nodes), key=lambda node: not node.has_floor)
    return [node.server for node in ranked if ctx.offers_method(node.server)][: floors.MAX_ASKS]


async def _caught_up(ctx: RoutingContext) -> str:
    """Wait for a trusted server to catch up with the client, and return it. After `CATCH_UP_WAIT`, return any trusted
    server, or "" if none responds."""
    # Fix the height to wait for at the start. The client may keep seeing newer blocks at its sticky node, so a trusted
    # node might never reach a moving target.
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
