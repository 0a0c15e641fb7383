"""Policy: if a node has not found an item, such as a transaction, retry at the nodes that may have it.
`guard/failover/sightings.zig` names those nodes.

For example, a shop asks node A for a receipt that a wallet has just got from node B, and A returns `null`. The guard
knows that B has returned this receipt, so the call goes there. If A returns the transaction as pending instead, that is
a usable result. It is replaced only if B has the transaction in a block."""

from __future__ import annotations

import re

from nodegate.haproxy.contract.attempts import Advice, Attempt
from nodegate.haproxy.contract.headers import GRADES
from nodegate.haproxy.contract.referrals import Flag, Instruction
from nodegate.model import BlockRef
from nodegate.model.call_stats import RetryReason
from nodegate.model.lanes import BLOCKS_LANE, HEAVY_LANE, MAIN_LANE, RECEIPTS_LANE
from nodegate.relay.routing import faults, floors, probing, steps, waits
from nodegate.relay.routing.context import MAX_WAIT, RoutingContext
from nodegate.relay.routing.ports import Response
from nodegate.relay.routing.record import Node
from nodegate.relay.routing.steps import Step
from nodegate.relay.routing.waits import SHORT_WAIT

UNDECIDED = "the nodes disagree on what you have asked for, try again soon"
TOO_LARGE = "only another node has this block yet, and its response is too long for a retry, try again soon"

MAX_COMPARED = 2
"""Maximum number of other nodes whose responses are fetched and compared with the current one."""

_MIN_HASH_LENGTH = 43
"""Minimum characters of an argument that counts as a hash: 32 bytes in base64; an EVM address is shorter."""

_FIRST_ARGUMENT = re.compile(rb'"params"\s*:\s*(?:\[\s*|\{[^{}]*?:\s*)"([\w+/=]+)"')
_SIGNS_OF_PRUNING = (re.compile(rb'"result"\s*:\s*\[\s*\]'), re.compile(rb'"error"\s*:\s*\{'))


async def search(ctx: RoutingContext) -> Instruction | None:
    """Ask other nodes for the items, such as transactions, that the responding node has not found or has only as
    pending. Return None to accept its response, if no other node has more."""
    referral = ctx.referral
    by_id = {str(node.id): node for node in ctx.members.values()}
    named = referral.alternatives.split()
    nodes = [by_id[number] for number in named if number in by_id]
    if not referral.is_usable:
        has_died = any(number not in by_id for number in named) or any(_is_dead(ctx, node) for node in nodes)
        # If a node that the guard expected to have the missing item is dead, consider all other nodes too: they may
        # have imported the item's block meanwhile.
        others = [node for node in ctx.members.values() if has_died and not _is_dead(ctx, node)]
        nodes += [node for node in others if node not in nodes and node.server != referral.server]
        if node := _next_in_lane(ctx, nodes):
            return await steps.take(ctx, Step(RetryReason.BEHIND, Advice(node.server)))
    # Compare other nodes' responses only for a client's original request. If the relay has sent this request itself to
    # get a second node's response, the original request's handler already does the comparing.
    return None if referral.referred else await _compare(ctx, nodes)


async def search_outside_lane(ctx: RoutingContext) -> Instruction | None:
    """Look for an item that the request's lane has not found at the pruned nodes outside that lane. Their transaction
    index may reach further back although they keep fewer blocks. Return None if they do not find the item either, or if
    the request has several calls."""
    if len(ctx.gateway.calls_in(ctx.referral)) > 1:
        return None
    return await _compare(ctx, [node for node in ctx.members.values() if not node.is_up])


def _is_dead(ctx: RoutingContext, node: Node) -> bool:
    return not node.has(Flag.IN_POOL) or ctx.has_failed(node.server)


def _next_in_lane(ctx: RoutingContext, nodes: list[Node]) -> Node | None:
    if not faults.may_retry(ctx, RetryReason.BEHIND):
        return None
    lacking = set(ctx.discarded_as(RetryReason.BEHIND))
    eligible = {node.server for node in faults.candidates(ctx, may_return=True)} - lacking
    return next((node for node in nodes if node.server in eligible), None)


# The following functions fetch a second node's response, and keep whichever of the two responses is more complete.


async def _compare(ctx: RoutingContext, nodes: list[Node]) -> Instruction | None:
    """Replace the current response with the first more complete one from `nodes`. Return None if there is none."""
    for node in [node for node in nodes if _is_worth_comparing(ctx, node)][:MAX_COMPARED]:
        if instruction := await _replace_if_better(ctx, node):
            return instruction
    return None


def _is_worth_comparing(ctx: RoutingContext, node: Node) -> bool:
    """True if the relay should fetch `node`'s response and keep the more complete of the two, after the responding node
    has not fully found a requested item. This replaces a plain retry, which discards the first response, in three
    situations:

    - The first response is usable, such as a pending transaction, and the other node may not know the item at all.
    - `node` is pruned and so outside the request's lane, but may have imported the item's block first.
    - The request is a batch that `node` has already served. It was retried for one missing item, and the current
      response may lack others that `node` had."""
    if (
        not node.has(Flag.IN_POOL)
        or node.has(Flag.BACKUP)
        or not node.is_trusted
        or not ctx.can_serve(node.server)
    ):
        return False
    # A node that has already responded to this request is asked again only for a batch that was retried because of a
    # missing item. A response that was discarded as stale does not count, because it may well have had the item.
    reasons = [each.reason for each in ctx.attempts if each.server == node.server]
    if set(reasons) - {RetryReason.OLDER}:
        return reasons == [RetryReason.BEHIND] and ctx.decision.is_batch
    return ctx.referral.is_usable if node.is_up else _may_leave_lane(ctx)


