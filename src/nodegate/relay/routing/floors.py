"""Policy: a client's request waits briefly for a node that has everything that the client has seen.

For example, a wallet has seen block 100 in a notification, and asks for its balance. The guard last saw nodes A and B at
block 99, so it cannot choose. The relay asks the wallet's own node A for block 100, then B too. Neither has it yet. At the next
look B has it, and gets the call. If no node gets the block within five seconds, the wallet gets an error instead of an old balance.

- The *floor* is the newest block that the client has seen: here, block 100.
- An *open read* is a response that named no block, such as that balance. B may have had block 101 by then. So before another
  node serves the wallet, B is asked for its head. That *closes* the read, and raises the floor.
- A *ticket* records the floor, the open reads and the time at which an attempt starts. The response is checked against what its
  node was known to have at that time. So what the relay learns counts only once the attempt has a new ticket.

`guard/chain/floors.zig` has the rule. This module gathers the evidence that the guard lacks."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from nodegate.relay.routing.context import MAX_WAIT, SHORT_WAIT, RoutingContext
from nodegate.relay.routing.record import Node

MAX_ASKS = 3
"""Nodes per look."""

CLOSE_ROUNDS = 2
"""How often the nodes with open reads are asked. A second round is needed if the first has revealed a reorg, or has raised
the floor so that another node is chosen."""

RELEASE_STEPS = 3
"""See `Floor.release` in floors.zig."""

_PATIENT_LOOKS = 2
"""The first looks ask only for the floor's block. Later ones also ask for heads, and may give up a floor that no node has."""


def no_floor(ctx: RoutingContext) -> str:
    return f"no node has caught up with block {ctx.record.height}, which you have seen, try again soon"


def usable_nodes(ctx: RoutingContext) -> list[Node]:
    """The lane's nodes that may serve the request: the client's own and those for a detour, unless it is pinned."""
    pinned = ctx.referral.pinned
    return [
        node
        for node in ctx.record.by_floor
        if node.is_reachable and node.is_up and node.server not in ctx.unindexed
        if pinned or not ctx.lacks_state(node.server)
        if (node.server == pinned if pinned else ctx.may_detour_to(node) or _is_home(ctx, node))
    ]


def home_of(ctx: RoutingContext) -> Node | None:
    """The client's own node, if it is usable and has not failed the request."""
    homes = (node for node in usable_nodes(ctx) if _is_home(ctx, node))
    return next((node for node in homes if not ctx.has_failed(node.server)), None)


def all_have_floor(ctx: RoutingContext) -> bool:
    return all(node.has_floor for node in usable_nodes(ctx) if node.is_preferred)


def has_working_node(ctx: RoutingContext) -> bool:
    return any(not ctx.has_failed(node.server) for node in usable_nodes(ctx))


def best_node(ctx: RoutingContext) -> Node | None:
    """A node that has the floor: the client's own, else one that it has just read from, else one that is not a backup. One
    that has failed the request comes last."""
    if (home := home_of(ctx)) and home.has_floor:
        return home
    having = [node for node in ctx.rotated(usable_nodes(ctx)) if node.has_floor]
    return min(
        having,
        key=lambda node: (ctx.has_failed(node.server), not node.is_open, not node.is_preferred),
        default=None,
    )


async def close_reads(ctx: RoutingContext, chosen: str = "") -> bool:
    """Ask the nodes with open reads for their heads, except `chosen`, which cannot have gone back. True if there were any."""
    servers = [node.server for node in ctx.record.by_floor if node.is_open and node.server != chosen]
    for server in servers:
        if (await ctx.ask(server)).height is None:
            await ctx.report_unreachable(server)
    return bool(servers)


async def with_floor(ctx: RoutingContext, servers: Sequence[str]) -> list[str]:
    """Those of the servers that have the floor. They are asked if none is known to."""
    if not ctx.ticket:
        return list(servers)

    def among(*, has_floor: bool) -> list[str]:
        nodes = (node for node in usable_nodes(ctx) if node.server in servers)
        return [node.server for node in nodes if node.has_floor is has_floor]

    ctx.keep_in_record(servers)
    if not {node.server for node in ctx.record.by_floor}.issuperset(servers):
        await ctx.refresh()
    if among(has_floor=True) or not among(has_floor=False):
        return among(has_floor=True)
    await close_reads(ctx)
    await _probe_all(ctx, among(has_floor=False)[:MAX_ASKS], ctx.record.height)
    ctx.ticket = ctx.record.ticket
    return among(has_floor=True)


async def renew_ticket(ctx: RoutingContext, server: str) -> bool:
    """For an attempt at this server. True if it has the floor."""
    if not usable_nodes(ctx):  # the request has no ticket, or the pool no heights
        return True
    await close_reads(ctx, server)
    ctx.ticket = ctx.record.ticket
    return bool(await with_floor(ctx, [server]))


