"""Policy: a node that alone keeps an old item serves it even while it lags, as long as the lag cannot change the result.

For example, an indexer has seen block 100, and asks node A for receipts of last year. A has pruned them. Node B has
them, but is at block 99, so the guard takes its response for stale. The relay checks that both nodes have the same
block 99, and then accepts B's response."""

from __future__ import annotations

from collections.abc import Sequence

from nodegate.common.model.call_stats import RetryReason
from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.decision import ANY_BLOCK, BatchCall
from nodegate.haproxy.contract.referrals import Flag, Instruction
from nodegate.nodes.kinds.evm.lookups import block_of
from nodegate.relay.routing import lookups, steps
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.steps import Step


async def review(ctx: RoutingContext) -> Instruction | None:
    """Decide about the stale response of a least-pruned node to lookups that a pruned node has not found. Return None
    if the response is of another kind, or has found no more."""
    if not ctx.referral.history_lane or not ctx.responder.has(Flag.LEAST_PRUNED):
        return None
    lacking = ctx.discarded_as(RetryReason.BEHIND)
    witness = next(
        (node.server for node in ctx.record.by_floor if node.has_floor and node.server in lacking), ""
    )
    calls = ctx.gateway.calls_in(ctx.referral)
    if witness and _needs_no_new_block(ctx, calls, witness) and await _is_on_branch_of(ctx, witness):
        return Instruction()
    if not lookups.has_found_more(ctx):
        return None
    if witness and len(calls) > 1:
        # Retry the batch at the pruned node that has the client's block, for its recent results. Each call that it does
        # not find is then repeated alone.
        return await steps.take_in_executor(ctx, Step(RetryReason.BEHIND, Advice(witness), lookups.UNDECIDED))
    block = block_of(ctx.text)
    has_block = await lookups.has_block(ctx, witness, block) if witness and block else None
    if has_block:
        return Instruction()
    # If the witness has another block in its place, the item is an orphan of one of the two branches.
    return await lookups.settle_branches(ctx, may_be_pruned=has_block is None)


def _needs_no_new_block(ctx: RoutingContext, calls: Sequence[BatchCall], witness: str) -> bool:
    """True if all calls are lookups by hash, and the `witness`, which has the client's block, has found none."""
    allowed = [call.decision.allowed for call in calls]
    if not allowed or any(each is None or each.newest_block != ANY_BLOCK for each in allowed):
        return False
    return not any(each.found for each in ctx.attempts if each.server == witness)


async def _is_on_branch_of(ctx: RoutingContext, witness: str) -> bool:
    archive = ctx.referral.server
    # The two probes let the guard compare the nodes' hashes at one height.
    height = (await ctx.ask(archive)).height
    if height is None or (await ctx.ask(witness, height)).height != height:
        return False
    return all(ctx.record.nodes[server].is_on_newest_branch for server in (archive, witness))
