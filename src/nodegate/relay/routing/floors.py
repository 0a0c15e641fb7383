"""Policy: a client's request waits briefly for a node that has everything that the client has seen.

For example, a wallet has seen block 100 in a notification, and asks for its balance. The guard last saw nodes A and B
at block 99, so it cannot choose. The relay asks the wallet's sticky node A for block 100, then B too. Neither has it
yet. At the next poll B has it, and gets the call. If no node gets the block within five seconds, the wallet gets an
error instead of an old balance. A transaction waits in the same way, but is then sent anyway.

- The *floor* is the newest block that the client has seen: here, block 100.
- An *open read* is a response that named no block, such as that balance. B may have had block 101 by then. So before
  another node serves the wallet, B is asked for its head. That *closes* the read, and raises the floor.
- A *ticket* records the floor, the open reads and the time at which an attempt starts. The response is checked against
  what its node was known to have at that time. So what the relay learns counts only once the attempt has a new ticket.

`guard/chain/floors.zig` defines when a node is recent enough. This module gathers the evidence that the guard lacks."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from nodegate.relay.routing import probing, snapshots, waits
from nodegate.relay.routing.context import MAX_WAIT, RoutingContext
from nodegate.relay.routing.record import Node
from nodegate.relay.routing.waits import SHORT_WAIT

MAX_ASKS = 3
"""Maximum number of nodes to probe in one poll."""

CLOSE_ROUNDS = 2
"""The most rounds of asking a client's recent nodes for their heads, to find the client's floor. A second round is
needed if the first reveals a reorg, or a newer block that changes the choice of node."""

RELEASE_STEPS = 3
"""Number of steps in which the guard relaxes monotonic reads if no node has the client's floor: it ignores that block's
hash. Only if the height is in doubt too, it then accepts the highest available block, and then any. See `Floor.release`
in floors.zig."""

_PATIENT_LOOKS = 2
"""The number of initial polls that ask nodes only for the client's floor, while a request waits for that block. Later
polls also ask for the nodes' heads, and may accept an older block, in case the client's block was orphaned."""


def no_floor(ctx: RoutingContext) -> str:
    """The error message for a client that has seen a block which no usable node has."""
    return f"no node has caught up with block {ctx.record.height}, which you have seen, try again soon"


def usable_nodes(ctx: RoutingContext) -> list[Node]:
    """List the reachable nodes that may serve the request: the client's sticky node, and the nodes that may replace it,
    normally the trusted ones. A pinned request can use only its pinned node."""
    pinned = ctx.referral.pinned
    return [
        node
        for node in ctx.record.by_floor
        if node.is_reachable and node.is_up and node.server not in ctx.unindexed
        if pinned or not ctx.lacks_state(node.server)
        if (node.server == pinned if pinned else ctx.may_detour_to(node) or _is_home(ctx, node))
    ]


def home_of(ctx: RoutingContext) -> Node | None:
    """The client's sticky node, if it is usable and has not failed the request."""
    homes = (node for node in usable_nodes(ctx) if _is_home(ctx, node))
    return next((node for node in homes if not ctx.has_failed(node.server)), None)


def all_have_floor(ctx: RoutingContext) -> bool:
    return all(node.has_floor for node in usable_nodes(ctx) if node.is_preferred)


def has_working_node(ctx: RoutingContext) -> bool:
    return any(not ctx.has_failed(node.server) for node in usable_nodes(ctx))


def best_node(ctx: RoutingContext) -> Node | None:
    """Choose a node that has the client's floor; None if none has it.

    The client's sticky node comes first, then one that it has just read from, then one that is neither a backup nor
    deprioritised. A node that has failed the request comes last."""
    if (home := home_of(ctx)) and home.has_floor:
        return home
    having = [node for node in ctx.rotated(usable_nodes(ctx)) if node.has_floor]
    return min(
        having,
        key=lambda node: (ctx.has_failed(node.server), not node.is_open, not node.is_preferred),
        default=None,
    )


async def close_reads(ctx: RoutingContext, chosen: str = "") -> bool:
    """Ask the nodes that have recently served the client for their heads. A response such as a balance names no block,
    so for monotonic reads the guard assumes that the client has seen everything up to that node's head. Return True if
    any node was asked.

    The server `chosen` for the request is skipped, because it cannot be behind its own earlier responses."""
    servers = [node.server for node in ctx.record.by_floor if node.is_open and node.server != chosen]
    for server in servers:
        if (await probing.ask(ctx, server)).height is None:
            await snapshots.report_unreachable(ctx, server)
    return bool(servers)


