"""Policy: after a node's fault, which node gets the request next, and whether any does.

For example, node A responds to `eth_getBalance` with "missing trie node". B and C have not been tried, and only C is
known to have the client's floor, so C gets the call. If C fails in the same way, B gets it. After three such nodes the
client gets the error, because the call is then more likely at fault than the nodes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from nodegate.haproxy.contract.attempts import Attempt
from nodegate.haproxy.contract.referrals import Flag
from nodegate.model.call_stats import RetryReason
from nodegate.relay.requests.sending.batch_repeats import has_retried_calls
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.record import Node

MAX_NODES = {
    # After internal errors, a request is tried on the fewest nodes, because the call itself may be crashing them.
    RetryReason.INTERNAL: 2,
    RetryReason.MISSING: 3,
    RetryReason.PRUNED: 3,
    RetryReason.UNSUPPORTED: 3,
    RetryReason.REFUSED: 3,
    RetryReason.BEHIND: 3,
    RetryReason.ELSEWHERE: 6,
}
"""By retry reason, the number of nodes that may fail one request in that way before the relay stops retrying."""

MAX_OLDER = 4
"""Maximum retries of one request after responses that were older than a block that the client has seen. The pool's
`retries` does not limit them, because a stale response must never reach the client."""

TRANSPORT = frozenset({RetryReason.FAILED, RetryReason.BROKEN, RetryReason.INVALID})
"""Retry reasons for a missing, truncated or invalid response. These failures are unrelated to what the call asks for,
so any node may get the next attempt, and the only limit is the pool's `retries` setting."""

BLAMELESS = frozenset(
    {
        RetryReason.ELSEWHERE,
        RetryReason.BEHIND,
        RetryReason.OLDER,
        RetryReason.PRUNED,
        RetryReason.UNSUPPORTED,
    }
)
"""Retry reasons that do not count as an error of the node."""


def allows_another(attempts: Sequence[Attempt], retries: int) -> bool:
    """True if the retry limits allow another attempt after the discarded `attempts`. `retries` is the lane's limit."""
    reason = attempts[-1].reason
    older = sum(each.reason is RetryReason.OLDER for each in attempts)
    if reason is RetryReason.OLDER:
        return older <= MAX_OLDER
    # Count the distinct servers that have failed for this reason, not the attempts. One server can fail twice, because
    # HAProxy may return to it if a retry's target is dead.
    alike = {each.server for each in attempts if each.reason is reason}
    return len(attempts) - older <= retries and len(alike) < MAX_NODES.get(reason, len(alike) + 1)


def may_retry(ctx: RoutingContext, reason: RetryReason) -> bool:
    """True if the retry limits would allow another attempt after discarding the current response for `reason`."""
    return allows_another([*ctx.attempts, Attempt(ctx.referral.server, reason)], ctx.referral.retries)


def has_discarded_response(attempts: Iterable[Attempt]) -> bool:
    return any(each.reason not in TRANSPORT for each in attempts)


def candidates(
    ctx: RoutingContext, *, may_return: bool = False, takes_third_party: bool = False
) -> list[Node]:
    """List the candidates for a retry: the untried nodes that load balancing may choose and that can serve the request.
    Those with the client's floor come first.

    - `may_return`: also include tried nodes whose responses were discarded only because they lagged behind.
    - `takes_third_party`: also include all third parties."""
    nodes = _others(ctx, may_return=may_return, takes_third_party=takes_third_party)
    return sorted((node for node in nodes if ctx.has_block(node.server)), key=lambda node: not node.has_floor)


def is_worth_waiting(ctx: RoutingContext, fault: RetryReason) -> bool:
    """True if a retry is allowed after `fault`, and another node could take it once that node has the requested blocks
    and logs."""
    # Do not wait for another node after an error such as "header not found". The error may come from just one lagging
    # backend behind a provider's URL, so the same node may succeed next time. Without the wait, the request can be
    # repeated at that node if HAProxy finds the response stale.
    if fault is RetryReason.MISSING:
        return False
    return may_retry(ctx, fault) and bool(_others(ctx, may_return=fault not in BLAMELESS))


def may_hide_results(ctx: RoutingContext) -> bool:
    """True if HAProxy has retried a whole batch, so that the last node's response may have errors for calls that
    earlier nodes served."""
    is_in_lane = not ctx.referral.has_executor and not ctx.referral.referred
    return is_in_lane and ctx.decision.is_batch and ctx.referral.is_whole and has_retried_calls(ctx.attempts)


def has_refused(ctx: RoutingContext, server: str) -> bool:
    """True if the server has failed the request, and not merely lost its connection."""
    return ctx.has_failed(server) and has_discarded_response(
        each for each in ctx.attempts if each.server == server
    )


def _others(ctx: RoutingContext, *, may_return: bool, takes_third_party: bool = False) -> list[Node]:
    return [
        node
        for node in ctx.members.values()
        if node.has(Flag.BALANCED) and node.server != ctx.referral.server and ctx.offers_method(node.server)
        if takes_third_party or ctx.may_detour_to(node)
        if not (ctx.has_failed(node.server) if may_return else ctx.is_tried(node.server))
    ]


def node_after(ctx: RoutingContext, fault: RetryReason) -> Node | None:
    """Choose the node for a retry after the current response has failed with `fault`; None if no retry or no node is
    left."""
    if not may_retry(ctx, fault):
        return None
    nodes = candidates(ctx)
    if fault is RetryReason.PRUNED:
        nodes.sort(key=lambda node: (ctx.holdings_of(node.server).old_state, not node.has(Flag.LEAST_PRUNED)))
    elif fault is RetryReason.UNSUPPORTED:
        lacking = [ctx.referral.server, *ctx.discarded_as(fault)]
        useless = frozenset().union(*(ctx.holdings_of(server).features for server in lacking))
        nodes.sort(key=lambda node: ctx.holdings_of(node.server).features <= useless)
    # If no untried node is left, return to a node whose response was discarded only because it lagged: even its
    # "not found" is better than an error. Its new response may be stale too, so do this only if the limit on retries
    # after stale responses allows one more.
    if not nodes and fault not in BLAMELESS and may_retry(ctx, RetryReason.OLDER):
        nodes = candidates(ctx, may_return=True)
    return nodes[0] if nodes else None
