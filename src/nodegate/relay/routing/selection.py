"""Selects the node for an attempt, the first one or a repeat, if the guard cannot do so from its record alone.

For example, a client that has seen block 100 asks for the logs of blocks 90 to 100. `blocks` waits for a node with block 100,
`floors` for one with everything else that the client has seen, and `logs` for one that has indexed that block. If the executor
repeats the call, the same happens again among the nodes that have not failed it."""

from __future__ import annotations

from nodegate.common.model.call_stats import RetryReason
from nodegate.haproxy.contract.attempts import parse_advice
from nodegate.relay.routing import blocks, faults, floors, history, logs
from nodegate.relay.routing.context import RoutingContext, Unavailable

MIN_TRANSPORT_ATTEMPTS = 3
"""Even if the lane has fewer nodes: the only one may just have closed an idle connection."""


class Exhausted(Exception):
    """No attempt is left for a request that the executor repeats."""


async def select(ctx: RoutingContext) -> None:
    """Set `ctx.next_server`, unless load balancing may choose. Raises Unavailable and Exhausted."""
    referral = ctx.referral
    is_repeat = bool(ctx.attempts) and not referral.pinned
    advised = parse_advice(referral.tried).server if is_repeat else ""
    if (
        not advised
        and not referral.pinned
        and (await _select_by_gaps(ctx) or await logs.leave_to_balancing(ctx))
    ):
        return
    if is_repeat and not advised and not faults.allows_another(ctx.attempts, referral.retries):
        raise Exhausted
    if advised:
        ctx.keep_in_record([advised])
        ctx.next_server = advised
        if (
            history.has_gaps(ctx)
            and ctx.attempts[-1].reason is RetryReason.PRUNED
            and await history.go_to(ctx, advised)
        ):
            return
    if referral.required:
        await blocks.await_block(ctx)
    if ctx.ticket.startswith("ask") and not is_repeat:
        await _route_by_floor(ctx)
    if referral.logs_method:
        await logs.await_logs(ctx)
    if advised and ctx.next_server == advised:
        await floors.renew_ticket(ctx, advised)
    elif is_repeat:
        await _route_repeat(ctx)


async def _select_by_gaps(ctx: RoutingContext) -> bool:
    """True if the policy `history` has chosen the node."""
    if not ctx.attempts:
        return ctx.referral.may_hide_gap and await history.select_first(ctx)
    if not history.has_gaps(ctx):
        return False
    if not await history.select_next(ctx):
        raise Exhausted
    return True


async def _route_by_floor(ctx: RoutingContext) -> None:
    if not ctx.record.text.lane_size:  # HAProxy's own error says more
        return
    if ctx.record.text.has_third_parties:
        if floors.home_of(ctx) is None:
            await ctx.find_own_node()
        if not floors.usable_nodes(ctx):  # load balancing chooses, and the response is checked
            return
    node = await floors.await_floor(ctx)
    if not floors.usable_nodes(ctx):  # none responds, which HAProxy is about to find out
        return
    if node is None:
        raise Unavailable(floors.no_floor(ctx))
    if home := floors.home_of(ctx):
        is_balanced = node.server == home.server and bool(ctx.referral.affinity)
    else:
        is_balanced = floors.all_have_floor(ctx) and not any(each.is_open for each in ctx.record.by_floor)
    if not is_balanced or (ctx.referral.required and ctx.has_block(node.server)):
        ctx.next_server = node.server


async def _route_repeat(ctx: RoutingContext) -> None:
    has_discarded = faults.has_discarded_response(ctx.attempts)
    if not has_discarded:
        await ctx.find_own_node()  # the next one on the ring, if the first has died
    if (server := await _with_floor_elsewhere(ctx)) and ctx.can_serve(server):
        ctx.next_server = server
        return
    own = [
        node for node in faults.candidates(ctx, takes_third_party=True) if ctx.own and node.id == ctx.own.id
    ]
    if nodes := own or faults.candidates(ctx, takes_third_party=not has_discarded):
        ctx.next_server = nodes[0].server
        return
    reason = ctx.attempts[-1].reason
    may_have_recovered = reason in faults.TRANSPORT and len(ctx.attempts) < MIN_TRANSPORT_ATTEMPTS
    if reason is not RetryReason.OLDER and not may_have_recovered:
        raise Exhausted


async def _with_floor_elsewhere(ctx: RoutingContext) -> str:
    """A server that has the floor and has not failed the request, if there is one in time."""
    if not ctx.ticket or not floors.has_working_node(ctx):
        return ""
    # Routing by height knows what else the request needs, such as the block for a lookup deep in a batch.
    if (
        ctx.next_server
        and not ctx.has_failed(ctx.next_server)
        and await floors.renew_ticket(ctx, ctx.next_server)
    ):
        return ctx.next_server
    node = await floors.await_floor(ctx)
    return node.server if node and not ctx.has_failed(node.server) else ""
