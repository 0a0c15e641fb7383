"""Bitcoin: the best block, blocks by height and by hash, and transactions that are confirmed or have just been sent."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence

from consistency.history import Read
from consistency.lab.client import Client
from consistency.lab.pruned import PrunedPoolWorkload, at
from consistency.lab.workload import Action, Write


class BitcoinWorkload(PrunedPoolWorkload):
    kind = "bitcoin"
    not_found = ("Block not found", "Block height out of range", "No such mempool or blockchain")
    error_statuses = (500,)

    def roles(self) -> Mapping[str, Sequence[Action]]:
        recent = [at(self.recent_height, read) for read in (self._hash, self._block, self._transaction)]
        old = [at(self.old_height, read) for read in (self._hash, self._block, self._transaction)]
        return {
            "wallet": (self._count, self._best_hash, self._info, *recent),
            "backend": (self._best_hash, self._recent_write, *recent),
            "indexer": (*recent, *old),
            "sender": (self._count, self._send),
        }

    def spelled(self, block_hash: str, height: int) -> str:
        return f"{0:019}{block_hash[2:39]}{height:08x}"

    def _hash_of(self, height: int) -> str:
        return self.spelled(self.chain.hash_of(height), height)

    # The best block

    async def _count(self, client: Client) -> None:
        response = await self.call(client, "getblockcount", [])
        client.show(response, Read.HEAD, response.document)

    async def _best_hash(self, client: Client) -> None:
        response = await self.call(client, "getbestblockhash", [])
        height = int(response.document[-8:], 16)
        client.show(response, Read.HEAD, height)
        self.expect_hash(response, response.document, height)

    async def _info(self, client: Client) -> None:
        response = await self.call(client, "getblockchaininfo", [])
        client.show(response, Read.HEAD, response.document["blocks"])
        self.expect_hash(response, response.document["bestblockhash"], response.document["blocks"])

    # Blocks and their transactions

    async def _hash(self, client: Client, height: int) -> None:
        response = await self.call(client, "getblockhash", [height], height)
        if self.show_or_miss(client, response, Read.CANONICAL, height, response.document):
            self.expect_hash(response, response.document, height)

    async def _block(self, client: Client, height: int) -> None:
        response = await self.call(client, "getblock", [self._hash_of(height), 1], height)
        if self.show_or_miss(client, response, Read.KNOWN, height, response.document):
            self.expect(response, response.document["height"], height)

    async def _transaction(self, client: Client, height: int) -> None:
        txid = f"{hashlib.sha256(self._hash_of(height).encode()).hexdigest()[:56]}{height:08x}"
        response = await self.call(client, "getrawtransaction", [txid, True], height, able=self.archive)
        if self.show_or_miss(client, response, Read.CANONICAL, height, response.document):
            self.expect_hash(response, response.document["blockhash"], height)
            response.operation.names_block = False  # it has no height

    # The mempool

    async def _send(self, client: Client) -> None:
        response = await self.call(client, "sendrawtransaction", [client.random.randbytes(100).hex()])
        txid = response.document
        node = next(node.id for node in self.lab.nodes if txid in node.simulated.mempool)
        write = self.acknowledge(client, response, txid, node)
        for _ in range(client.random.randint(1, 3)):
            await self._sent_transaction(client, write)

    async def _recent_write(self, client: Client) -> None:
        if self.writes:
            await self._sent_transaction(client, client.random.choice(self.writes))

    async def _sent_transaction(self, client: Client, write: Write) -> None:
        able = {node.id for node in self.lab.nodes if write.id in node.simulated.mempool}
        response = await self.call(client, "getrawtransaction", [write.id], able=able)
        if response.document is None:
            self.miss(response, write)
