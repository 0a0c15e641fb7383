"""IOTA Rebased over gRPC: heights, lookups, transactions, and streams of checkpoints.

The clients speak gRPC-Web, because they must have addresses of their own."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import compress

import aiohttp

from consistency.history import Defect, Guarantee, Read
from consistency.lab.client import Client, Response, block_id
from consistency.lab.workload import Action, LabWorkload, Write
from nodegate.kinds.protobuf import (
    GRPC_PREFIX_BYTES,
    child,
    children,
    field,
    fields,
    framed,
    number,
    wrapped,
)

LEDGER = "/iota.grpc.v1.ledger_service.LedgerService"
EXECUTION = "/iota.grpc.v1.transaction_execution_service.TransactionExecutionService"
EXECUTE = "ExecuteTransactions"
NOT_FOUND = "5"
HEADER, PROGRESS, END_MARKER = 1, 4, 5
TRAILERS = 0x80


class GrpcWorkload(LabWorkload):
    kind = "rebased-grpc"
    block_time = 0.25
    max_lateness = 2.0

    def roles(self) -> Mapping[str, Sequence[Action]]:
        return {
            "wallet": (self._height, self._pay, self._look_up),
            "indexer": (self._stream, self._checkpoint),
            "backend": (self._height, self._look_up, self._poll),
        }

    async def _height(self, client: Client) -> None:
        response = await self._call(client, "GetHealth", b"")
        client.show(response, Read.HEAD, fields(response.document[0])[1])

    async def _checkpoint(self, client: Client) -> None:
        wanted = self.recent_height(client)
        response = await self._call(client, "GetCheckpoint", number(2, wanted), accepted=("0", NOT_FOUND))
        if response.document:
            client.show(response, Read.CANONICAL, fields(child(response.document[0], 1))[1])
        else:
            response.operation.missing = block_id(wanted)

    async def _look_up(self, client: Client) -> None:
        """A recent checkpoint's transaction or object, beside an old one."""
        wanted = (self.old_height(client), self.recent_height(client))
        if client.random.random() < 0.5:
            results = await self._transactions(client, [each.to_bytes(32) for each in wanted])
        else:
            requests = b"".join(field(1, field(1, number(2, each))) for each in wanted)
            results = await self._call(client, "GetObjects", field(1, requests))
        is_found = [bool(child(each, 1)) for each in children(results.document[0], 1)]
        if found := list(compress(wanted, is_found)):
            client.show(results, Read.CANONICAL, max(found))
        if missing := set(wanted) - set(found):
            results.operation.missing = block_id(min(missing))

    async def _pay(self, client: Client) -> None:
        data = client.random.randbytes(40)
        response = await self._call(client, EXECUTE, field(1, field(1, field(2, field(1, data)))))
        digest = wrapped(response.document[0], 1, 1, 1, 1)
        await self._find(client, self.acknowledge(client, response, digest.hex(), self.chain.sent[digest][1]))

    async def _poll(self, client: Client) -> None:
        if self.writes:
            await self._find(client, self.writes[-1])

    async def _find(self, client: Client, write: Write) -> None:
        response = await self._transactions(client, [bytes.fromhex(write.id)])
        if not child(response.document[0], 1, 1):
            self.miss(response, write)

    async def _transactions(self, client: Client, digests: Sequence[bytes]) -> Response:
        requests = b"".join(field(1, field(1, field(1, each))) for each in digests)
        return await self._call(client, "GetTransactions", field(1, requests))

    async def _stream(self, client: Client) -> None:
        """A few seconds' worth of checkpoints. One that fails must have been right so far."""
        start = client.random.choice((self.old_height(client), self.height - client.random.randint(0, 8)))
        end = min(start + 40, self.height + client.random.randint(1, 12))
        expected = [(kind, each) for each in range(start, end + 1) for kind in (HEADER, END_MARKER)]
        messages: list[bytes] = []
        try:
            response = await self._call(
                client, "StreamCheckpoints", number(1, start) + number(2, end), messages
            )
        finally:
            payloads = (item for each in messages for item in fields(each).items())
            found = [(kind, fields(content)[1]) for kind, content in payloads if kind != PROGRESS]
            operation = client.operations[-1]
            if found != (expected[: len(found)] if operation.error else expected):
                text = f"the stream from {start} to {end} has {[each for _, each in found]}"
                operation.defect = Defect(Guarantee.COMPLETE, text)
        response.operation.call += f" {start} to {end}"

    async def _call(
        self,
        client: Client,
        method: str,
        message: bytes,
        messages: list[bytes] | None = None,
        accepted=("0",),
    ):
        """The response's document is the list of its messages, which are also added to `messages` as they arrive."""
        messages = [] if messages is None else messages

        async def read(response: aiohttp.ClientResponse) -> list[bytes]:
            status = response.headers.get("grpc-status")
            while status is None:
                prefix = await response.content.readexactly(GRPC_PREFIX_BYTES)
                content = await response.content.readexactly(int.from_bytes(prefix[1:]))
                if prefix[0] == TRAILERS:
                    status = content.decode().partition("grpc-status: ")[2].partition("\r")[0]
                else:
                    messages.append(content)
            if status not in accepted:
                raise aiohttp.ClientError(f"gRPC status {status}")
            return messages

        service = EXECUTION if method == EXECUTE else LEDGER
        return await client.post_stream(method, f"{service}/{method}", framed(message), read)
