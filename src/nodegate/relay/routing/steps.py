"""Carries out the retry that a routing policy has chosen.

If the request has come through the executor (the relay's retry loop), the executor retries it. Otherwise there are two
ways, of which the first is cheaper. HAProxy's own retry streams a response of any size, but stays in its lane and tier,
and avoids the node that has just responded. The relay can instead fetch a response from any node, but HAProxy can pass
that on only if it fits into one buffer.

For example, node A fails a call, and the relay chooses B. If the call came over a WebSocket, its executor sends it to
B. If it came as an ordinary HTTP request, HAProxy retries it at B. If B is a backup, which that retry cannot reach, the
relay fetches B's response, and HAProxy returns that in place of A's."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace
from multidict import CIMultiDict

from nodegate.haproxy.contract.attempts import Advice, format_advice, format_attempts, parse_responder
from nodegate.haproxy.contract.decision import ALREADY_COUNTED, AccountLimits
from nodegate.haproxy.contract.headers import (
    ANSWERED,
    CHARGED,
    CLIENT,
    CONNECTION,
    ID,
    NODE,
    PEER,
    PICK,
    PREFIX,
    REFERRAL,
    RESENT,
    ROUTE,
    RULE,
    SOURCE,
)
from nodegate.haproxy.contract.referrals import Action, Flag, Instruction
from nodegate.haproxy.guard import receipts
from nodegate.model.call_stats import RetryReason
from nodegate.relay.requests.sending.acceptance import UNAVAILABLE_STATUSES
from nodegate.relay.requests.sending.chosen_nodes import named_pick
from nodegate.relay.requests.sending.job import Job, tried_header
from nodegate.relay.requests.sending.sender import HOP_HEADERS, call_headers
from nodegate.relay.routing import faults
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.ports import Response
from nodegate.relay.routing.probes import form_headers
from nodegate.relay.routing.record import Node

_NO_LIMITS = AccountLimits(ALREADY_COUNTED, ALREADY_COUNTED, ALREADY_COUNTED)
"""Concurrency limits that mean "unlimited", for a request that the relay sends again. HAProxy has already applied the
client's real limits to the original request."""

_CLIENTS_HEADERS = frozenset({NODE, RULE})


class Step(NamedTuple):
    """A retry that a routing policy has chosen."""

    reason: RetryReason
    """Why the current response is discarded."""
    advice: Advice = Advice()
    """Hints for the retry, such as its server and lane."""
    refusal: str = ""
    """The error message for the client if the retry fails. If empty, the client gets the current response."""


async def take(ctx: RoutingContext, step: Step) -> Instruction:
    """Discard the current response, and retry the request in the cheapest way that reaches the chosen node."""
    referral = ctx.referral
    ctx.discard(step.reason)
    if ctx.is_repeated_by_executor:
        return _repeat(ctx, step)
    node = ctx.members.get(step.advice.server)
    # Without sticky sessions, HAProxy's retry cannot be steered to a particular node. It is still used after a node's
    # error, where any other node will do, but not after a stale response or a "not found", where only the chosen node
    # helps.
    is_exact = referral.is_sticky or step.reason not in {RetryReason.BEHIND, RetryReason.OLDER}
    if node and node.server != referral.server and is_exact and _can_retry_at(ctx, node):
        return _retry(ctx, step, node)
    # If this response exceeds HAProxy's buffer, another node's would too, and only HAProxy's own retry can stream it.
    is_too_large = referral.can_retry and not referral.is_whole
    response = None if is_too_large and node and node.has(Flag.BALANCED) else await execute(ctx, step.advice)
    if response and response.body is not None and not step.refusal and not is_result(response):
        return Instruction()
    return deliver(ctx, step, response)