async def await_floor(ctx: RoutingContext, seconds: float = MAX_WAIT) -> Node | None:
    """A node with the floor, if there is one in time. Renews the ticket.

    After `SHORT_WAIT`, any such node will do, even one that has failed the request. The wait then goes on only while the
    floor is held, and no longer releases it: waiting must not turn an error into an older result."""
    short_end = ctx.gateway.now() + SHORT_WAIT
    node = None
    for look, delay in enumerate(ctx.delays(seconds)):
        may_release = look >= _PATIENT_LOOKS and ctx.gateway.now() < short_end
        await ctx.pause(delay)
        is_overdue = ctx.gateway.now() >= short_end
        needs_home = not is_overdue and _needs_home(ctx)
        # If the floor is an orphan, only a higher head shows that a node has passed it.
        asks_for_head = look >= _PATIENT_LOOKS and look % 2 == 0
        if look == _PATIENT_LOOKS and node is None and _may_have_left_third_party(ctx):
            ctx.invited = ctx.invited or await ctx.balanced_server()
        servers = _servers_to_ask(ctx, look, only_preferred=look == 0 or needs_home)
        if look >= _PATIENT_LOOKS and node is None:
            servers += _absent_holders(ctx)
        await _probe_all(ctx, servers, None if asks_for_head else ctx.record.height)
        node = await _best_after_closing(ctx)
        if may_release:
            node = node or await _best_after_release(ctx)
        if node and (is_overdue or _is_final(ctx, node, needs_home=needs_home)):
            break
        if is_overdue and not (ctx.record.is_held and usable_nodes(ctx)):
            break
    ctx.ticket = ctx.record.ticket
    return node


def _is_home(ctx: RoutingContext, node: Node) -> bool:
    return node.id == ctx.own.id if ctx.own else node.is_home


def _needs_home(ctx: RoutingContext) -> bool:
    """Read-your-writes: other nodes may lack the client's write, so they serve only if its own does not catch up."""
    return ctx.record.is_writing and home_of(ctx) is not None


def _may_have_left_third_party(ctx: RoutingContext) -> bool:
    """A payment makes a trusted node the client's home, even one that lacks what the client's own node has shown."""
    if not ctx.record.text.has_third_parties or not ctx.referral.affinity or ctx.referral.pinned:
        return False
    home = home_of(ctx)
    return home is not None and home.is_trusted


def _is_final(ctx: RoutingContext, node: Node, *, needs_home: bool) -> bool:
    if needs_home and not _is_home(ctx, node):
        return False
    return not (ctx.has_failed(node.server) and has_working_node(ctx))


def _servers_to_ask(ctx: RoutingContext, look: int, *, only_preferred: bool) -> list[str]:
    """The client's own node, or those that load balancing may choose. Others only if none has the floor."""
    home = home_of(ctx)
    if home and look == 0 and _is_futile_to_ask(ctx, home):
        return []
    if home and (home.has_floor or only_preferred):
        return [] if home.has_floor else [home.server]
    lacking = (node for node in ctx.rotated(usable_nodes(ctx), look) if not node.has_floor)
    return [node.server for node in lacking if node.is_preferred or not only_preferred][:MAX_ASKS]


def _is_futile_to_ask(ctx: RoutingContext, home: Node) -> bool:
    """True if another node can serve at once, while a long round trip would probably find the client's own still behind.

    That one is asked again after the client's next pause, or the few trusted nodes would collect all clients."""
    if ctx.record.is_writing or home.server not in ctx.distant:
        return False
    other = best_node(ctx)
    return other is not None and (other.is_open or ctx.record.is_fresh)


def _holders(ctx: RoutingContext) -> list[Node]:
    """The nodes that have the floor, and are not known to be dead."""
    return [node for node in ctx.record.by_floor if node.has_floor and node.is_reachable]


def _absent_holders(ctx: RoutingContext) -> list[str]:
    """The few nodes that alone have the floor, but are down in the lane. The guard insists on their block until it learns
    that they are dead, which a probe shows."""
    holders = _holders(ctx)
    return [node.server for node in holders if not node.is_up] if len(holders) <= MAX_ASKS else []


async def _probe_all(ctx: RoutingContext, servers: Sequence[str], height: int | None) -> None:
    """Concurrent reports may overtake each other, so the record is read once more."""
    before = ctx.record
    await asyncio.gather(*(ctx.probe(server, height) for server in servers))
    if len(servers) > 1 or (servers and ctx.record is before):
        await ctx.refresh()


async def _best_after_closing(ctx: RoutingContext) -> Node | None:
    node = best_node(ctx)
    # Load balancing is then about to choose the client's node, so no read may stay open.
    is_balanced = home_of(ctx) is None and all_have_floor(ctx)
    for _ in range(CLOSE_ROUNDS):
        if not await close_reads(ctx, node.server if node and not is_balanced else ""):
            break
        node = best_node(ctx)
    return node


async def _best_after_release(ctx: RoutingContext) -> Node | None:
    # The floor belongs to all of the client's calls. A node that only lacks this call's index still has it for the others.
    if any(node.is_up and node.is_trusted and ctx.lacks_state(node.server) for node in _holders(ctx)):
        return None
    for _ in range(RELEASE_STEPS):
        if ctx.record.is_held:
            break
        await ctx.refresh(release=True)
        if node := best_node(ctx):
            return node
    return None
