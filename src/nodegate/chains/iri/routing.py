"""Completes an IRI response that lacks some transactions, by asking one node after another for them. IRI nodes do not
report how much history they keep, so the right node cannot be chosen in advance."""

from __future__ import annotations

from http import HTTPStatus

from nodegate.chains.iri.relay import Fetched, completed
from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.headers import SOURCE
from nodegate.haproxy.contract.referrals import Action, Cause, Flag, Instruction
from nodegate.model.lanes import HISTORY_LANE
from nodegate.relay.jsonrpc import json_object, to_bytes
from nodegate.relay.requests.sending.chosen_nodes import named_pick
from nodegate.relay.routing import steps
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.decide import Policy, RoutingPart


class Part(RoutingPart):
    @staticmethod
    def policy_for(ctx: RoutingContext) -> Policy | None:
        is_claimed = ctx.referral.cause is Cause.HISTORY and ctx.text.startswith(b'{"trytes"')
        return _complete if is_claimed else None


async def _complete(ctx: RoutingContext) -> Instruction | None:
    """Fill in the transactions that a response to `getTrytes` lacks from other nodes. Return None if no node adds
    any."""
    referral = ctx.referral
    if referral.referred:
        return None

    async def fetch(body: bytes, pick: str) -> Fetched | None:
        response = await steps.execute(ctx, Advice(lane=HISTORY_LANE), body, pick=pick)
        return response and (response.headers.get(SOURCE, ""), response.body or b"")

    others = (node for node in ctx.members.values() if node.server != referral.server)
    picks = [named_pick(node.server) for node in others if node.has(Flag.IN_HISTORY) and node.is_trusted]
    trust = ctx.gateway.members(referral.pool).trust
    transactions = await completed(json_object(referral.body or b""), referral.text, picks, fetch, trust)
    if transactions is None:
        return None
    # Merge the fetched transactions into the first node's response. That node still counts as the one that has
    # responded.
    text = to_bytes(json_object(referral.text) | {"trytes": transactions})
    return Instruction(
        action=Action.RESPOND, status=HTTPStatus.OK, headers="content-type: application/json\n", text=text
    )
