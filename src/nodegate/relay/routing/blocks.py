"""Policy: a range of blocks waits briefly for a node that has its last one. Any other would cut it short.

For example, an indexer asks for the logs of blocks 90 to 100, while the nodes were last seen at block 99. A node at 99 would
return the logs up to there, without an error. So the nodes are asked for block 100 in turn, and the first that has it gets the
call. If none has it after two seconds, the indexer gets an error. A range up to block 1,000,000 gets that error at once."""

from __future__ import annotations

import random

from nodegate.relay.routing import faults
from nodegate.relay.routing.context import SHORT_WAIT, Case, Unavailable
from nodegate.relay.routing.record import Node


def no_block(height: int | None) -> str:
    return f"block {height} is not available yet, try again soon"


def lane_nodes(case: Case, *, takes_any: bool = False) -> list[Node]:
    """The nodes that may serve the request, the client's own first. Backups count only with `takes_any`, or if there is
    no other. One that has returned an error does not count, or the request would not wait for the others."""
    record = case.record
    own = record.nodes.get(case.own.server) if case.own else None
    pinned = case.referral.pinned  # a quorum read has chosen its node
    others = [
        node
        for node in record.by_block
        if node.is_up and (node.server == pinned if pinned else case.may_detour_to(node))
        if own is None or node.server != own.server
    ]
    preferred = [own] if own and own.is_up else []
    nodes = (preferred + [node for node in others if node.is_preferred or takes_any]) or others
    return [node for node in nodes if not faults.has_refused(case, node.server)] or nodes


async def await_block(case: Case) -> None:
    """Set `case.ahead` to a node with the block. Raises Unavailable."""
    suggested = case.ahead
    case.ahead = ""
    await case.find_own_node()
    # Without any node, HAProxy's own error says more. In a lane of other third parties, the response is checked.
    if not case.record.text.lane_size or (case.record.text.has_third_parties and not lane_nodes(case)):
        return
    for look, delay in enumerate(case.delays(SHORT_WAIT)):
        await case.pause(delay)
        nodes = lane_nodes(case)
        nodes = [node for node in nodes if node.server in case.serving] or nodes
        if server := _known_server(case, nodes, suggested):
            case.ahead = server
            return
        # An implausible block is not waited for. One node is asked, because a development chain may leap.
        if not nodes or (look and not case.record.text.is_plausible):
            break
        server = nodes[(case.turn + look) % len(nodes)].server
        if await case.probe(server, case.required_block):
            case.ahead = server
            return
    case.ahead = _known_server(case, lane_nodes(case, takes_any=True), "")
    if not case.ahead:
        raise Unavailable(no_block(case.required_block))


def _known_server(case: Case, nodes: list[Node], suggested: str) -> str:
    """A node that is known to have the block: the one that the lane has suggested, else the client's last one."""
    having = {node.id: node.server for node in nodes if case.has_block(node.server)}
    is_usable = suggested in case.record.nodes and not faults.has_refused(case, suggested)
    if is_usable and case.has_block(suggested):
        return suggested
    last = case.own.id if case.own else case.record.text.home_id
    if last in having and (case.own or case.referral.affinity):
        return having[last]
    return random.choice(list(having.values())) if having else ""
