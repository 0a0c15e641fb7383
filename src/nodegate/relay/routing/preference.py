"""Policy: steers each attempt at a call with `prefer_trusted`, which `requests/sending/preference.py` makes.

For example, a wallet has read a coin at its sticky node V, a volunteer's, and asks for a dry run. The relay asks V for
its head, and waits until the trusted node T has that checkpoint. If that takes too long, T gets the call anyway: V may
have invented its lead to attract the call. Only if T is still behind and does not know the coin, or if it fails, V gets
the call.

After such a transaction, the client's requests are *diverted* to its node. They too return to V if that node fails."""

from __future__ import annotations

from msgspec.structs import replace

from nodegate.haproxy.contract.attempts import Advice, Preference, parse_advice
from nodegate.haproxy.contract.referrals import Action, Cause, Flag, Instruction
from nodegate.model.call_stats import RetryReason
from nodegate.relay.requests.sending.acceptance import declined_as
from nodegate.relay.routing import faults, floors, probing, snapshots, steps, waits
from nodegate.relay.routing.context import OwnNode, RoutingContext
from nodegate.relay.routing.recent import PROBE_INTERVAL
from nodegate.relay.routing.record import Node
from nodegate.relay.routing.waits import HURRIED_WAIT, SHORT_WAIT

CATCH_UP_WAIT = 1.4
"""Seconds that a `prefer_trusted` call waits for a trusted node to get the client's floor. This matches how long other
requests wait for a block that only a third party has returned."""

_NOT_TAKEN = frozenset(
    {RetryReason.INTERNAL, RetryReason.ELSEWHERE, RetryReason.REFUSED, RetryReason.UNSUPPORTED}
)
"""Errors of a trusted node after which a third party may get the call. They only mean that this node could not process
it."""

_LACKING = frozenset({RetryReason.MISSING, RetryReason.PRUNED})

_NO_NODE = Instruction(action=Action.EXHAUSTED)


async def direct(ctx: RoutingContext) -> Instruction | None:
    """Steer an attempt as its `Preference` says, or end it at a trusted node that is behind. Return None if the usual
    policies apply, as they do to the retries within an attempt."""
    referral = ctx.referral
    preference, _, server = referral.preference.partition(" ")
    is_named = preference == Preference.TRUSTED and server
    if referral.cause is Cause.LOOKUP and is_named and _is_behind_third_party(ctx):
        return steps.refuse(floors.no_floor(ctx))
    is_advised = referral.pinned or parse_advice(referral.tried).server
    if referral.cause is not Cause.UNDECIDED or not preference or is_advised:
        return None
    if preference == Preference.TRUSTED:
        return await _to_trusted(ctx, server)
    return await _to_own(ctx, is_overdue=preference == Preference.OVERDUE, busy=server)


def _is_behind_third_party(ctx: RoutingContext) -> bool:
    """True if the node that has not found an item lacks the client's floor, and only third parties have that."""
    having = [node for node in ctx.record.by_floor if node.has_floor]
    may_go_on = ctx.referral.retries > 0 and ctx.referral.is_repeatable and not ctx.referral.is_usable
    return may_go_on and bool(having) and not any(node.is_trusted for node in having)


def _has_other_needs(ctx: RoutingContext) -> bool:
    return bool(ctx.referral.required or ctx.referral.logs_method or ctx.referral.may_hide_gap)


def _can_take(ctx: RoutingContext, server: str) -> bool:
    node = ctx.record.nodes.get(server)
    return node is not None and node.is_up and ctx.offers_method(server) and not _has_other_needs(ctx)


async def _to_trusted(ctx: RoutingContext, server: str) -> Instruction | None:
    """Send the attempt to `server`, or to any trusted one if that is empty, once it has the client's floor."""
    if ctx.has_failed(server):
        return _NO_NODE
    usable = sorted(floors.usable_nodes(ctx), key=lambda node: (not node.is_home, not node.has_floor))
    server = server or next((node.server for node in usable if node.is_trusted and not ctx.attempts), "")
    if ctx.is_tried(server) or not _can_take(ctx, server):
        return None
    if ctx.attempts and not faults.allows_another(ctx.attempts, ctx.referral.retries):
        return _NO_NODE
    ctx.keep_in_record([server])
    await floors.close_reads(ctx, server)
    # The client may keep seeing newer blocks at its sticky node, so a trusted node might never reach a moving target.
    height = ctx.record.height
    for delay in waits.delays(ctx, CATCH_UP_WAIT, shortest=PROBE_INTERVAL) if height else ():
        await waits.pause(ctx, delay)
        node = ctx.record.nodes.get(server)
        if (
            not node
            or node.has_floor
            or not node.is_reachable
            or ((await probing.ask(ctx, server)).height or 0) >= height
        ):
            break
    ctx.ticket = ctx.record.ticket
    return _send_to(ctx, server)


