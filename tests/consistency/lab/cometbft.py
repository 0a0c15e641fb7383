"""CometBFT: the head, blocks by height and by hash, transactions by lookup and by search, and the application's state."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping, Sequence

from consistency.history import Read
from consistency.lab.client import Client, Response
from consistency.lab.pruned import PrunedPoolWorkload, at
from consistency.lab.workload import Action
from nodegate.tools.lab.cometbft.node import transaction_hash, transaction_of


class CometbftWorkload(PrunedPoolWorkload):
    kind = "cometbft"
    not_found = ("must be less than or equal to the current", ") not found")

    def roles(self) -> Mapping[str, Sequence[Action]]:
        reads = (self._block, self._block_by_hash, self._tx, self._search_by_hash, self._state_at)
        recent = [at(self.recent_height, read) for read in reads]
        old = [at(self.old_height, read) for read in reads]
        return {
            "wallet": (self._status, self._latest_state, at(self.recent_height, self._search_by_hash)),
            "relayer": (self._status, self._latest_block, *recent),
            "indexer": (*recent, *old),
            "explorer": (
                self._status,
                self._latest_block,
                *recent,
                at(self.old_height, self._search_by_height),
            ),
        }

    def spelled(self, block_hash: str, height: int) -> str:
        return block_hash[2:].upper()

    # Blocks

    async def _status(self, client: Client) -> None:
        response = await self.call(client, "status", {})
        info = response.document["sync_info"]
        client.show(response, Read.HEAD, int(info["latest_block_height"]))
        self.expect_hash(response, info["latest_block_hash"], int(info["latest_block_height"]))

    async def _latest_block(self, client: Client) -> None:
        response = await self.call(client, "block", {})
        height = int(response.document["block"]["header"]["height"])
        client.show(response, Read.HEAD, height)
        self.expect_hash(response, response.document["block_id"]["hash"], height)

    async def _block(self, client: Client, height: int) -> None:
        response = await self.call(client, "block", {"height": str(height)}, height)
        self._check_block(client, response, Read.CANONICAL, height)

    async def _block_by_hash(self, client: Client, height: int) -> None:
        block_hash = b64encode(bytes.fromhex(self.chain.hash_of(height)[2:])).decode()
        response = await self.call(client, "block_by_hash", {"hash": block_hash}, height)
        self._check_block(client, response, Read.KNOWN, height)

    def _check_block(self, client: Client, response: Response, read: Read, height: int) -> None:
        if self.show_or_miss(
            client, response, read, height, response.document and response.document["block"]
        ):
            self.expect_hash(response, response.document["block_id"]["hash"], height)

    # Transactions

    async def _tx(self, client: Client, height: int) -> None:
        digest = b64encode(bytes.fromhex(transaction_hash(transaction_of(height)))).decode()
        response = await self.call(client, "tx", {"hash": digest}, height)
        if self.show_or_miss(client, response, Read.CANONICAL, height, response.document):
            self.expect(response, response.document["height"], str(height))

    async def _search_by_hash(self, client: Client, height: int) -> None:
        await self._search(client, f"tx.hash='{transaction_hash(transaction_of(height))}'", height)

    async def _search_by_height(self, client: Client, height: int) -> None:
        await self._search(client, f"tx.height={height}", height)

    async def _search(self, client: Client, query: str, height: int) -> None:
        response = await self.call(client, "tx_search", {"query": query, "page": "1"}, height)
        if self.show_or_miss(client, response, Read.CANONICAL, height, response.document["txs"]):
            self.expect(response, response.document["txs"][0]["height"], str(height))

    # State

    async def _latest_state(self, client: Client) -> None:
        response = await self.call(client, "abci_query", {"path": "/height"})
        client.show(response, Read.HEAD, int(response.document["response"]["height"]))
        response.operation.is_state = True

    async def _state_at(self, client: Client, height: int) -> None:
        response = await self.call(client, "abci_query", {"path": "/height", "height": str(height)}, height)
        result = response.document["response"]
        if "failed to load state" in result["log"]:
            response.operation.able_nodes = self.holders(height)
            raise response.fail("state is pruned")
        if self.show_or_miss(client, response, Read.CANONICAL, height, result["code"] == 0):
            self.expect(response, result["height"], str(height))
            response.operation.is_state = True
