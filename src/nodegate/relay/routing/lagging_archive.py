"""Policy: a node that alone keeps an old item serves it even while it lags, as long as the lag cannot change the result.

For example, an indexer has seen block 100, and asks node A for receipts of last year. A has pruned them. Node B has
them, but is at block 99, so the guard takes its response for stale. The relay checks that both nodes have the same
block 99, and then accepts B's response."""

from __future__ import annotations

import re

from nodegate.common.model.call_stats import RetryReason
from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.decision import ANY_BLOCK
from nodegate.haproxy.contract.referrals import Flag, Instruction
from nodegate.relay.routing import lookups, steps
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.steps import Step

_HEIGHT = re.compile(rb'"blockNumber"\s*:\s*"(0x[0-9a-fA-F]{1,15})"')
_HASH = re.compile(rb'"blockHash"\s*:\s*"(0x[0-9a-fA-F]{64})"')


async def review(ctx: RoutingContext) -> Instruction | None:
    """Decide about the stale response of a least-pruned node to lookups that a pruned node has not found. Return None
    if the response is of another kind, or has found no more."""
    if not ctx.referral.history_lane or not ctx.responder.has(Flag.LEAST_PRUNED):
        return None
    lacking = ctx.discarded_as(RetryReason.BEHIND)
    witness = next(
        (node.server for node in ctx.record.by_floor if node.has_floor and node.server in lacking), ""
    )
    if witness and _needs_no_new_block(ctx, witness) and await _is_on_branch_of(ctx, witness):
        return Instruction()
    if not lookups.has_found_more(ctx):
        return None
    if witness and len(ctx.gateway.calls_in(ctx.referral)) > 1:
        return await _split(ctx, witness)
    has_block = await _has_items_block(ctx, witness) if witness else None
    if has_block:
        return Instruction()
    # If the witness has another block in its place, the item is an orphan of one of the two branches.
    return await lookups.settle_branches(ctx, may_be_pruned=has_block is None)


def _needs_no_new_block(ctx: RoutingContext, witness: str) -> bool:
    """True if all calls are lookups by hash, and the `witness`, which has the client's block, has found none."""
    calls = [call.decision.allowed for call in ctx.gateway.calls_in(ctx.referral)]
    if not calls or any(each is None or each.newest_block != ANY_BLOCK for each in calls):
        return False
    return not any(each.found for each in ctx.attempts if each.server == witness)


async def _is_on_branch_of(ctx: RoutingContext, witness: str) -> bool:
    archive = ctx.referral.server
    # The two probes let the guard compare the nodes' hashes at one height.
    height = (await ctx.ask(archive)).height
    if height is None or (await ctx.ask(witness, height)).height != height:
        return False
    return all(ctx.record.nodes[server].is_on_newest_branch for server in (archive, witness))


async def _split(ctx: RoutingContext, witness: str) -> Instruction:
    """Take a batch's recent results from the `witness`. The executor (the relay's retry loop) then repeats each call that
    it has not found alone."""
    if ctx.referral.has_executor:
        return await steps.take(ctx, Step(RetryReason.BEHIND, Advice(witness), lookups.UNDECIDED))
    return await steps.hand_over(ctx, RetryReason.BEHIND, witness) or steps.refuse(lookups.UNDECIDED)


async def _has_items_block(ctx: RoutingContext, witness: str) -> bool | None:
    """Whether the `witness` has the block that the response names for its item; None if that is unknown."""
    named_height, named_hash = _HEIGHT.search(ctx.text), _HASH.search(ctx.text)
    if named_height is None or named_hash is None:
        return None
    height = int(named_height[1], 16)
    block = await ctx.ask(witness, height)
    if block.height != height or block.body is None:
        return None
    return named_hash[1].lower() in block.body.lower()
