"""Policy: a call for a range of blocks waits briefly for a node that has the last block. Any other node would truncate
the result.

For example, an indexer asks for the logs of blocks 90 to 100, while the nodes were last seen at block 99. A node at 99
would return the logs up to there, without an error. So the nodes are asked for block 100 in turn, and the first that
has it gets the call. If none has it after two seconds, the indexer gets an error. A range up to block 1,000,000 gets
that error at once."""

from __future__ import annotations

import random

from nodegate.relay.routing import faults, probing, waits
from nodegate.relay.routing.context import RoutingContext, Unavailable
from nodegate.relay.routing.record import Node
from nodegate.relay.routing.waits import SHORT_WAIT


def no_block(height: int | None) -> str:
    """The error message for a client whose requested block no node has."""
    return f"block {height} is not available yet, try again soon"


def lane_nodes(ctx: RoutingContext, *, takes_any: bool = False) -> list[Node]:
    """List the lane's nodes that may serve the request, the client's sticky node first.

    Backups and deprioritised nodes are included only if `takes_any` is set or no other node is left. Nodes that have
    already returned an error for this request are listed only as a last resort, so that it waits for a working node to
    catch up instead."""
    record = ctx.record
    own = record.nodes.get(ctx.own.server) if ctx.own else None
    # A pinned request, such as one of a quorum read, may use only its chosen node.
    pinned = ctx.referral.pinned
    others = [
        node
        for node in record.by_block
        if node.is_up and (node.server == pinned if pinned else ctx.may_detour_to(node))
        if own is None or node.server != own.server
    ]
    preferred = [own] if own and own.is_up else []
    nodes = (preferred + [node for node in others if node.is_preferred or takes_any]) or others
    return [node for node in nodes if not faults.has_refused(ctx, node.server)] or nodes


async def await_block(ctx: RoutingContext) -> None:
    """Wait for a node that has the last block of the requested range, and set `ctx.next_server` to it. Raises
    Unavailable."""
    suggested = ctx.next_server
    ctx.next_server = ""
    await probing.find_own_node(ctx)
    # Do not wait for a block if the lane is empty: HAProxy then returns a more specific error. Do not wait either if
    # the lane has only third parties, none of them the client's sticky node. Load balancing then picks a node, and
    # HAProxy checks afterwards that it had the required block.
    if not ctx.record.text.lane_size or (ctx.record.text.has_third_parties and not lane_nodes(ctx)):
        return
    for look, delay in enumerate(waits.delays(ctx, SHORT_WAIT)):
        await waits.pause(ctx, delay)
        nodes = lane_nodes(ctx)
        nodes = [node for node in nodes if node.server in ctx.serving] or nodes
        if server := _known_server(ctx, nodes, suggested):
            ctx.next_server = server
            return
        # Give up if no node is left, or after one probe if the requested block is far beyond the known head. That one
        # probe is worthwhile because a development chain can jump many blocks ahead.
        if not nodes or (look and not ctx.record.text.is_plausible):
            break
        server = nodes[(ctx.turn + look) % len(nodes)].server
        if await probing.probe(ctx, server, ctx.required_block):
            ctx.next_server = server
            return
    ctx.next_server = _known_server(ctx, lane_nodes(ctx, takes_any=True), "")
    if not ctx.next_server:
        raise Unavailable(no_block(ctx.required_block))


def _known_server(ctx: RoutingContext, nodes: list[Node], suggested: str) -> str:
    """Choose a server that is known to have the required block; "" if there is none. The server that HAProxy has
    `suggested` comes first, then the client's sticky node, then a random one."""
    having = {node.id: node.server for node in nodes if ctx.has_block(node.server)}
    is_usable = suggested in ctx.record.nodes and not faults.has_refused(ctx, suggested)
    if is_usable and ctx.has_block(suggested):
        return suggested
    last = ctx.own.id if ctx.own else ctx.record.text.home_id
    if last in having and (ctx.own or ctx.referral.affinity):
        return having[last]
    return random.choice(list(having.values())) if having else ""
