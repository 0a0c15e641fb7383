"""Keeps the `safe` and `finalized` blocks from going back for a client whose calls reach different nodes."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from nodegate.common.model import BlockRef
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import CLIENT
from nodegate.relay.jsonrpc import Call, json_field
from nodegate.relay.requests.blocks import block_in_response
from nodegate.relay.requests.bodies import HttpResponse, failure
from nodegate.relay.requests.parsed import ParsedRequest, admitted
from nodegate.relay.requests.responses import MISSING_RESPONSE, as_response_to
from nodegate.relay.requests.sender import Sender

MAX_CLIENTS: Final = 20_000
"""Entries of pool, client and tag; the least recently used one is dropped."""


class FinalityTags:
    """The latest block that each client has received for each tag. It is per client, so that a node which claims
    finality too early misleads no more clients than it has."""

    def __init__(self) -> None:
        self._seen: OrderedDict[tuple[str, str, str], BlockRef] = OrderedDict()

    async def handle(self, sender: Sender, request: ParsedRequest) -> None:
        decision = admitted(request.decision, sender.request)
        await sender.relay(await self.respond(sender, decision, request.calls[0]))

    async def respond(self, sender: Sender, decision: Decision, call: Call) -> HttpResponse:
        """The response to an admitted call for a tag. If its node is behind, the client gets the block that it had
        before, unless the chain no longer has that block. Raises OverBudget."""
        tag, *others = call.params
        key = sender.pool, sender.request.headers[CLIENT], tag
        response, block = await _fetch(sender, call.text, decision)
        if block is not None and (seen := self._seen.get(key)) is not None and block.height < seen.height:
            with sender.unbilled():
                again, found = await _fetch(sender, call.with_params([hex(seen.height), *others]).text, None)
            if found == seen or json_field(again.body, "error") is not None:
                response = again
                block = None
        if block is not None:
            self._seen[key] = block
            self._seen.move_to_end(key)
            if len(self._seen) > MAX_CLIENTS:
                self._seen.popitem(last=False)
        return await as_response_to(call.id, response, sender.reservation)


async def _fetch(
    sender: Sender, body: bytes, decision: Decision | None
) -> tuple[HttpResponse, BlockRef | None]:
    """The response to a call for a block, and that block if it has one."""
    try:
        response = await sender.fetch(body, decision)
    except OSError:
        return failure(MISSING_RESPONSE), None
    return response, await block_in_response(sender, response)
