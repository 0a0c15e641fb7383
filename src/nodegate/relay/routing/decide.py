"""From a referral to its instruction: each cause has one policy."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from nodegate.common.model.call_stats import RetryReason
from nodegate.haproxy.contract.attempts import Advice, Attempt, parse_advice
from nodegate.haproxy.contract.headers import SERVER
from nodegate.haproxy.contract.referrals import Action, Cause, Flag, Instruction
from nodegate.relay.jsonrpc import encode_call, is_error, json_field, to_bytes
from nodegate.relay.routing import (
    blocks,
    faults,
    floors,
    heads,
    history,
    logs,
    lookups,
    nonces,
    preference,
    selection,
    steps,
)
from nodegate.relay.routing.context import MAX_WAIT, Case, OwnNode, Unavailable
from nodegate.relay.routing.ports import NodeRequest
from nodegate.relay.routing.probes import form_headers
from nodegate.relay.routing.steps import Step

HURRIED_WAIT = 0.4
"""Seconds, while HAProxy inspects a response for at most two."""

TRANSACTION_TIMEOUT = 10.0


async def decide(case: Case) -> Instruction:
    """Raises OSError if HAProxy does not respond."""
    _note_refused_connection(case)
    policy = _POLICIES[case.referral.cause]
    try:
        instruction = (
            await preference.select_first(case) or await policy(case) or await preference.fall_back(case)
        )
    except Unavailable as error:
        instruction = steps.refuse(str(error)) if case.referral.server else Instruction(refusal=str(error))
    return replace(instruction or Instruction(), log_check=case.log_check, waited=case.waited_ms)


def _note_refused_connection(case: Case) -> None:
    """If the last attempt was meant for another node, that has just died. HAProxy records no refused connection."""
    referral = case.referral
    if referral.server and referral.steered_to not in {"", referral.server}:
        case.attempts.append(Attempt(referral.steered_to, RetryReason.FAILED))


async def _select(case: Case) -> Instruction:
    try:
        await selection.select(case)
    except selection.Exhausted:
        history.refuse_gaps(case)
        return Instruction(action=Action.EXHAUSTED)
    is_advised = case.ahead == parse_advice(case.referral.tried).server
    chosen = Instruction(ahead=case.ahead or "-", steered_to=case.ahead if is_advised else "")
    return steps.with_variables(case, chosen)


async def _find_own_node(case: Case) -> Instruction:
    await case.find_own_node()
    return steps.with_variables(case, Instruction())


async def _after_fault(case: Case) -> Instruction | None:
    fault = RetryReason(case.referral.fault)
    if node := faults.node_after(case, fault):
        return await steps.take(case, Step(fault, Advice(node.server)))
    if faults.is_worth_waiting(case, fault):
        return await steps.take(case, Step(fault))
    if faults.may_hide_results(case):
        return await steps.hand_over(case, fault)
    if fault is RetryReason.UNSUPPORTED:
        return await history.find_indexes(case)
    return await history.await_history(case) if fault is RetryReason.PRUNED else None


async def _after_lookup(case: Case) -> Instruction | None:
    """The first of these policies that applies and has an instruction decides."""
    referral = case.referral
    # A retry would drop the parts that this result has. Only the guard knows who has taken a new transaction, though.
    if referral.may_be_old and history.is_left_to_executor(case) and not is_error(case.text):
        return None
    is_first_miss = all(each.reason is not RetryReason.BEHIND for each in case.attempts)
    # What a retried lookup finds counts as new enough, which holds only if the first node had the client's floor.
    lacks_floor = any(node.server == referral.server and not node.has_floor for node in case.record.by_floor)
    has_asked_highest = referral.needs_heads and not is_first_miss and heads.covers_pool(case)
    is_open = referral.lacks_old_item or not (has_asked_highest and referral.may_be_old)
    for applies, policy in (
        (referral.needs_heads and lacks_floor, _after_older),
        (referral.needs_heads and is_first_miss, _ask_highest),
        (referral.lacks_old_item, history.find_old_item),
        (is_open, lookups.search),
        (is_open, history.await_history),
    ):
        if applies and (instruction := await policy(case)):
            return instruction
    return None


async def _ask_highest(case: Case) -> Instruction | None:
    server = "" if case.referral.is_usable else await heads.highest(case, case.referral.server)
    if not server:
        return None
    can_serve = server == case.referral.server or case.members[server].has(Flag.LEAST_PRUNED)
    if can_serve and history.unable_servers(case):  # one of those may be higher still
        return await history.ask_after_catching_up(case, server)
    return await steps.take(case, Step(RetryReason.BEHIND, Advice(server)))


async def _after_range(case: Case) -> Instruction | None:
    if not case.has_block(case.referral.server):
        gap: Advice | None = Advice()
    else:
        gap = await logs.find_gap(case)
    if gap is None:
        return None
    refusal = logs.NOT_INDEXED if case.indexed else blocks.no_block(case.required_block)
    if not case.referral.is_repeatable:
        return steps.refuse(refusal)
    return await steps.take(case, Step(RetryReason.OLDER, gap, refusal))


async def _after_older(case: Case) -> Instruction:
    referral = case.referral
    # Mostly the client has only changed nodes, and the head of its previous one shows that the response is new enough.
    if not referral.is_rechecked and await floors.close_reads(case, referral.server):
        return Instruction(action=Action.RECHECK)
    if not faults.may_retry(case, RetryReason.OLDER):
        return steps.refuse(floors.no_floor(case))
    if not case.responder.is_trusted and not faults.has_discarded_response(case.attempts):
        case.own = OwnNode(case.responder.id, 0, referral.server)  # load balancing has chosen it
    if lookups.has_found_more(case):
        return await lookups.settle_branches(case)
    if case.unindexed and floors.best_node(case) is None:
        # The nodes that were slow or late at the check of their logs may have the floor, so they are checked again.
        return await steps.take(case, Step(RetryReason.OLDER, refusal=floors.no_floor(case)))
    node = await floors.await_floor(case, HURRIED_WAIT if referral.is_hurried else MAX_WAIT)
    if node is None:
        return (
            Instruction(action=Action.DEFER) if referral.is_hurried else steps.refuse(floors.no_floor(case))
        )
    if nonces.is_pending_nonce(case):
        return await nonces.take_greater(case, node.server)
    # A node that has not found more than the first one is not asked for the item again.
    is_search = (
        any(each.reason is RetryReason.BEHIND for each in case.attempts) and node.server != referral.server
    )
    reason = RetryReason.BEHIND if is_search else RetryReason.OLDER
    return await steps.take(case, Step(reason, Advice(node.server), floors.no_floor(case)))


async def _after_resent_transaction(case: Case) -> Instruction | None:
    """An error such as "nonce too low" may also concern another transaction, so the node is asked for this one."""
    referral = case.referral
    if not referral.transaction_lookup:
        return None
    body = encode_call(referral.transaction_lookup, [referral.resent])
    request = NodeRequest(body=body, headers=form_headers(referral))
    response = await case.read({SERVER: referral.server}, request, TRANSACTION_TIMEOUT)
    result = json_field(response.body or b"", "result") if response else None
    is_found = isinstance(result, dict) and referral.resent.encode() in to_bytes(result).lower()
    return Instruction(action=Action.CONFIRM) if is_found else None


_POLICIES: dict[Cause, Callable[[Case], Awaitable[Instruction | None]]] = {
    Cause.UNDECIDED: _select,
    Cause.OWN_NODE: _find_own_node,
    Cause.FAULT: _after_fault,
    Cause.LOOKUP: _after_lookup,
    Cause.HISTORY: history.review,
    Cause.RANGE: _after_range,
    Cause.OLDER: _after_older,
    Cause.TRANSACTION: _after_resent_transaction,
}
