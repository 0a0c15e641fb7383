"""Policy: if a node lacks a block's blobs, the call goes to a node that keeps more of them.

For example, a rollup node asks beacon node A for the blobs of a slot, and A returns one. The relay reads that slot's
block from A. If the block has only one blob, the client gets it. Otherwise the call goes to node B, which keeps most
blobs, and then to the other nodes. If none returns them all, the client gets an error."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from http import HTTPStatus
from urllib.parse import parse_qs

from nodegate.chains.beacon.blobs import BLOCK_PATHS, commitments_in, count_blobs, is_empty_list
from nodegate.haproxy.contract.headers import SERVER
from nodegate.haproxy.contract.referrals import Cause, Instruction
from nodegate.model.call_stats import RetryReason
from nodegate.model.holdings import Data, Need
from nodegate.relay.routing import keepers
from nodegate.relay.routing.context import RoutingContext, Unavailable
from nodegate.relay.routing.decide import Policy, RoutingPart
from nodegate.relay.routing.ports import NodeRequest, Response
from nodegate.relay.routing.probes import form_headers
from nodegate.relay.routing.waits import SHORT_WAIT

NO_BLOBS = "no node that is available has all blobs of this block"

_BLOBS = Need((Data.BLOBS,))
_LACKING = (RetryReason.PRUNED, RetryReason.ELSEWHERE)


class Part(RoutingPart):
    @staticmethod
    def policy_for(ctx: RoutingContext) -> Policy | None:
        is_lacking = ctx.referral.cause is Cause.FAULT and ctx.referral.fault in _LACKING
        return _find_blobs if is_lacking and ctx.rules.blobs_segment is not None else None

    @staticmethod
    def ignores_lag(ctx: RoutingContext) -> bool:
        """True if a lagging node's response to a request for blobs may be accepted, after another node has lacked the
        blobs. It is accepted if it has no blobs either, or if the request names a specific block that no fork has put in
        doubt."""
        if ctx.rules.blobs_segment is None or not ctx.discarded_as(*_LACKING):
            return False
        if ctx.referral.status != HTTPStatus.OK:
            return False
        return _is_empty(ctx) or not (_block_name(ctx).isalpha() or ctx.query.heights.is_contested)


async def _find_blobs(ctx: RoutingContext) -> Instruction | None:
    """Retry a request for blobs after an error or a short response; None accepts the response. Raises Unavailable."""
    fault = RetryReason(ctx.referral.fault)
    if ctx.referral.status == HTTPStatus.OK:
        return await _check_short_list(ctx)
    if instruction := await keepers.retry(ctx, _BLOBS, fault):
        return instruction
    if not keepers.is_kept_elsewhere(ctx, _BLOBS):
        return None
    commitments = await _commitments(ctx)
    if commitments or (commitments is None and _may_lack_block(ctx)):
        raise Unavailable(NO_BLOBS)
    return None


def _is_empty(ctx: RoutingContext) -> bool:
    """True if the response lists no blobs. One that cannot be decompressed does not count."""
    return not ctx.referral.text or (bool(ctx.text) and is_empty_list(ctx.text))


async def _check_short_list(ctx: RoutingContext) -> Instruction | None:
    commitments = await _commitments(ctx)
    if commitments is None:
        is_short = _is_empty(ctx)
    else:
        is_short = await _has_fewer(ctx, _count_requested(commitments, ctx.referral.target))
    if not is_short:
        return None
    if instruction := await keepers.retry(ctx, _BLOBS, RetryReason.ELSEWHERE, NO_BLOBS):
        return instruction
    if commitments is not None or keepers.is_kept_elsewhere(ctx, _BLOBS):
        raise Unavailable(NO_BLOBS)
    return None


async def _has_fewer(ctx: RoutingContext, expected: int) -> bool:
    """Whether the node's response has fewer blobs than `expected`. The list is fetched again if its beginning does not
    tell, or if a name such as `head` may have moved to another block since."""
    referral = ctx.referral
    count = 0 if _is_empty(ctx) else count_blobs(referral.text, referral.length)
    if (count or 0) < expected and (count is None or _block_name(ctx).isalpha()):
        response = await _get(ctx, referral.target)
        if response is not None and response.status == HTTPStatus.OK:
            count = count_blobs(response.start, len(response.start))
    return count is not None and count < expected


def _block_name(ctx: RoutingContext) -> str:
    """Return the block id from the path of a request for blobs: a slot, a block root, or a name such as `head`."""
    segments = ctx.referral.target.partition("?")[0].split("/")[1:]
    return "".join(segments[ctx.rules.blobs_segment :][:1])


def _may_lack_block(ctx: RoutingContext) -> bool:
    """True if the requested beacon block may be so old that only some nodes keep it. If False, a node's failure to find
    the block means that its slot is empty."""
    name = _block_name(ctx)
    blocks = ctx.query.heights.blocks
    is_recent = name.isalpha() or (name.isdecimal() and int(name[:20]) >= blocks.old)
    return blocks.old > blocks.first and not is_recent


async def _commitments(ctx: RoutingContext) -> list[bytes] | None:
    """Fetch the requested beacon block from the responding node, and return its KZG commitments, one for each blob.
    Return None if the node does not return the block."""
    for path in BLOCK_PATHS:
        if (response := await _get(ctx, path + _block_name(ctx))) is None:
            break
        if response.status == HTTPStatus.OK:
            return commitments_in(response.start)
    return None


async def _get(ctx: RoutingContext, target: str) -> Response | None:
    """Send a further request to the responding node."""
    referral = ctx.referral
    request = NodeRequest(target, headers=form_headers(referral))
    return await ctx.gateway.call(referral.pool, request, {SERVER: referral.server}, SHORT_WAIT)


def _items(values: Sequence[str]) -> set[str]:
    """Parse a list in a query string. Clients either repeat the parameter or separate the items with commas."""
    return {item.strip().lower() for value in values for item in value.split(",")}


def _count_requested(commitments: Sequence[bytes], target: str) -> int:
    """Count those of a block's blobs that a request selects, by their `indices` or their `versioned_hashes`."""
    query = parse_qs(target.partition("?")[2])
    indices, hashes = _items(query.get("indices", ())), _items(query.get("versioned_hashes", ()))
    selected = [each for index, each in enumerate(commitments) if not indices or str(index) in indices]
    if hashes:
        return len(hashes & {f"0x01{hashlib.sha256(each).hexdigest()[2:]}" for each in selected})
    return len(selected)