async def _to_own(ctx: RoutingContext, *, is_overdue: bool, busy: str) -> Instruction | None:
    """Send the attempt to the client's sticky node, or to a stand-in if that is a trusted node which cannot serve.

    - `busy`: the sticky node has the call already. Only if it is this server does a stand-in get the attempt."""
    is_expected = bool(ctx.discarded_as(*_LACKING)) and ctx.is_lack_expected
    if is_expected or _count_failures(ctx) > ctx.referral.retries:
        return _NO_NODE
    own = await _find_own(ctx)
    if own is None or not _can_take(ctx, own.server) or busy not in {"", own.server}:
        return _NO_NODE if is_overdue else None
    node = ctx.members.get(own.server) or ctx.record.nodes[own.server]
    others = (
        faults.candidates(ctx, takes_third_party=True)
        if _needs_stand_in(ctx, node, is_overdue=is_overdue)
        else []
    )
    if stand_in := next(
        (each for each in others if not each.has(Flag.IN_DOUBT) and each.id != node.id), None
    ):
        own = OwnNode(stand_in.id, 0, stand_in.server)
    elif busy or ctx.has_failed(own.server):
        return _NO_NODE if node.is_trusted else None
    await _catch_up(ctx, own, is_spreading=ctx.record.is_writing and bool(ctx.attempts) and not is_overdue)
    return _send_to(ctx, own.server)


def _needs_stand_in(ctx: RoutingContext, own: Node, *, is_overdue: bool) -> bool:
    """True if any other node may replace the client's sticky node, because that is a trusted one which is in doubt, or
    has declined or lost the call. Other clients' `prefer_trusted` calls may have overloaded it, and its own clients must
    not suffer for that. An internal error reaches them, like any client of a failing node."""
    declining = ctx.discarded_as(RetryReason.REFUSED, RetryReason.ELSEWHERE, *faults.TRANSPORT)
    if own.server in declining and not is_overdue:
        return own.is_trusted
    return own.has(Flag.IN_DOUBT) and (is_overdue or not ctx.has_failed(own.server))


def _send_to(ctx: RoutingContext, server: str) -> Instruction:
    return steps.with_variables(ctx, Instruction(ahead=server, steered_to=server))


def recognise_refusal(ctx: RoutingContext) -> bool:
    """Turn the referral about a diverted request's error into one about a fault, if its node has declined the request.
    Return False if the error is for the client."""
    referral = ctx.referral
    found = ctx.gateway.classify(referral.pool, referral.status, ctx.text)
    if fault := declined_as(referral.status, referral.grpc_status, ctx.text, found):
        ctx.referral = replace(referral, cause=Cause.FAULT, fault=fault)
    return fault is not None


async def fall_back(ctx: RoutingContext) -> Instruction | None:
    """Retry a diverted request at the client's sticky node, after the last trusted node has failed it. Return None to
    pass the error to the client. A third party could invent a result where a correct node fails too."""
    referral = ctx.referral
    is_nodes_fault = referral.fault in _NOT_TAKEN or (referral.fault in _LACKING and not ctx.is_lack_expected)
    if not (referral.diverted and is_nodes_fault and ctx.responder.is_trusted):
        return None
    own = await _find_own(ctx) if _count_failures(ctx) < referral.retries else None
    if own is None or own.server == referral.server or ctx.has_failed(own.server):
        return None
    await _catch_up(ctx, own, is_spreading=True)
    return await steps.take(ctx, steps.Step(RetryReason(referral.fault), Advice(own.server)))


def _count_failures(ctx: RoutingContext) -> int:
    return len(ctx.attempts) - len(ctx.discarded_as(RetryReason.OLDER))


async def _find_own(ctx: RoutingContext) -> OwnNode | None:
    """Find the client's sticky node, and add it to the record. In a large pool, HAProxy lists only a few nodes."""
    if own := await probing.balanced_node(ctx):
        ctx.own = own
        await snapshots.refresh(ctx)
    return own


async def _catch_up(ctx: RoutingContext, own: OwnNode, *, is_spreading: bool) -> None:
    """Wait briefly for `own` to catch up with what the client has read and written at trusted nodes. Otherwise the
    guard would discard its response as stale.

    - `is_spreading`: the client may have sent a transaction that is in no block yet, and has yet to reach `own`."""
    ctx.own = own
    node = ctx.record.nodes.get(own.server) or ctx.members.get(own.server)
    if node is None or not node.is_up:
        return
    if is_spreading:
        await waits.pause(ctx, CATCH_UP_WAIT)
    if node.server not in ctx.members:
        ctx.members = {**ctx.members, node.server: replace(node, flags=node.flags + Flag.BALANCED)}
    for delay in waits.delays(
        ctx, HURRIED_WAIT if ctx.referral.is_hurried else SHORT_WAIT, shortest=PROBE_INTERVAL
    ):
        await waits.pause(ctx, delay)
        if await floors.renew_ticket(ctx, own.server):
            return
