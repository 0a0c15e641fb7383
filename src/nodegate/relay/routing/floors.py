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

from nodegate.relay.routing.context import MAX_WAIT, SHORT_WAIT, Case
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


def no_floor(case: Case) -> str:
    return f"no node has caught up with block {case.record.height}, which you have seen, try again soon"


def usable_nodes(case: Case) -> list[Node]:
    """The lane's nodes that may serve the request: the client's own and those for a detour, unless it is pinned."""
    pinned = case.referral.pinned
    return [
        node
        for node in case.record.by_floor
        if node.is_reachable and node.is_up and node.server not in case.unindexed
        if pinned or not case.lacks_state(node.server)
        if (node.server == pinned if pinned else case.may_detour_to(node) or _is_home(case, node))
    ]


def home_of(case: Case) -> Node | None:
    """The client's own node, if it is usable and has not failed the request."""
    homes = (node for node in usable_nodes(case) if _is_home(case, node))
    return next((node for node in homes if not case.has_failed(node.server)), None)


def all_have_floor(case: Case) -> bool:
    return all(node.has_floor for node in usable_nodes(case) if node.is_preferred)


def has_working_node(case: Case) -> bool:
    return any(not case.has_failed(node.server) for node in usable_nodes(case))


def best_node(case: Case) -> Node | None:
    """A node that has the floor: the client's own, else one that it has just read from, else one that is not a backup. One
    that has failed the request comes last."""
    if (home := home_of(case)) and home.has_floor:
        return home
    having = [node for node in _rotated(usable_nodes(case), case.turn) if node.has_floor]
    return min(
        having,
        key=lambda node: (case.has_failed(node.server), not node.is_open, not node.is_preferred),
        default=None,
    )


async def close_reads(case: Case, chosen: str = "") -> bool:
    """Ask the nodes with open reads for their heads, except `chosen`, which cannot have gone back. True if there were any."""
    servers = [node.server for node in case.record.by_floor if node.is_open and node.server != chosen]
    for server in servers:
        if (await case.ask(server)).height is None:
            await case.report_unreachable(server)
    return bool(servers)


async def with_floor(case: Case, servers: Sequence[str]) -> list[str]:
    """Those of the servers that have the floor. They are asked if none is known to."""
    if not case.ticket:
        return list(servers)

    def among(*, has_floor: bool) -> list[str]:
        nodes = (node for node in usable_nodes(case) if node.server in servers)
        return [node.server for node in nodes if node.has_floor is has_floor]

    case.name(servers)
    if not {node.server for node in case.record.by_floor}.issuperset(servers):
        await case.refresh()
    if among(has_floor=True) or not among(has_floor=False):
        return among(has_floor=True)
    await close_reads(case)
    await _probe_all(case, among(has_floor=False)[:MAX_ASKS], case.record.height)
    case.ticket = case.record.ticket
    return among(has_floor=True)


async def renew_ticket(case: Case, server: str) -> bool:
    """For an attempt at this server. True if it has the floor."""
    if not usable_nodes(case):  # the request has no ticket, or the pool no heights
        return True
    await close_reads(case, server)
    case.ticket = case.record.ticket
    return bool(await with_floor(case, [server]))


async def await_floor(case: Case, seconds: float = MAX_WAIT) -> Node | None:
    """A node with the floor, if there is one in time. Renews the ticket.

    After `SHORT_WAIT`, any such node will do, even one that has failed the request. The wait then goes on only while the
    floor is held, and no longer releases it: waiting must not turn an error into an older result."""
    short_end = case.gateway.now() + SHORT_WAIT
    node = None
    for look, delay in enumerate(case.delays(seconds)):
        may_release = look >= _PATIENT_LOOKS and case.gateway.now() < short_end
        await case.pause(delay)
        is_overdue = case.gateway.now() >= short_end
        needs_home = not is_overdue and _needs_home(case)
        # If the floor is an orphan, only a higher head shows that a node has passed it.
        asks_for_head = look >= _PATIENT_LOOKS and look % 2 == 0
        if look == _PATIENT_LOOKS and node is None and _may_have_left_third_party(case):
            case.invited = case.invited or await case.balanced_server()
        servers = _servers_to_ask(case, look, only_preferred=look == 0 or needs_home)
        if look >= _PATIENT_LOOKS and node is None:
            servers += _absent_holders(case)
        await _probe_all(case, servers, None if asks_for_head else case.record.height)
        node = await _best_after_closing(case)
        if may_release:
            node = node or await _best_after_release(case)
        if node and (is_overdue or _is_final(case, node, needs_home=needs_home)):
            break
        if is_overdue and not (case.record.is_held and usable_nodes(case)):
            break
    case.ticket = case.record.ticket
    return node


