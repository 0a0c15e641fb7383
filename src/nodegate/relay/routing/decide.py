"""The entry point for routing decisions: picks a handler by the reason for which HAProxy asks, such as a node's error
or a stale response, and returns what HAProxy is to do."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from nodegate.base.chains import parts
from nodegate.haproxy.contract.attempts import Advice, Attempt, parse_advice
from nodegate.haproxy.contract.headers import SERVER
from nodegate.haproxy.contract.referrals import Action, Cause, Flag, Instruction
from nodegate.model.call_stats import RetryReason
from nodegate.model.node_errors import ErrorClass
from nodegate.relay.jsonrpc import encode_call, is_error, json_field, to_bytes
from nodegate.relay.routing import (
    blocks,
    faults,
    floors,
    heads,
    history,
    keepers,
    lagging_archive,
    logs,
    longer_index,
    lookups,
    nonces,
    preference,
    probing,
    selection,
    sent,
    steps,
)
from nodegate.relay.routing.context import MAX_WAIT, OwnNode, RoutingContext, Unavailable
from nodegate.relay.routing.ports import NodeRequest
from nodegate.relay.routing.probes import form_headers
from nodegate.relay.routing.steps import Step
from nodegate.relay.routing.waits import HURRIED_WAIT

TRANSACTION_TIMEOUT = 10.0

Policy = Callable[[RoutingContext], Awaitable[Instruction | None]]
"""Returns what HAProxy is to do, or None to accept the response. Raises Unavailable."""


class RoutingPart:
    """A chain's own policies: a subclass `Part` in the module `routing` of the chain's folder."""

    @staticmethod
    def policy_for(ctx: RoutingContext) -> Policy | None:
        """Take a decision over from the usual policy for its cause."""
        return None

    @staticmethod
    def ignores_lag(ctx: RoutingContext) -> bool:
        """True if the response is valid although its node may lack the client's floor."""
        return False


def routing_parts() -> tuple[type[RoutingPart], ...]:
    return parts("routing")


async def decide(ctx: RoutingContext) -> Instruction:
    """Decide what HAProxy is to do with a request or response that it has asked the relay about. Raises OSError if
    HAProxy does not respond."""
    _note_refused_connection(ctx)
    if ctx.referral.cause is Cause.DECLINED and not preference.recognise_refusal(ctx):
        return Instruction()
    claims = (part.policy_for(ctx) for part in routing_parts())
    policy = next(filter(None, claims), _POLICIES[ctx.referral.cause])
    try:
        history.require_state_index(ctx)
        instruction = await preference.direct(ctx) or await policy(ctx) or await preference.fall_back(ctx)
    except Unavailable as error:
        instruction = steps.refuse(str(error)) if ctx.referral.server else Instruction(refusal=str(error))
    return replace(instruction or Instruction(), has_late_node=ctx.has_late_node, waited=ctx.waited_ms)


def _note_refused_connection(ctx: RoutingContext) -> None:
    """Record a failed attempt if the request was steered to one node, but another has responded. The intended node has
    just died, and HAProxy does not record refused connections."""
    referral = ctx.referral
    if referral.server and referral.steered_to not in {"", referral.server}:
        ctx.attempts.append(Attempt(referral.steered_to, RetryReason.FAILED))


async def _select(ctx: RoutingContext) -> Instruction:
    try:
        await selection.select(ctx)
    except selection.Exhausted:
        history.refuse_gaps(ctx)
        return Instruction(action=Action.EXHAUSTED)
    is_advised = ctx.next_server == parse_advice(ctx.referral.tried).server
    chosen = Instruction(ahead=ctx.next_server or "-", steered_to=ctx.next_server if is_advised else "")
    return steps.with_variables(ctx, chosen)


async def _find_own_node(ctx: RoutingContext) -> Instruction:
    await probing.find_own_node(ctx)
    return steps.with_variables(ctx, Instruction())