async def with_floor(ctx: RoutingContext, servers: Sequence[str]) -> list[str]:
    """Return the `servers` that have the client's floor. If none is known to have it, probe a few first."""
    if not ctx.ticket:
        return list(servers)

    def among(*, has_floor: bool) -> list[str]:
        nodes = (node for node in usable_nodes(ctx) if node.server in servers)
        return [node.server for node in nodes if node.has_floor is has_floor]

    ctx.keep_in_record(servers)
    if not {node.server for node in ctx.record.by_floor}.issuperset(servers):
        await snapshots.refresh(ctx)
    if among(has_floor=True) or not among(has_floor=False):
        return among(has_floor=True)
    await close_reads(ctx)
    await _probe_all(ctx, among(has_floor=False)[:MAX_ASKS], ctx.record.height)
    ctx.ticket = ctx.record.ticket
    return among(has_floor=True)


async def renew_ticket(ctx: RoutingContext, server: str) -> bool:
    """Prepare an attempt at `server` by refreshing `ctx.ticket`, the monotonic-read state against which the guard will
    check the response. Return True if the server has the client's floor."""
    # Any server will do if there are no nodes to compare: monotonic reads do not apply to the request, or the guard
    # knows no heights for the pool.
    if not usable_nodes(ctx):
        return True
    await close_reads(ctx, server)
    ctx.ticket = ctx.record.ticket
    return bool(await with_floor(ctx, [server]))


async def await_floor(ctx: RoutingContext, seconds: float = MAX_WAIT) -> Node | None:
    """Wait up to `seconds` for a node that has the client's floor, and return it; None if no node catches up. Also
    refresh the request's monotonic-read state, `ctx.ticket`.

    During the first two seconds, the guard may settle for an older block if no node has the client's block. After two
    seconds:

    - The guard no longer settles for an older block, so a long wait ends in an error rather than a stale result.
    - A block that only a third party has returned is the exception, and is no longer required. Otherwise the guard
      would insist on it for as long as that node serves the client's other calls.
    - A node that has already failed this request is accepted too.
    - The wait continues only if the client saw its block within the last few seconds."""
    short_end = ctx.gateway.now() + SHORT_WAIT
    node = None
    for look, delay in enumerate(waits.delays(ctx, seconds)):
        is_early = look >= _PATIENT_LOOKS and ctx.gateway.now() < short_end
        await waits.pause(ctx, delay)
        is_overdue = ctx.gateway.now() >= short_end
        needs_home = not is_overdue and _needs_home(ctx)
        # Later polls alternate between asking for the client's floor and for the head. If that block was orphaned, no
        # node will return it, and only a higher head proves that a node has passed it.
        asks_for_head = look >= _PATIENT_LOOKS and look % 2 == 0
        if look == _PATIENT_LOOKS and node is None and _may_have_left_third_party(ctx) and not ctx.invited:
            balanced = await probing.balanced_node(ctx)
            ctx.invited = balanced.server if balanced else ""
        servers = _servers_to_ask(ctx, look, only_preferred=look == 0 or needs_home)
        if look >= _PATIENT_LOOKS and node is None:
            servers += _absent_holders(ctx)
        await _probe_all(ctx, servers, None if asks_for_head else ctx.record.height)
        node = await _best_after_closing(ctx)
        node = node or await _best_after_release(ctx, is_early=is_early, is_overdue=is_overdue)
        if node and (is_overdue or _is_final(ctx, node, needs_home=needs_home)):
            break
        if is_overdue and not (ctx.record.is_held and usable_nodes(ctx)):
            break
    ctx.ticket = ctx.record.ticket
    return node


def _is_home(ctx: RoutingContext, node: Node) -> bool:
    return node.id == ctx.own.id if ctx.own else node.is_home


def _needs_home(ctx: RoutingContext) -> bool:
    """True if the request should wait for the client's sticky node, because other nodes may lack the client's recent
    write (read-your-writes)."""
    return ctx.record.is_writing and home_of(ctx) is not None


def _may_have_left_third_party(ctx: RoutingContext) -> bool:
    """True if the client may have been moved from a third party to a trusted node. That happens when the client sends a
    transaction, because its next reads go to the trusted node that received it. This node may still lack blocks that
    the client has seen at the third party."""
    if not ctx.record.text.has_third_parties or not ctx.referral.affinity or ctx.referral.pinned:
        return False
    home = home_of(ctx)
    return home is not None and home.is_trusted


