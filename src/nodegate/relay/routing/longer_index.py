"""Policy: a transaction that the nodes with the most blocks have not found is sought at a node with a longer index.

For example, node A has all blocks, but indexes only the last year's transactions. Node B has pruned its oldest blocks,
but indexes all that it has. Receipts and logs come from A. If A returns `null` for a hash, the relay asks B. If B is
down, the client gets an error."""

from __future__ import annotations

from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.headers import SERVER
from nodegate.haproxy.contract.referrals import Instruction
from nodegate.model.call_stats import CallOutcome, RetryReason
from nodegate.model.lanes import HEAVY_LANE
from nodegate.relay.known_calls import TRANSACTION_LOOKUPS, block_of, is_miss
from nodegate.relay.requests.results.gaps import NO_HISTORY
from nodegate.relay.routing import history, lookups, probing, steps
from nodegate.relay.routing.context import MAX_WAIT, RoutingContext
from nodegate.relay.routing.ports import NodeRequest, Response
from nodegate.relay.routing.probes import form_headers
from nodegate.relay.routing.steps import Step

RECENT_BLOCKS = 16
"""The number of newest blocks that every node's transaction index covers."""


async def search(ctx: RoutingContext) -> Instruction | None:
    """Repeat a lookup of a transaction that was not found, at a node whose transaction index reaches further back.
    Return None to accept the original "not found"."""
    referral = ctx.referral
    members = ctx.gateway.members(referral.pool)
    if not members.longer_indexes or members.node_of(referral.server) in members.longer_indexes:
        return None
    calls = ctx.gateway.calls_in(referral)
    if not any(call.decision.call.method in TRANSACTION_LOOKUPS for call in calls):
        return None
    if len(calls) > 1:
        return await history.repeat_calls_alone(ctx, RetryReason.BEHIND)
    request = NodeRequest(body=referral.body or b"", headers=form_headers(referral))
    for server in members.servers_of(members.longer_indexes):
        # Send the lookup as the relay's own read, so that it bypasses monotonic reads. A client's request would wait
        # for the node to catch up, which is unnecessary for an old transaction.
        response = await probing.read(ctx, {SERVER: server}, request, MAX_WAIT)
        if response is not None and _is_valid(ctx, response):
            return await _decide(ctx, response)
    return steps.refuse(NO_HISTORY)


def _is_valid(ctx: RoutingContext, response: Response) -> bool:
    return ctx.gateway.classify(ctx.referral.pool, response.status, response.start).outcome is CallOutcome.OK


async def _decide(ctx: RoutingContext, response: Response) -> Instruction | None:
    """Decide whether `response`, from a node with a longer transaction index, replaces the first node's "not found". It
    does if only the first node's shorter index explains the miss. Return None to keep the "not found"."""
    if is_miss(response.start):
        return None
    if (block := block_of(response.start)) is None:
        return _deliver(ctx, response)
    # Do not deliver a transaction from a recent block: the guard does not see this response, so the client's next read
    # could go to a node without that block.
    if block.height > (ctx.query.heights.head or 0) - RECENT_BLOCKS:
        return None
    has_block = await lookups.has_block(ctx, ctx.referral.server, block)
    if has_block is None:
        return steps.refuse(lookups.UNDECIDED)
    return _deliver(ctx, response) if has_block else None


def _deliver(ctx: RoutingContext, response: Response) -> Instruction:
    ctx.discard(RetryReason.BEHIND)
    step = Step(RetryReason.BEHIND, Advice(response.server, HEAVY_LANE), history.TOO_LARGE)
    fits = len(response.start) <= ctx.referral.max_reply_bytes
    return steps.deliver(ctx, step, response._replace(is_whole=fits))