async def _after_fault(ctx: RoutingContext) -> Instruction | None:
    fault = RetryReason(ctx.referral.fault)
    if keepers.may_lack_state(ctx):
        return await keepers.find_state(ctx)
    if node := faults.node_after(ctx, fault):
        return await steps.take(ctx, Step(fault, Advice(node.server)))
    if faults.is_worth_waiting(ctx, fault):
        return await steps.take(ctx, Step(fault))
    if faults.may_hide_results(ctx):
        return await steps.hand_over(ctx, fault)
    if fault is RetryReason.UNSUPPORTED:
        return await history.find_indexes(ctx)
    return await history.await_history(ctx) if fault is RetryReason.PRUNED else None


async def _after_lookup(ctx: RoutingContext) -> Instruction | None:
    """Handle a response that has not found the requested item, by trying several ways to search other nodes in turn.
    Return None to accept the response."""
    referral = ctx.referral
    is_first_miss = not ctx.discarded_as(RetryReason.BEHIND)
    if is_first_miss and (instruction := await sent.retry_when_known(ctx)):
        return instruction
    # Accept a partial result, such as 8 of 10 transactions, if the relay's retry loop will fetch the rest and merge it.
    # An ordinary retry would discard the transactions already found. Transactions that were just submitted are an
    # exception: they are looked up at the node that received them, which the guard knows.
    if referral.may_be_old and history.is_left_to_executor(ctx) and not is_error(ctx.text):
        return None
    # Check whether the responding node lacks the client's floor. If so, its "not found" is treated as stale, so that
    # the retry waits for a node with that block. An ordinary retry after a "not found" does not wait, and could return
    # another stale result unnoticed.
    lacks_floor = any(node.server == referral.server and not node.has_floor for node in ctx.record.by_floor)
    has_asked_highest = referral.needs_heads and not is_first_miss and heads.covers_pool(ctx)
    is_open = referral.lacks_old_item or not (has_asked_highest and referral.may_be_old)
    for applies, policy in (
        (referral.needs_heads and lacks_floor, _after_older),
        (referral.needs_heads and is_first_miss, _ask_highest),
        (referral.lacks_old_item, history.find_old_item),
        (is_open, lookups.search),
        (is_open, history.await_history),
        (referral.may_be_old, longer_index.search),
    ):
        if applies and (instruction := await policy(ctx)):
            return instruction
    return None


async def _ask_highest(ctx: RoutingContext) -> Instruction | None:
    server = "" if ctx.referral.is_usable else await heads.highest(ctx, ctx.referral.server)
    if not server:
        return None
    can_serve = server == ctx.referral.server or ctx.members[server].has(Flag.LEAST_PRUNED)
    # If a pruned node could not serve this call earlier, delay the retry until the chosen server has reached that
    # node's height. The client may have learned of the requested item from the pruned node's newest block.
    if can_serve and history.unable_servers(ctx):
        return await history.ask_after_catching_up(ctx, server)
    return await steps.take(ctx, Step(RetryReason.BEHIND, Advice(server)))


async def _after_range(ctx: RoutingContext) -> Instruction | None:
    if not ctx.has_block(ctx.referral.server):
        gap: Advice | None = Advice()
    else:
        gap = await logs.find_gap(ctx)
    if gap is None:
        return None
    refusal = logs.NOT_INDEXED if ctx.indexed else blocks.no_block(ctx.required_block)
    if not ctx.referral.is_repeatable:
        return steps.refuse(refusal)
    return await steps.take(ctx, Step(RetryReason.OLDER, gap, refusal))


