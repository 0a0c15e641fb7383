"""Selects the node for an attempt, the first one or a repeat, if the guard cannot do so from its record alone.

For example, a client that has seen block 100 asks for the logs of blocks 90 to 100. `blocks` waits for a node with block 100,
`floors` for one with everything else that the client has seen, and `logs` for one that has indexed that block. If the executor
repeats the call, the same happens again among the nodes that have not failed it."""

from __future__ import annotations

from nodegate.common.model.call_stats import RetryReason
from nodegate.haproxy.contract.attempts import parse_advice
from nodegate.relay.routing import blocks, faults, floors, history, logs
from nodegate.relay.routing.context import Case, Unavailable

MIN_TRANSPORT_ATTEMPTS = 3
"""Even if the lane has fewer nodes: the only one may just have closed an idle connection."""


class Exhausted(Exception):
    """No attempt is left for a request that the executor repeats."""


async def select(case: Case) -> None:
    """Set `case.ahead`, unless load balancing may choose. Raises Unavailable and Exhausted."""
    referral = case.referral
    is_repeat = bool(case.attempts) and not referral.pinned
    advised = parse_advice(referral.tried).server if is_repeat else ""
    if (
        not advised
        and not referral.pinned
        and (await _select_by_gaps(case) or await logs.leave_to_balancing(case))
    ):
        return
    if is_repeat and not advised and not faults.allows_another(case.attempts, referral.retries):
        raise Exhausted
    if advised:
        case.name([advised])
        case.ahead = advised
        if (
            history.has_gaps(case)
            and case.attempts[-1].reason is RetryReason.PRUNED
            and await history.go_to(case, advised)
        ):
            return
    if referral.required:
        await blocks.await_block(case)
    if case.ticket.startswith("ask") and not is_repeat:
        await _route_by_floor(case)
    if referral.logs_method:
        await logs.await_logs(case)
    if advised and case.ahead == advised:
        await floors.renew_ticket(case, advised)
    elif is_repeat:
        await _route_repeat(case)


async def _select_by_gaps(case: Case) -> bool:
    """True if the policy `history` has chosen the node."""
    if not case.attempts:
        return case.referral.may_hide_gap and await history.select_first(case)
    if not history.has_gaps(case):
        return False
    if not await history.select_next(case):
        raise Exhausted
    return True


async def _route_by_floor(case: Case) -> None:
    if not case.record.text.lane_size:  # HAProxy's own error says more
        return
    if case.record.text.has_third_parties:
        if floors.home_of(case) is None:
            await case.find_own_node()
        if not floors.usable_nodes(case):  # load balancing chooses, and the response is checked
            return
    node = await floors.await_floor(case)
    if not floors.usable_nodes(case):  # none responds, which HAProxy is about to find out
        return
    if node is None:
        raise Unavailable(floors.no_floor(case))
    if home := floors.home_of(case):
        is_balanced = node.server == home.server and bool(case.referral.affinity)
    else:
        is_balanced = floors.all_have_floor(case) and not any(each.is_open for each in case.record.by_floor)
    if not is_balanced or (case.referral.required and case.has_block(node.server)):
        case.ahead = node.server


async def _route_repeat(case: Case) -> None:
    has_discarded = faults.has_discarded_response(case.attempts)
    if not has_discarded:
        await case.find_own_node()  # the next one on the ring, if the first has died
    if (server := await _with_floor_elsewhere(case)) and case.can_serve(server):
        case.ahead = server
        return
    own = [
        node
        for node in faults.candidates(case, takes_third_party=True)
        if case.own and node.id == case.own.id
    ]
    if nodes := own or faults.candidates(case, takes_third_party=not has_discarded):
        case.ahead = nodes[0].server
        return
    reason = case.attempts[-1].reason
    may_have_recovered = reason in faults.TRANSPORT and len(case.attempts) < MIN_TRANSPORT_ATTEMPTS
    if reason is not RetryReason.OLDER and not may_have_recovered:
        raise Exhausted


async def _with_floor_elsewhere(case: Case) -> str:
    """A server that has the floor and has not failed the request, if there is one in time."""
    if not case.ticket or not floors.has_working_node(case):
        return ""
    # Routing by height knows what else the request needs, such as the block for a lookup deep in a batch.
    if case.ahead and not case.has_failed(case.ahead) and await floors.renew_ticket(case, case.ahead):
        return case.ahead
    node = await floors.await_floor(case)
    return node.server if node and not case.has_failed(node.server) else ""
