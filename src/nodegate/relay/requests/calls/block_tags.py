"""Keeps the `safe` and `finalized` blocks from going backwards for a client whose calls reach different nodes.

The guard stores the last block that each client has received for each tag (`guard/chain/tagged_blocks.zig`), so all
relay processes share that state. It is per client, so that a node which claims finality too early misleads only the
clients that it serves."""

from __future__ import annotations

from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Final, NamedTuple

from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import CLIENT
from nodegate.haproxy.contract.referrals import RecordQuery
from nodegate.model import BlockRef
from nodegate.model.lanes import backend_name
from nodegate.relay.http.client import Client
from nodegate.relay.jsonrpc import Call, json_field
from nodegate.relay.requests.messages.bodies import HttpResponse, failure
from nodegate.relay.requests.messages.parsed import ParsedRequest, admitted
from nodegate.relay.requests.messages.responses import MISSING_RESPONSE, as_response_to
from nodegate.relay.requests.sending.client_blocks import block_in_response
from nodegate.relay.requests.sending.own_reads import read_record
from nodegate.relay.requests.sending.sender import Sender

_DIGEST_BYTES: Final = 7
"""The bytes to which a block hash is shortened, so that HAProxy can handle it as a number. Eight bytes could overflow
Lua's signed integers."""


class _Tagged(NamedTuple):
    """A `safe` or `finalized` block as the guard stores it: its height, and a short digest of its hash."""

    height: int
    digest: int

    @classmethod
    def of(cls, block: BlockRef) -> _Tagged:
        digest = blake2b(block.hash.encode(errors="replace"), digest_size=_DIGEST_BYTES).digest()
        return cls(block.height, int.from_bytes(digest))


class FinalityTags:
    """Handles calls for the `safe` or `finalized` block, so that no client gets an older one than before.

    `reads_socket` is HAProxy's socket through which the relay reads and stores each client's last block."""

    def __init__(self, reads_socket: Path) -> None:
        self._reads = Client(reads_socket)

    def close(self) -> None:
        self._reads.close()

    async def handle(self, sender: Sender, request: ParsedRequest) -> None:
        decision = admitted(request.decision, sender.request)
        await sender.relay(await self.respond(sender, decision, request.calls[0]))

    async def respond(self, sender: Sender, decision: Decision, call: Call) -> HttpResponse:
        """Fetch the `safe` or `finalized` block for a client. Raises OverBudget.

        If the node returns an older block than the client got last time, the client gets its previous block again,
        unless a reorg has removed that block."""
        tag, *others = call.params
        response, block = await _fetch(sender, call.text, decision)
        if block is not None and (seen := await self._record(sender, tag, block)).height > block.height:
            with sender.unbilled():
                again, found = await _fetch(sender, call.with_params([hex(seen.height), *others]).text, None)
            is_canonical = found is not None and _Tagged.of(found) == seen
            if is_canonical or json_field(again.body, "error") is not None:
                response = again
            else:
                await self._record(sender, tag, block, replaces=True)
        return await as_response_to(call.id, response, sender.reservation)

    async def _record(self, sender: Sender, tag: str, block: BlockRef, *, replaces: bool = False) -> _Tagged:
        """Have the guard remember the highest block that the client has received for `safe` or `finalized`. Return that
        block: the given one, or a higher one from an earlier call.

        Set `replaces` after a reorg, to overwrite even a higher block. If HAProxy cannot be reached or runs an older
        release of nodegate, nothing is stored and the given block is returned."""
        tagged = _Tagged.of(block)
        query = RecordQuery(
            pool=sender.pool,
            backend=backend_name(sender.pool),
            decision="",
            tagged=f"{tag} {sender.request.headers[CLIENT]}",
            block=tagged.height,
            digest=tagged.digest,
            release=replaces,
        )
        with suppress(OSError):
            record = await read_record(self._reads, query)
            return _Tagged(record.tagged_height, record.tagged_digest)
        return tagged


async def _fetch(
    sender: Sender, body: bytes, decision: Decision | None
) -> tuple[HttpResponse, BlockRef | None]:
    """Send a call that asks for a block. Return the response, and the block's height and hash, or None if the response
    has no block."""
    try:
        response = await sender.fetch(body, decision)
    except OSError:
        return failure(MISSING_RESPONSE), None
    return response, await block_in_response(sender, response)