def _may_leave_lane(ctx: RoutingContext) -> bool:
    """True if a pruned node outside the request's lane may serve it. Each call must either need no special node, or ask
    for a block or receipt by hash, which may be recent enough for a pruned node to have."""
    calls = [(call.decision, call.text) for call in ctx.gateway.calls_in(ctx.referral)]
    for decision, text in calls or [(ctx.decision, b"")]:  # a REST request has no calls
        lane = decision.call.lane
        first = _FIRST_ARGUMENT.search(text)
        is_by_hash = first is not None and len(first[1]) >= _MIN_HASH_LENGTH
        if lane not in {MAIN_LANE, HEAVY_LANE} and not (is_by_hash and lane in {BLOCKS_LANE, RECEIPTS_LANE}):
            return False
    return True


async def _replace_if_better(ctx: RoutingContext, node: Node) -> Instruction | None:
    # Ask the other node for its head before fetching its response. Unless the guard knows that the node has a receipt's
    # block, it takes the receipt for a preconfirmation, which might not count as a better result.
    if ctx.referral.is_usable:
        await probing.ask(ctx, node.server)
    advice = Advice(node.server, "" if node.is_up else HEAVY_LANE)
    ctx.discard(RetryReason.BEHIND)
    response = await steps.execute(ctx, advice)
    if response and UNDECIDED.encode() in (response.body or b"") and not ctx.referral.is_usable:
        return steps.refuse(UNDECIDED)
    if response and _is_better(ctx, response):
        return steps.deliver(
            ctx, Step(RetryReason.BEHIND, advice, "" if ctx.referral.is_usable else TOO_LARGE), response
        )
    ctx.attempts.pop()
    return None


def _is_better(ctx: RoutingContext, response: Response) -> bool:
    """True if a second node's `response` should replace the first node's. It must be more complete for at least one
    requested item, for example by having a transaction that the first node did not find. It must also have no more
    errors or empty lists than the first."""
    own = ctx.referral.grades
    grades = response.headers.get(GRADES, own)
    if not steps.is_result(response) or not any(map(str.__gt__, grades, own)):
        return False
    # Reject the new response if it has more errors or empty lists than the current one: a pruned node returns those for
    # data that it lacks.
    counts = ((len(sign.findall(text)) for text in (response.start, ctx.text)) for sign in _SIGNS_OF_PRUNING)
    return all(theirs <= ours for theirs, ours in counts)


# The following functions handle an item that was found only by a node that may be on another fork.


def has_found_more(ctx: RoutingContext) -> bool:
    """True if the current response is more complete than all earlier ones that were discarded for lacking a requested
    item, such as a transaction. False if there were none."""
    earlier = [each.found for each in ctx.attempts if each.reason is RetryReason.BEHIND]
    return bool(earlier) and ctx.found > max(earlier)


async def has_block(ctx: RoutingContext, server: str, block: BlockRef) -> bool | None:
    """Ask `server` for its block at the height of `block`, and return whether the two hashes match. Return None if the
    server returns no block at that height."""
    own = await probing.ask(ctx, server, block.height)
    if own.height != block.height or own.body is None:
        return None
    return block.hash.encode() in own.body.lower()


async def settle_branches(ctx: RoutingContext, *, may_be_pruned: bool = False) -> Instruction:
    """Decide what to do if only one node has found the requested item, and that node lacks the client's floor. It may
    be on another fork.

    The relay compares it with a node that has the client's block. If the node with the item is on the newer fork, it
    serves the request. If it is on the older fork, the item is orphaned, and the other node serves the request. While
    neither fork is ahead, the request waits, and fails after two seconds.

    With `may_be_pruned`, the other nodes' "not found" does not make the item an orphan. The request then waits for its
    node to catch up, as for any archive node."""
    finder = ctx.referral.server
    again = Step(RetryReason.OLDER, Advice(finder), UNDECIDED)
    is_first = Attempt(finder, RetryReason.OLDER, ctx.found) not in ctx.attempts
    for delay in waits.delays(ctx, MAX_WAIT if may_be_pruned else SHORT_WAIT):
        await waits.pause(ctx, delay)
        await floors.close_reads(ctx, finder)
        found = await _position(ctx, finder)
        ctx.ticket = ctx.record.ticket
        if found and (is_first or ctx.record.nodes[finder].has_floor):
            return await steps.take(ctx, again)
        if may_be_pruned:
            continue
        if (node := await floors.await_floor(ctx)) is None:
            return steps.refuse(floors.no_floor(ctx))
        other = await _position(ctx, node.server) or (0, False)
        ctx.ticket = ctx.record.ticket
        if found is None or other > (found[0], False):
            return await steps.take(ctx, Step(RetryReason.BEHIND, Advice(node.server), UNDECIDED))
        if node.server == finder or found > (other[0], False):
            return await steps.take(ctx, again)
    return steps.refuse(UNDECIDED)


async def _position(ctx: RoutingContext, server: str) -> tuple[int, bool] | None:
    """Probe a node, and return its height and whether it is on the newest fork that the guard knows; None if it does
    not respond."""
    if (height := (await probing.ask(ctx, server)).height) is None:
        return None
    return height, ctx.record.nodes[server].is_on_newest_branch
