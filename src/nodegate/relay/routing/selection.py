"""Selects the node for an attempt, the first one or a repeat, if the guard cannot do so from what it already knows.

For example, a client that has seen block 100 asks for the logs of blocks 90 to 100. The relay waits for a node that has
block 100 (`blocks.py`), has everything else that the client has seen (`floors.py`), and has indexed that block's logs
(`logs.py`). If the relay retries the call, the same happens again among the nodes that have not failed it."""

from __future__ import annotations

from nodegate.haproxy.contract.attempts import parse_advice
from nodegate.model.call_stats import RetryReason
from nodegate.relay.routing import blocks, faults, floors, history, logs, probing
from nodegate.relay.routing.context import RoutingContext, Unavailable

MIN_TRANSPORT_ATTEMPTS = 3
"""Attempts that a request may get after connection failures even if no untried node is left. A lane's only node may
just have closed an idle connection."""


class Exhausted(Exception):
    """No retry or no node is left for a request that the relay is retrying."""


async def select(ctx: RoutingContext) -> None:
    """Choose the node for the next attempt, waiting for one if necessary, and store it in `ctx.next_server`. That stays
    empty if load balancing may choose. Raises Unavailable and Exhausted."""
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
    """Choose a node with more history if the request needs one, and return True if one was chosen. Raises Unavailable
    and Exhausted."""
    if not ctx.attempts:
        return ctx.referral.may_hide_gap and await history.select_first(ctx)
    if not history.has_gaps(ctx):
        return False
    if not await history.select_next(ctx):
        raise Exhausted
    return True


async def _route_by_floor(ctx: RoutingContext) -> None:
    # Do not wait if the lane has no nodes. HAProxy then returns its own error, which says more than that no node has
    # caught up.
    if not ctx.record.text.lane_size:
        return
    if ctx.record.text.has_third_parties:
        if floors.home_of(ctx) is None:
            await probing.find_own_node(ctx)
        # If the lane has only third parties, none of them the client's sticky node, there is no node to wait for. Load
        # balancing picks one, and the guard checks afterwards that its response is not stale.
        if not floors.usable_nodes(ctx):
            return
    node = await floors.await_floor(ctx)
    # No node has responded to the probes. HAProxy will find that out too, and return its own error.
    if not floors.usable_nodes(ctx):
        return
    if node is None:
        # No node has the client's floor. Send a write anyway: it may not depend on that block, so a lagging node is
        # better than an error.
        if ctx.is_write:
            return
        raise Unavailable(floors.no_floor(ctx))
    if home := floors.home_of(ctx):
        is_balanced = node.server == home.server and bool(ctx.referral.affinity)
    else:
        is_balanced = floors.all_have_floor(ctx) and not any(each.is_open for each in ctx.record.by_floor)
    # While some nodes lag, send a write to the chosen node explicitly. Load balancing may have moved the client to a
    # lagging node since its last request, and not every write can be retried.
    is_exact = ctx.is_write and node.is_trusted and node.is_preferred and not floors.all_have_floor(ctx)
    if not is_balanced or is_exact or (ctx.referral.required and ctx.has_block(node.server)):
        ctx.next_server = node.server


async def _route_repeat(ctx: RoutingContext) -> None:
    has_discarded = faults.has_discarded_response(ctx.attempts)
    if not has_discarded:
        # Look up the client's sticky node again: if it has died, the next node on the hash ring has taken its place.
        await probing.find_own_node(ctx)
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
    """Wait for a server that has caught up with the client and has not failed the request; "" if there is none in
    time."""
    if not ctx.ticket or not floors.has_working_node(ctx):
        return ""
    # Keep the server that was already chosen, if it has caught up with the client. It may have been chosen for another
    # need, such as a block that one call of a batch asks for.
    if (
        ctx.next_server
        and not ctx.has_failed(ctx.next_server)
        and await floors.renew_ticket(ctx, ctx.next_server)
    ):
        return ctx.next_server
    node = await floors.await_floor(ctx)
    return node.server if node and not ctx.has_failed(node.server) else ""