def _is_final(ctx: RoutingContext, node: Node, *, needs_home: bool) -> bool:
    if needs_home and not _is_home(ctx, node):
        return False
    return not (ctx.has_failed(node.server) and has_working_node(ctx))


def _servers_to_ask(ctx: RoutingContext, look: int, *, only_preferred: bool) -> list[str]:
    """Choose the servers to probe for the client's floor, in poll number `look` of a wait. Servers that are known to
    have that block are skipped, and the list is empty if the client's sticky node has it.

    With `only_preferred`, only the sticky node is probed. If the client has none, only nodes that are neither backups
    nor deprioritised are probed."""
    home = home_of(ctx)
    if home and look == 0 and _is_futile_to_ask(ctx, home):
        return []
    if home and (home.has_floor or only_preferred):
        return [] if home.has_floor else [home.server]
    lacking = (node for node in ctx.rotated(usable_nodes(ctx), look) if not node.has_floor)
    return [node.server for node in lacking if node.is_preferred or not only_preferred][:MAX_ASKS]


def _is_futile_to_ask(ctx: RoutingContext, home: Node) -> bool:
    """True if probing the client's sticky node `home` is not worth the round trip, because that node is distant and
    probably still behind, while another node can serve at once.

    This applies only if the client has just read from the other node, or has just seen a new block. If the probe were
    always skipped, clients would never return to their sticky nodes, and would all end up at the few trusted nodes."""
    if ctx.record.is_writing or home.server not in ctx.distant:
        return False
    other = best_node(ctx)
    return other is not None and (other.is_open or ctx.record.is_fresh)


def _holders(ctx: RoutingContext) -> list[Node]:
    """The nodes that have the client's floor, and are not known to be dead."""
    return [node for node in ctx.record.by_floor if node.has_floor and node.is_reachable]


def _absent_holders(ctx: RoutingContext) -> list[str]:
    """List the servers that have the client's floor, but that HAProxy has marked as down. The caller probes them,
    because the guard keeps requiring that block until it knows that all nodes with it are dead. If too many nodes have
    the block to probe them all at once, return an empty list."""
    holders = _holders(ctx)
    return [node.server for node in holders if not node.is_up] if len(holders) <= MAX_ASKS else []


async def _probe_all(ctx: RoutingContext, servers: Sequence[str], height: int | None) -> None:
    """Probe servers concurrently for a block, or for their heads if `height` is None. Then fetch the nodes' state from
    the guard once more: each probe also fetches it, but an older copy may arrive last."""
    before = ctx.record
    await asyncio.gather(*(probing.probe(ctx, server, height) for server in servers))
    if len(servers) > 1 or (servers and ctx.record is before):
        await snapshots.refresh(ctx)


async def _best_after_closing(ctx: RoutingContext) -> Node | None:
    node = best_node(ctx)
    # The nodes that recently served the client are asked for their heads next, to find the client's floor. The node
    # chosen for this request is normally skipped, because it cannot be behind its own responses. It is asked too if
    # load balancing may pick another node: when the client has no sticky node, and all nodes have caught up.
    is_balanced = home_of(ctx) is None and all_have_floor(ctx)
    for _ in range(CLOSE_ROUNDS):
        if not await close_reads(ctx, node.server if node and not is_balanced else ""):
            break
        node = best_node(ctx)
    return node


async def _best_after_release(ctx: RoutingContext, *, is_early: bool, is_overdue: bool) -> Node | None:
    """Choose a node although none has the client's floor, by having the guard relax that requirement step by step.
    Return None if the request must keep waiting for the block, or no node qualifies.

    - `is_early`: relax the requirement if the client saw the block more than a few seconds ago.
    - `is_overdue`: relax the requirement if the block is unconfirmed, and may be a third party's invention."""
    # Keep requiring the client's floor if a trusted node has it, and is unusable only because it lacks an optional
    # index that this method needs. Relaxing the requirement would allow stale results for all of the client's other
    # calls.
    if any(node.is_up and node.is_trusted and ctx.lacks_state(node.server) for node in _holders(ctx)):
        return None
    for _ in range(RELEASE_STEPS):
        has_expired = is_early and not ctx.record.is_held
        is_abandoned = is_overdue and ctx.record.text.is_floor_unconfirmed
        if not (has_expired or is_abandoned):
            break
        await snapshots.refresh(ctx, release=True)
        if node := best_node(ctx):
            return node
    return None
