"""IOTA Rebased over gRPC: heights, and streams of checkpoints.

The clients speak gRPC-Web, because they must have addresses of their own. Lookups are left out, since gRPC lacks Shared."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import aiohttp

from consistency.history import Defect, Guarantee, Read
from consistency.lab.client import Client
from consistency.lab.workload import Action, LabWorkload
from nodegate.nodes.kinds.protobuf import GRPC_PREFIX_BYTES, fields, framed, number

LEDGER = "/iota.grpc.v1.ledger_service.LedgerService"
HEADER, PROGRESS, END_MARKER = 1, 4, 5
TRAILERS = 0x80


class GrpcWorkload(LabWorkload):
    kind = "rebased-grpc"
    block_time = 0.25
    max_lateness = 2.0

    def roles(self) -> Mapping[str, Sequence[Action]]:
        return {
            "wallet": (self._height,),
            "indexer": (self._stream,),
            "backend": (self._height, self._stream),
        }

    async def _height(self, client: Client) -> None:
        response = await self._call(client, "GetHealth", b"")
        client.show(response, Read.HEAD, fields(response.document[0])[1])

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

    async def _call(self, client: Client, method: str, message: bytes, messages: list[bytes] | None = None):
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
            if status != "0":
                raise aiohttp.ClientError(f"gRPC status {status}")
            return messages

        return await client.post_stream(method, f"{LEDGER}/{method}", framed(message), read)
