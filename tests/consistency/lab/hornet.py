"""HORNET: milestones, the indexer's ledger index, and blocks that have just been sent."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import cast

from consistency.history import Read
from consistency.lab.client import Client, Response, block_id
from consistency.lab.workload import Action, LabWorkload, Write
from nodegate.lab.hornet.blocks import Block, TaggedData
from nodegate.lab.hornet.node import Stardust


class HornetWorkload(LabWorkload):
    kind = "hornet"
    block_time = 1.0
    max_lateness = 1.0

    @property
    def network(self) -> Stardust:
        return cast(Stardust, self.chain)

    def roles(self) -> Mapping[str, Sequence[Action]]:
        return {
            "wallet": (self._info, self._outputs, self._recent_milestone),
            "backend": (self._info, self._recent_milestone, self._recent_block),
            "indexer": (self._recent_milestone, self._old_milestone),
            "sender": (self._info, self._send),
        }

    async def _get(self, client: Client, path: str) -> Response:
        return await client.look_up(path, f"/api/core/v2/{path}")

    async def _info(self, client: Client) -> None:
        response = await client.request("info", "/api/core/v2/info")
        milestone = response.document["status"]["confirmedMilestone"]
        client.show(response, Read.HEAD, milestone["index"])
        self.expect_hash(response, milestone["milestoneId"], milestone["index"])

    async def _outputs(self, client: Client) -> None:
        response = await client.request("outputs/basic", "/api/indexer/v1/outputs/basic")
        client.show(response, Read.HEAD, response.document["ledgerIndex"])

    async def _recent_milestone(self, client: Client) -> None:
        await self._milestone(client, self.recent_height(client))

    async def _old_milestone(self, client: Client) -> None:
        await self._milestone(client, self.old_height(client))

    async def _milestone(self, client: Client, index: int) -> None:
        response = await self._get(client, f"milestones/by-index/{index}")
        if response.document is None:
            response.operation.missing = block_id(index)
            return
        client.show(response, Read.CANONICAL, index)
        self.expect_hash(response, response.document["previousMilestoneId"], index - 1)

    async def _send(self, client: Client) -> None:
        parent = bytes.fromhex(self.chain.hash_of(self.height)[2:])
        block = Block(parents=(parent,), payload=TaggedData(data=client.random.randbytes(16)), nonce=1)
        response = await client.request("submit a block", "/api/core/v2/blocks", block.document())
        self.expect(response, response.document["blockId"], block.id)
        write = self.acknowledge(client, response, block.id, self.network.blocks[block.id].node)
        await self._block(client, write)
        for _ in range(client.random.randint(1, 12)):
            await self._metadata(client, write)

    async def _recent_block(self, client: Client) -> None:
        if self.writes:
            read = client.random.choice((self._block, self._metadata))
            await read(client, client.random.choice(self.writes))

    async def _block(self, client: Client, write: Write) -> None:
        response = await self._get(client, f"blocks/{write.id}")
        if response.document is None:
            self.miss(response, write)
        else:
            self.expect(response, response.document, self.network.blocks[write.id].block.document())

    async def _metadata(self, client: Client, write: Write) -> None:
        response = await self._get(client, f"blocks/{write.id}/metadata")
        index = self.chain.height(self.network.blocks[write.id].at) + 1
        if response.document is None:
            self.miss(response, write)
        elif "referencedByMilestoneIndex" in response.document:
            client.show(response, Read.CANONICAL, index)
            self.expect(response, response.document["referencedByMilestoneIndex"], index)
        else:
            client.show_unconfirmed(response, index)
