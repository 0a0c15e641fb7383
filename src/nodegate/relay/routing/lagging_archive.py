"""Policy: a node that alone keeps an old item serves it even while it lags, as long as the lag cannot change the result.

For example, an indexer has seen block 100, and asks node A for receipts of last year. A has pruned them. Node B has
them, but is at block 99, so the guard takes its response for stale. The relay checks that both nodes have the same
block 99, and then accepts B's response."""

from __future__ import annotations

from collections.abc import Sequence

from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.decision import ANY_BLOCK, BatchCall
from nodegate.haproxy.contract.referrals import Flag, Instruction
from nodegate.model.call_stats import RetryReason
from nodegate.relay.known_calls import block_of
from nodegate.relay.routing import lookups, probing, steps
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.steps import Step


async def review(ctx: RoutingContext) -> Instruction | None:
    """Decide whether to accept a response from a lagging archive node, after a pruned node has not found the requested
    items. Return None to leave it to the usual handling of stale responses: if it is not such a response, or has found
    no more than the pruned node."""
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
        # Retry the batch at the pruned node that has the client's floor, so that recent results are up to date. Each
        # call that this node cannot serve is then repeated alone.
        return await steps.take_in_executor(ctx, Step(RetryReason.BEHIND, Advice(witness), lookups.UNDECIDED))
    block = block_of(ctx.text)
    has_block = await lookups.has_block(ctx, witness, block) if witness and block else None
    if has_block:
        return Instruction()
    # The pruned node has not confirmed the block of the item that the archive node has found. If it has a different
    # block at that height, the two nodes are on different forks, and the relay must find out which fork wins.
    return await lookups.settle_branches(ctx, may_be_pruned=has_block is None)


def _needs_no_new_block(ctx: RoutingContext, calls: Sequence[BatchCall], witness: str) -> bool:
    """True if newer blocks cannot change the response: all calls are lookups by hash, and the server `witness` has
    found none of the items although it has the client's floor."""
    allowed = [call.decision.allowed for call in calls]
    if not allowed or any(each is None or each.newest_block != ANY_BLOCK for each in allowed):
        return False
    return not any(each.found for each in ctx.attempts if each.server == witness)


async def _is_on_branch_of(ctx: RoutingContext, witness: str) -> bool:
    archive = ctx.referral.server
    # Ask the archive node for its head, and the up-to-date node for its block at that height. From the two hashes, the
    # guard learns whether both nodes are on the same fork.
    height = (await probing.ask(ctx, archive)).height
    if height is None or (await probing.ask(ctx, witness, height)).height != height:
        return False
    return all(ctx.record.nodes[server].is_on_newest_branch for server in (archive, witness))
