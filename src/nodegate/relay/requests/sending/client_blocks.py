"""Identifies EVM blocks: the newest that a client has seen, one with a given number or tag, or that of a response."""

from __future__ import annotations

from collections.abc import Mapping

from nodegate.base.process.offload import offload
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import FLOOR
from nodegate.kinds.fields import optional_hash, optional_quantity
from nodegate.model import BlockRef
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import encode_call, json_field, parsed_size
from nodegate.relay.known_calls import BLOCK_BY_NUMBER
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.requests.sending.sender import Sender


def floor_of(request: Request) -> int:
    """The newest block that the request's client is known to have seen; 0 if none."""
    return int(request.headers.get(FLOOR) or 0)


async def fetch_block(
    sender: Sender, decision: Decision, name: str, *, node: Mapping[str, str] | None = None
) -> BlockRef | None:
    """Fetch the height and hash of the block with this number or tag; None without a result. Raises OverBudget.

    The call is free of charge, and goes to the same lane as the client's request. `node` has the headers that choose a
    node, if any."""
    body = encode_call(BLOCK_BY_NUMBER, [name, False])
    try:
        response = await sender.fetch(body, decision.without_cost(), node)
    except OSError:
        return None
    return await block_in_response(sender, response)


async def block_in_response(sender: Sender, response: HttpResponse) -> BlockRef | None:
    """Return the height and hash of the block in a response, or of the block that contains its transaction, receipt or
    logs. Return None for any other result. Raises OverBudget."""
    with sender.reservation.budget.reserve(sender.reservation.client) as parsed:
        await parsed.grow(parsed_size(response.body))
        return block_in(await offload(len(response.body), json_field, response.body, "result"))


def block_in(result: object) -> BlockRef | None:
    """Return the height and hash of a block, or of the block that contains a transaction, receipt or log. For a list,
    use its last item. Return None if the result names no block."""
    if isinstance(result, list) and result:
        result = result[-1]
    if not isinstance(result, dict):
        return None
    height = optional_quantity(result.get("blockNumber", result.get("number")))
    block_hash = optional_hash(result.get("blockHash", result.get("hash")))
    # A preconfirmed receipt is in no block yet, and has a block hash of zeros.
    if height is None or block_hash is None or not block_hash.strip("0x"):
        return None
    return BlockRef(height=height, hash=block_hash)
