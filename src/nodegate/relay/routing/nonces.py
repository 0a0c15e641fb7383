"""Keeps a client's pending nonce from being too low when its sticky node lags, by also asking an up-to-date node and
returning the greater nonce.

Neither node suffices alone. Only the sticky node is sure to know the client's pending transactions, but it may lack
transactions in the client's floor.

For example, a wallet sends the transaction with nonce 7 to node A, and gets its receipt in block 100 from node B. A has
only block 98 and keeps no mempool, so it still returns 7 at `pending`. B returns 8, which the wallet gets.

For a batch, the two responses are compared call by call. Such a batch has only reads of pending nonces, because the
guard has them split off from other calls."""

from __future__ import annotations

from collections import defaultdict, deque

from msgspec import Raw

from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.decision import PENDING_BLOCK
from nodegate.haproxy.contract.referrals import Instruction
from nodegate.kinds.fields import optional_quantity
from nodegate.model.call_stats import RetryReason
from nodegate.relay.jsonrpc import batch_ids, call_texts, id_key, join_batch, json_field
from nodegate.relay.routing import floors, steps
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.steps import Step


def is_pending_nonce(ctx: RoutingContext) -> bool:
    """True if the request reads a nonce at `pending`, or is a batch of only such reads. False for the relay's own
    request that fetches a second node's nonces."""
    allowed = ctx.decision.allowed
    if allowed is None or allowed.newest_block != PENDING_BLOCK or ctx.referral.referred:
        return False
    rules = ctx.gateway.result_rules(ctx.referral.pool, ctx.decision.call.method)
    return rules is not None and rules.is_nonce


async def take_greater(ctx: RoutingContext, server: str) -> Instruction:
    """Handle a pending nonce from a lagging node: also fetch it from `server`, which has the client's floor, and give
    the client the greater nonce.

    If the request is a batch too large for HAProxy to keep a copy, it cannot be resent from here and gets an error. The
    relay's handler for large batches then retries it in smaller parts."""
    step = Step(RetryReason.OLDER, Advice(server), floors.no_floor(ctx))
    ctx.discard(step.reason)
    response = await steps.execute(ctx, step.advice)
    compare = _greater_by_call if ctx.decision.is_batch else _greater
    if response is None or (body := compare(ctx.text, response.body or b"")) is None:
        return steps.refuse(step.refusal)
    return Instruction() if body == ctx.text else steps.deliver(ctx, step, response._replace(start=body))


def _greater(own: bytes, other: bytes) -> bytes | None:
    """Return whichever response has the greater nonce: a lagging node's (`own`) or an up-to-date node's (`other`).
    Return None if `other` has no nonce, because the lagging node's alone may be too low."""
    if (other_nonce := _nonce_in(other)) is None:
        return None
    own_nonce = _nonce_in(own)
    return own if own_nonce is not None and own_nonce >= other_nonce else other


def _greater_by_call(own: bytes, other: bytes) -> bytes | None:
    """Merge two responses to a batch, taking the greater nonce for each call. If the up-to-date node (`other`) has
    failed a call, its error is kept, because the nonce from the lagging node (`own`) may be too low. Return None if
    either response is not a batch."""
    own_ids = batch_ids(own)
    other_ids = batch_ids(other)
    if not own_ids or not other_ids:
        return None
    by_id = defaultdict[str, deque[bytes]](deque)  # a client may repeat an id
    for call_id, text in zip(own_ids, call_texts(own), strict=True):
        by_id[_key(call_id)].append(bytes(text))
    merged = []
    for call_id, text in zip(other_ids, call_texts(other), strict=True):
        candidates = by_id[_key(call_id)]
        merged.append(_greater(candidates.popleft() if candidates else b"", bytes(text)) or bytes(text))
    return join_batch(merged)


def _key(call_id: Raw) -> str:
    """Return a dictionary key that is the same for all spellings of a JSON-RPC id. It is a string, because a faulty
    node's id may be an unhashable list."""
    return repr(id_key(str(call_id, "utf-8")))


def _nonce_in(response: bytes) -> int | None:
    return optional_quantity(json_field(response, "result"))