async def hand_over(ctx: RoutingContext, reason: RetryReason, server: str = "") -> Instruction | None:
    """Send the request again through the executor (the relay's retry loop), which can retry a batch's failed calls one by
    one. It starts at `server`, by default the same node. Return None to keep the current response."""
    ctx.discard(reason)
    # HAProxy first lets pruned nodes try a lookup by hash. Retry such a lookup in the lane of the nodes with the most
    # history, because otherwise a pruned node's "not found" would be final.
    origin = ctx.referral.history_lane if ctx.referral.lacks_old_item else ""
    response = await execute(ctx, Advice(server or ctx.referral.server, origin))
    return _respond(ctx, response) if response and response.body is not None and is_result(response) else None


async def take_in_executor(ctx: RoutingContext, step: Step) -> Instruction:
    """Discard the response to a batch, and retry the batch through the relay's retry loop instead of HAProxy's. That
    loop then repeats each failed call alone."""
    if ctx.referral.has_executor:
        return await take(ctx, step)
    return await hand_over(ctx, step.reason, step.advice.server) or refuse(step.refusal)


async def resend(ctx: RoutingContext) -> Instruction | None:
    """Send a request to another node, after the first node could not be reached. Return None if no retry is left, or if
    HAProxy has not kept the request's body."""
    if ctx.referral.body is None or not faults.may_retry(ctx, RetryReason.FAILED):
        return None
    ctx.discard(RetryReason.FAILED)
    response = await execute(ctx, Advice())
    if response is None or response.body is None:
        return _repeat(ctx, Step(RetryReason.FAILED))
    return _respond(ctx, response)


def deliver(ctx: RoutingContext, step: Step, response: Response | None) -> Instruction:
    """Instruct HAProxy to replace the first node's response with `response`, which the relay has fetched. If the fetch
    has failed, or the body exceeds HAProxy's buffer, ask for a retry of the request instead."""
    if response and response.body is not None:
        return _respond(ctx, response)
    server = response.server if response else step.advice.server
    node = ctx.members.get(server) or ctx.record.nodes.get(server)
    if node and _can_retry_at(ctx, node) and not ctx.is_repeated_by_executor:
        if node.server != ctx.referral.server:
            return _retry(ctx, step, node)
        # The request should go to the same node again, but HAProxy's retry always avoids the node that has just
        # responded. So retry at another eligible node, from which a further retry can return to the first. The other
        # node is named explicitly, so that HAProxy does not pick an arbitrary third party.
        if others := faults.candidates(ctx, may_return=True):
            return _retry(ctx, step, others[0])
        if not ctx.record.text.has_third_parties:
            return _retry(ctx, step, node)
    return _repeat(ctx, step._replace(advice=step.advice._replace(server=server)))


async def execute(
    ctx: RoutingContext, advice: Advice, body: bytes | None = None, *, pick: str = ""
) -> Response | None:
    """Send the request again through the executor (the relay's retry loop), free of charge and optionally with another
    `body`. The earlier attempts count towards the retry limit. Return None if it cannot be resent, or no node
    responds.

    - `pick`: pins the request to one node, as the header `PICK` does."""
    referral = ctx.referral
    if referral.body is None or not referral.is_repeatable:
        return None
    decision = ctx.decision.admitted(rates_counted=True).without_cost()
    if advice.lane:
        decision = decision.in_lane(advice.lane)
    # HAProxy does not pin a request to a node that it has tried. But a node that has only missed an item may be the one
    # with the most data, and its response is gone. So its attempt is left out.
    attempts = [
        each for each in ctx.attempts if named_pick(each.server) != pick or ctx.has_failed(each.server)
    ]
    fields = _request_headers(ctx) | tried_header(attempts, advice)
    if pick:
        fields[PICK] = pick
    if referral.transaction and (referral.doubtful or referral.resent):
        fields[RESENT] = referral.transaction
    job = Job(
        method=referral.verb,
        target=referral.target or "/",
        fields=fields.items(),
        body=referral.body if body is None else body,
        decision=replace(decision, limits=_NO_LIMITS),
        waited_ms=ctx.waited_ms,
    )
    if response := await ctx.gateway.execute(referral, job, advice):
        ctx.waited_ms = max(ctx.waited_ms, response.waited_ms)
    return response