async def _after_older(ctx: RoutingContext) -> Instruction:
    """Handle a response that may be older than a block that the client has seen: recheck, retry or refuse it."""
    referral = ctx.referral
    # The response may only seem stale, because the guard does not know the heights of the nodes that served the client
    # before. So ask those nodes for their heads, and have HAProxy check the response again. Usually they are not ahead
    # of the responding node, and no retry is needed.
    if not referral.is_rechecked and await floors.close_reads(ctx, referral.server):
        return Instruction(action=Action.RECHECK)
    if ctx.is_write:
        return await _after_rejected_write(ctx)
    if any(part.ignores_lag(ctx) for part in routing_parts()):
        return Instruction()
    if not faults.may_retry(ctx, RetryReason.OLDER):
        return steps.refuse(floors.no_floor(ctx))
    if not ctx.responder.is_trusted and not faults.has_discarded_response(ctx.attempts):
        # Record the responding third party as the client's sticky node. No earlier response was discarded, so load
        # balancing itself must have chosen this node.
        ctx.own = OwnNode(ctx.responder.id, 0, referral.server)
    elif not ctx.responder.is_trusted and referral.ahead == referral.server:
        # The relay has chosen this third party, for example as the only node with an index. So it may get the retry too.
        ctx.invited = referral.server
    if instruction := await lagging_archive.review(ctx):
        return instruction
    if lookups.has_found_more(ctx):
        return await lookups.settle_branches(ctx)
    return await _retry_at_floor(ctx)


async def _retry_at_floor(ctx: RoutingContext) -> Instruction:
    """Retry the request at a node that has the client's floor, or refuse it."""
    referral = ctx.referral
    if ctx.unindexed and floors.best_node(ctx) is None:
        # Retry without naming a node, so that the relay checks afresh which nodes have indexed the requested logs. The
        # only nodes with the client's floor may be those that the previous check excluded.
        return await steps.take(ctx, Step(RetryReason.OLDER, refusal=floors.no_floor(ctx)))
    node = await floors.await_floor(ctx, HURRIED_WAIT if referral.is_hurried else MAX_WAIT)
    if node is None:
        return Instruction(action=Action.DEFER) if referral.is_hurried else steps.refuse(floors.no_floor(ctx))
    if nonces.is_pending_nonce(ctx):
        return await nonces.take_greater(ctx, node.server)
    # If an earlier node returned "not found" and this stale response has found no more, record the responding node as
    # lacking the item, not as stale. Later retries then skip this node, whereas they may return to a stale one.
    is_search = bool(ctx.discarded_as(RetryReason.BEHIND)) and node.server != referral.server
    reason = RetryReason.BEHIND if is_search else RetryReason.OLDER
    return await steps.take(ctx, Step(reason, Advice(node.server), floors.no_floor(ctx)))


async def _after_rejected_write(ctx: RoutingContext) -> Instruction:
    """Handle a write's error from a node that may lack a block which the client has seen: send the write to a node with
    that block. If there is none in time, the client gets the error."""
    referral = ctx.referral
    is_known = ctx.gateway.classify(referral.pool, referral.status, ctx.text).error_class is ErrorClass.KNOWN
    if is_known or not faults.may_retry(ctx, RetryReason.OLDER):
        return Instruction()
    node = await floors.await_floor(ctx)
    if node is None or ctx.has_failed(node.server):
        return Instruction()
    return await steps.take(ctx, Step(RetryReason.OLDER, Advice(node.server)))


async def _after_resent_transaction(ctx: RoutingContext) -> Instruction | None:
    """Ask the node that has rejected a resent transaction whether it already has that transaction. If so, have HAProxy
    replace the error with a success; otherwise return None to keep it. An error such as "nonce too low" is ambiguous,
    because a different transaction may have used the nonce."""
    referral = ctx.referral
    if not referral.transaction_lookup:
        return None
    body = encode_call(referral.transaction_lookup, [referral.resent])
    request = NodeRequest(body=body, headers=form_headers(referral))
    response = await probing.read(ctx, {SERVER: referral.server}, request, TRANSACTION_TIMEOUT)
    result = json_field(response.body or b"", "result") if response else None
    is_found = isinstance(result, dict) and referral.resent.encode() in to_bytes(result).lower()
    return Instruction(action=Action.CONFIRM) if is_found else None


_POLICIES: dict[Cause, Policy] = {
    Cause.UNDECIDED: _select,
    Cause.OWN_NODE: _find_own_node,
    Cause.FAULT: _after_fault,
    Cause.LOOKUP: _after_lookup,
    Cause.HISTORY: history.review,
    Cause.RANGE: _after_range,
    Cause.OLDER: _after_older,
    Cause.TRANSACTION: _after_resent_transaction,
    Cause.UNREACHED: steps.resend,
}
