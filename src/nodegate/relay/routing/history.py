"""Policy: a pruned node's "not found" proves nothing, so the least-pruned nodes are asked.

For example, a client asks for a transaction of last year by its hash. Its own node A keeps only one week, and responds with
"not found". The call then goes to node B, which keeps everything, and the client gets the transaction. If B lacks it too, the
client gets "not found". A is asked first because a hash does not show its age, and A knows best what its client has just sent."""

from __future__ import annotations

import re
from http import HTTPStatus

from nodegate.common.model.call_stats import RetryReason
from nodegate.common.model.lanes import HISTORY_LANE
from nodegate.common.model.node_errors import ErrorClass
from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.headers import PICK, SOURCE
from nodegate.haproxy.contract.referrals import NOT_FOUND, Action, Flag, Instruction
from nodegate.relay.jsonrpc import json_object, to_bytes
from nodegate.relay.requests import iri_transactions
from nodegate.relay.requests.picks import named_pick
from nodegate.relay.routing import faults, gaps, steps
from nodegate.relay.routing.case import MAX_WAIT, Case
from nodegate.relay.routing.steps import Step

NO_HISTORY = "the nodes with the oldest data are unavailable, try again later"
TOO_LARGE = "the response from a node with longer history is too large, request less data at once"

_NOT_FOUND = re.compile(NOT_FOUND.encode())
_LACKS_DATA = frozenset({ErrorClass.NOT_FOUND, ErrorClass.MISSING, ErrorClass.PRUNED})

_IN_HISTORY_LANE = Advice(lane=HISTORY_LANE)


# Methods with `history`


async def read_from_history(case: Case) -> Instruction | None:
    """The instruction for a "not found" of such a method; None if the least-pruned nodes lack the item too."""
    referral = case.referral
    if referral.referred or gaps.is_left_to_executor(case):
        return None
    if not _is_not_found(case, referral.status, referral.text):
        return None
    if referral.text.startswith(b'{"trytes"'):
        return await _fill_transactions(case)
    case.discard(RetryReason.BEHIND)
    return await _ask_least_pruned(case)


async def after_retry(case: Case, instruction: Instruction) -> Instruction:
    """HAProxy does not review a response that the relay has fetched, and its node may be pruned too."""
    is_historic = case.rules is not None and case.rules.history and bool(case.holdings)
    if not is_historic or case.referral.is_usable or instruction.action is not Action.RESPOND:
        return instruction
    if not _is_not_found(case, instruction.status, instruction.text):
        return instruction
    return await _ask_least_pruned(case) or instruction


async def _ask_least_pruned(case: Case) -> Instruction | None:
    response = await steps.execute(case, _IN_HISTORY_LANE)
    if (
        response is None
        or not steps.is_result(response)
        or _is_not_found(case, response.status, response.start)
    ):
        return None
    return steps.deliver(case, Step(RetryReason.BEHIND, _IN_HISTORY_LANE, TOO_LARGE), response)


def _is_not_found(case: Case, status: int, text: bytes) -> bool:
    if status != HTTPStatus.OK or case.referral.verb != "POST":
        return status == HTTPStatus.NOT_FOUND
    if _NOT_FOUND.search(text):
        return True
    return (
        b'"error"' in text
        and case.gateway.classify(case.referral.pool, status, text).error_class in _LACKS_DATA
    )


async def _fill_transactions(case: Case) -> Instruction | None:
    """IRI does not report its history, so one node after another is asked for the transactions that are still missing."""
    referral = case.referral

    async def fetch(body: bytes, pick: str) -> iri_transactions.Fetched | None:
        response = await steps.execute(case, _IN_HISTORY_LANE, body, **{PICK: pick})
        return response and (response.headers.get(SOURCE, ""), response.body or b"")

    others = (node for node in case.members.values() if node.server != referral.server)
    picks = [named_pick(node.server) for node in others if node.has(Flag.IN_HISTORY) and node.is_trusted]
    trust = case.gateway.members(referral.pool).trust
    call = json_object(referral.body or b"")
    transactions = await iri_transactions.completed(call, referral.text, picks, fetch, trust)
    if transactions is None:
        return None
    # The first node's transactions stay, which no other node vouches for.
    text = to_bytes(json_object(referral.text) | {"trytes": transactions})
    return Instruction(
        action=Action.RESPOND, status=HTTPStatus.OK, headers="content-type: application/json\n", text=text
    )


# Lookups by hash in a pool of unequal nodes: see `haproxy/config/retries/pruned.py`


async def find_old_item(case: Case) -> Instruction | None:
    """The instruction for a pruned node's "not found"; None if it is not pruned, or a least-pruned one lacks the item too."""
    if not case.referral.lacks_old_item or case.responder.has(Flag.LEAST_PRUNED) or _lacking_member(case):
        return None
    nodes = faults.candidates(case)
    if not nodes or not faults.may_retry(case, RetryReason.BEHIND):
        return steps.refuse(NO_HISTORY)
    # Without a least-pruned node, another one may still have the item: it may be in a block that has just arrived.
    ahead = case.referral.alternatives.split()
    best = max(nodes, key=lambda node: (node.has(Flag.LEAST_PRUNED), str(node.id) in ahead))
    return await steps.take(case, Step(RetryReason.BEHIND, Advice(best.server), NO_HISTORY))


async def await_history(case: Case) -> Instruction | None:
    """Ask a least-pruned node again once it has caught up with the nodes that cannot serve the call. None unless its
    response is in doubt for that reason."""
    referral = case.referral
    if not referral.lookups:
        return None
    if referral.fault == RetryReason.PRUNED:
        member = _member_discarded_as(case, RetryReason.BEHIND, RetryReason.OLDER)
        return await ask_after_catching_up(case, member) if member else None
    if not unable_servers(case) or not case.responder.has(Flag.LEAST_PRUNED):
        return None
    is_first_miss = case.attempts[-1].server != referral.server and not _lacking_member(case)
    may_be_behind = referral.alternatives or referral.needs_heads
    return await ask_after_catching_up(case, referral.server) if is_first_miss and may_be_behind else None


def unable_servers(case: Case) -> list[str]:
    """Those that lack the data or the index for the call. They may still have shown its block to a client."""
    servers = [each.server for each in case.attempts if each.reason is RetryReason.PRUNED]
    if case.referral.fault == RetryReason.PRUNED:
        servers.append(case.referral.server)
    return servers


async def ask_after_catching_up(case: Case, server: str) -> Instruction:
    """Send the call to `server` once it is as high as the `unable_servers` are now; refuse it if that takes too long."""
    newest = max([(await case.ask(each)).height or 0 for each in unable_servers(case)])
    refusal = gaps.NOT_CAUGHT_UP.format(newest)
    reason = RetryReason.PRUNED if case.referral.fault == RetryReason.PRUNED else RetryReason.BEHIND
    for delay in case.delays(MAX_WAIT):
        await case.pause(delay)
        if (height := (await case.ask(server)).height) is None:
            break
        if height >= newest:
            return await steps.take(case, Step(reason, Advice(server), refusal))
    return steps.refuse(refusal)


def _lacking_member(case: Case) -> str:
    """A least-pruned node that has not found the item."""
    return _member_discarded_as(case, RetryReason.BEHIND)


def _member_discarded_as(case: Case, *reasons: RetryReason) -> str:
    nodes = (case.members.get(each.server) for each in case.attempts if each.reason in reasons)
    return next((node.server for node in nodes if node and node.has(Flag.LEAST_PRUNED)), "")