def is_result(response: Response) -> bool:
    """True unless the response is one of the gateway's own errors, or says that the node is unavailable."""
    return RULE not in response.headers and response.status not in UNAVAILABLE_STATUSES


def refuse(message: str) -> Instruction:
    """Build the instruction that replaces the current response with an error, without a further retry."""
    return Instruction(action=Action.REPEAT, refusal=message)


def with_variables(ctx: RoutingContext, instruction: Instruction) -> Instruction:
    """Copy the routing state that HAProxy must keep for the next attempt from `ctx` into the instruction."""
    return replace(
        instruction,
        ticket=ctx.ticket,
        own_node=" ".join(map(str, ctx.own or ())),
        indexed=ctx.indexed,
        unindexed=f" {' '.join(sorted(ctx.unindexed))} " if ctx.unindexed else "",
    )


def _can_retry_at(ctx: RoutingContext, node: Node) -> bool:
    return ctx.referral.can_retry and node.has(Flag.BALANCED)


def _tried(ctx: RoutingContext) -> str:
    return " " + format_attempts(ctx.attempts)


def _retry(ctx: RoutingContext, step: Step, node: Node) -> Instruction:
    # Record the retry's target, so that the relay can infer that it is dead if another node responds instead. Do not
    # record it if it is the node that has just responded: HAProxy's retry avoids that node even though it is alive.
    is_steered = ctx.referral.is_sticky and node.server != ctx.referral.server
    instruction = Instruction(
        action=Action.RETRY,
        server_id=node.id,
        steered_to=node.server if is_steered else "-",
        # If the retry goes to a third party, name that node. HAProxy refuses a third party's response to a retry unless
        # the relay has named it.
        ahead="" if node.is_trusted else node.server,
        tried=_tried(ctx),
        is_blameless=step.reason in faults.BLAMELESS,
    )
    return with_variables(ctx, instruction)


def _repeat(ctx: RoutingContext, step: Step) -> Instruction:
    return Instruction(
        action=Action.REPEAT, tried=_tried(ctx), advice=format_advice(step.advice), refusal=step.refusal
    )


def _respond(ctx: RoutingContext, response: Response) -> Instruction:
    fields = ((name.lower(), text) for name, text in response.headers.items())
    lines = (f"{name}: {text}\n" for name, text in fields if _is_for_client(name))
    answered = response.headers.get(ANSWERED, "")
    # Find out which further attempts failed while the relay fetched this response. HAProxy lists them in the header
    # that names the responding node.
    further = parse_responder(answered).tried
    return Instruction(
        action=Action.RESPOND,
        status=response.status,
        headers="".join(lines),
        text=response.body or b"",
        tried=f" {further}" if "=" in further else _tried(ctx),
        responder=answered,
        resent_to=response.headers.get(SOURCE, ""),
    )


def _is_for_client(header: str) -> bool:
    return header in _CLIENTS_HEADERS or not (header in HOP_HEADERS or header.startswith(PREFIX))


def _request_headers(ctx: RoutingContext) -> dict[str, str]:
    """Build the headers for sending the request again. They are based on the client's own headers if HAProxy has saved
    them, as it does for REST requests, and otherwise on the protocol's defaults."""
    referral = ctx.referral
    pairs = (line.partition(": ") for line in referral.headers.split("\r\n") if line)
    given = [(name, text) for name, _, text in pairs] or list(form_headers(referral))
    if not referral.headers and (trace := ctx.decision.call.traceparent):
        given.append(("traceparent", trace))
    identity = {
        CLIENT: referral.client,
        PEER: referral.peer or referral.client,
        ID: referral.request_id,
        ROUTE: f"{referral.pool}/0/{ctx.gateway.policy_of(referral.pool)}",
        CONNECTION: referral.connection,
        CHARGED: receipts.CHARGED,
    }
    kept = CIMultiDict(given)
    kept.update(identity)
    headers = call_headers(kept) | {REFERRAL: "1"}
    if content_type := kept.get("content-type"):
        return headers | {"content-type": content_type}
    del headers["content-type"]
    return headers
