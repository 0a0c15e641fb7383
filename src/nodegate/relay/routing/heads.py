"""Policy: retry a "not found" at the node with the highest head. See `compare_heads` in the policy.

A client may have the item's id from a response that names no height, such as a page of events. The guard then cannot
know that the node which sent it is ahead. And on a chain with several blocks a second, the heights from health checks
are too old to identify the highest node.

For example, Bitcoin node A announces a block over ZeroMQ, and the client asks for it at node B, which returns "Block
not found". The relay asks all nodes for their heads. A is one block higher than the others, so it gets the call."""

from __future__ import annotations

import asyncio
from functools import partial

from nodegate.haproxy.contract.referrals import Flag
from nodegate.relay.routing import probing
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.recent import HeadsRound

MAX_ASKED = 8
"""Maximum number of nodes that are asked for their heads at once. In a larger pool, nodes that the guard knows to be
ahead come first."""

HEAD_TIMEOUT = 0.5


def covers_pool(ctx: RoutingContext) -> bool:
    """True if the pool is so small that the relay can ask all trusted nodes of the primary tier for their heads at
    once."""
    return len(_servers(ctx)) <= MAX_ASKED


async def highest(ctx: RoutingContext, lacking: str) -> str:
    """Choose the server with the highest head, for a retry after the server `lacking` has not found an item; "" if no
    retry is possible.

    The result may be `lacking` itself, which may have got the block since its response."""
    known = _servers(ctx)
    servers = [each for each in known if ctx.offers_method(each) and not ctx.has_failed(each)]
    if ctx.referral.is_paid or not ctx.referral.retries or servers in ([], [lacking]):
        return ""
    shared = ctx.recent.heads.setdefault(ctx.referral.pool, HeadsRound())
    heights = await shared.current(
        partial(_ask_all, ctx, known[:MAX_ASKED]), ctx.gateway.now, ctx.gateway.sleep
    )
    top = max((heights[server] for server in servers if server in heights), default=None)
    best = [server for server in servers if top is not None and heights.get(server) == top]
    # Among equally high nodes, prefer one other than the node that has just returned "not found", and then the least
    # pruned. If the item turns out to be old rather than new, that saves a further retry.
    return min(best, key=lambda each: (each == lacking, ctx.holdings_of(each).ranks), default="")


async def _ask_all(ctx: RoutingContext, servers: list[str]) -> dict[str, int]:
    """Ask the nodes for their heads, and return the heights by server."""
    heights = await _heights(ctx, servers)
    # Probe the nodes that have not responded a second time, so that one lost packet cannot hide the only node with the
    # requested item. Nodes that were already unreachable are skipped.
    silent = [each for each in servers if each not in heights and ctx.members[each].is_reachable]
    return heights | await _heights(ctx, silent)


async def _heights(ctx: RoutingContext, servers: list[str]) -> dict[str, int]:
    asked = await asyncio.gather(*(probing.ask(ctx, server, timeout=HEAD_TIMEOUT) for server in servers))
    heights = zip(servers, (each.height for each in asked), strict=True)
    return {server: height for server, height in heights if height is not None}


def _servers(ctx: RoutingContext) -> list[str]:
    """List the servers to ask for their heads: the trusted primaries, beginning with those known to be ahead.

    A node that has failed this request is included, because other requests share the results. Whether a node is up is
    taken from HAProxy, because the guard notices a node's recovery slightly later."""
    nodes = [
        node for node in ctx.members.values() if node.is_up and node.is_trusted and not node.has(Flag.BACKUP)
    ]
    ahead = ctx.referral.alternatives.split()
    ranked = sorted(ctx.rotated(nodes), key=lambda node: str(node.id) not in ahead)
    return [node.server for node in ranked]