def _is_home(case: Case, node: Node) -> bool:
    return node.id == case.own.id if case.own else node.is_home


def _rotated(nodes: list[Node], turn: int) -> list[Node]:
    start = turn % len(nodes) if nodes else 0
    return nodes[start:] + nodes[:start]


def _needs_home(case: Case) -> bool:
    """Read-your-writes: other nodes may lack the client's write, so they serve only if its own does not catch up."""
    return case.record.is_writing and home_of(case) is not None


def _may_have_left_third_party(case: Case) -> bool:
    """A payment makes a trusted node the client's home, even one that lacks what the client's own node has shown."""
    if not case.record.text.has_third_parties or not case.referral.affinity or case.referral.pinned:
        return False
    home = home_of(case)
    return home is not None and home.is_trusted


def _is_final(case: Case, node: Node, *, needs_home: bool) -> bool:
    if needs_home and not _is_home(case, node):
        return False
    return not (case.has_failed(node.server) and has_working_node(case))


def _servers_to_ask(case: Case, look: int, *, only_preferred: bool) -> list[str]:
    """The client's own node, or those that load balancing may choose. Others only if none has the floor."""
    home = home_of(case)
    if home and look == 0 and _is_futile_to_ask(case, home):
        return []
    if home and (home.has_floor or only_preferred):
        return [] if home.has_floor else [home.server]
    lacking = (node for node in _rotated(usable_nodes(case), case.turn + look) if not node.has_floor)
    return [node.server for node in lacking if node.is_preferred or not only_preferred][:MAX_ASKS]


def _is_futile_to_ask(case: Case, home: Node) -> bool:
    """True if another node can serve at once, while a long round trip would probably find the client's own still behind.

    That one is asked again after the client's next pause, or the few trusted nodes would collect all clients."""
    if case.record.is_writing or home.server not in case.distant:
        return False
    other = best_node(case)
    return other is not None and (other.is_open or case.record.is_fresh)


def _holders(case: Case) -> list[Node]:
    """The nodes that have the floor, and are not known to be dead."""
    return [node for node in case.record.by_floor if node.has_floor and node.is_reachable]


def _absent_holders(case: Case) -> list[str]:
    """The few nodes that alone have the floor, but are down in the lane. The guard insists on their block until it learns
    that they are dead, which a probe shows."""
    holders = _holders(case)
    return [node.server for node in holders if not node.is_up] if len(holders) <= MAX_ASKS else []


async def _probe_all(case: Case, servers: Sequence[str], height: int | None) -> None:
    """Concurrent reports may overtake each other, so the record is read once more."""
    before = case.record
    await asyncio.gather(*(case.probe(server, height) for server in servers))
    if len(servers) > 1 or (servers and case.record is before):
        await case.refresh()


async def _best_after_closing(case: Case) -> Node | None:
    node = best_node(case)
    # Load balancing is then about to choose the client's node, so no read may stay open.
    is_balanced = home_of(case) is None and all_have_floor(case)
    for _ in range(CLOSE_ROUNDS):
        if not await close_reads(case, node.server if node and not is_balanced else ""):
            break
        node = best_node(case)
    return node


async def _best_after_release(case: Case) -> Node | None:
    # The floor belongs to all of the client's calls. A node that only lacks this call's index still has it for the others.
    if any(node.is_up and node.is_trusted and case.lacks_state(node.server) for node in _holders(case)):
        return None
    for _ in range(RELEASE_STEPS):
        if case.record.is_held:
            break
        await case.refresh(release=True)
        if node := best_node(case):
            return node
    return None
