"""Policy: if a node lacks old state, the call goes to a node that keeps more of it."""

from __future__ import annotations

from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.referrals import Instruction
from nodegate.model.call_stats import RetryReason
from nodegate.model.holdings import Data, Need, nodes_with_more
from nodegate.relay.requests.results.gaps import NO_HISTORY
from nodegate.relay.routing import faults, history, steps
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.steps import Step

_OLD_STATE = Need((Data.OLD_STATE,))

_LACKING = (RetryReason.PRUNED, RetryReason.ELSEWHERE, RetryReason.BEHIND)


def may_lack_state(ctx: RoutingContext) -> bool:
    """True if the responding node has reported the requested state as pruned, and another node keeps more old state.
    Only calls for blocks below the pool's head count, because some nodes return the same error for a block that they do
    not have yet."""
    if ctx.referral.fault != RetryReason.PRUNED or not is_kept_elsewhere(ctx, _OLD_STATE):
        return False
    head = ctx.query.heights.head or 0
    heights = (call.state_height for call in ctx.gateway.calls_in(ctx.referral))
    return any(height is not None and height < head for height in heights)


async def find_state(ctx: RoutingContext) -> Instruction:
    """Retry a call at another node, after the responding node has pruned the requested state. If no node is left,
    return an error to the client, because a pruned node's response may look like a valid result."""
    step = await retry(ctx, _OLD_STATE, RetryReason.PRUNED, NO_HISTORY)
    return step or await history.refuse_lacking_calls(ctx, RetryReason.PRUNED)


async def retry(
    ctx: RoutingContext, need: Need, reason: RetryReason, refusal: str = ""
) -> Instruction | None:
    """Retry the call at a node that keeps more of the data in `need`, or else at any other node. Return None if no node
    or retry is left. If an ordinary retry is still possible, a third party is preferred for its longer history only
    after two nodes have lacked the data."""
    if not faults.may_retry(ctx, reason):
        return None
    asked = _asked(ctx)
    other = faults.node_after(ctx, reason)
    only_trusted = other is not None and len(asked) == 1
    if servers := await history.nodes_keeping_more(ctx, need, asked, only_trusted=only_trusted):
        ctx.invited = servers[0]
        return await steps.take(ctx, Step(reason, Advice(servers[0]), refusal))
    servers = [other.server] if other else _lagging(ctx)
    return await steps.take(ctx, Step(reason, Advice(servers[0]), refusal)) if servers else None


def _asked(ctx: RoutingContext) -> list[str]:
    return [ctx.referral.server, *ctx.discarded_as(*_LACKING)]


def is_kept_elsewhere(ctx: RoutingContext, need: Need) -> bool:
    return bool(nodes_with_more(need, _asked(ctx), ctx.holdings) or _lagging(ctx))


def _lagging(ctx: RoutingContext) -> list[str]:
    """List the servers whose responses to this request were discarded only for being stale. They count as having the
    requested data, even if the probes have not shown that yet."""
    asked = _asked(ctx)
    return [server for server in ctx.discarded_as(RetryReason.OLDER) if server not in asked]
