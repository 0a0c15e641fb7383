"""CometBFT: the head, blocks by height and by hash, transactions by lookup and by search, and the application's state.

A fourth node has all blocks, but only recent state, as with the defaults of the Cosmos SDK."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping, Sequence

from consistency.history import Read
from consistency.lab.client import Client, Response
from consistency.lab.pruned import PrunedPoolWorkload, at, keep_only
from consistency.lab.workload import Action
from nodegate.lab.cometbft.node import transaction_hash, transaction_of
from nodegate.lab.faults import FaultName
from nodegate.lab.server import NodeServer

KEPT_STATES = 20


class CometbftWorkload(PrunedPoolWorkload):
    kind = "cometbft"
    not_found = ("must be less than or equal to the current", ") not found")

    async def start_nodes(self) -> Sequence[NodeServer]:
        nodes = await super().start_nodes()
        (with_all_blocks,) = await self.lab.start(1, self.kind)
        keep_only(with_all_blocks, FaultName.PRUNED_STATE, KEPT_STATES)
        return [*nodes, with_all_blocks]

    @property
    def archive(self) -> frozenset[str]:
        return super().archive | {self.lab.nodes[-1].id}

    def _state_holders(self, height: int) -> frozenset[str]:
        pruned = self.lab.nodes[-1]
        is_pruned = height < pruned.simulated.first_state(self.lab.now())
        return self.holders(height) - ({pruned.id} if is_pruned else set())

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
                at(self.recent_height, self._search_by_height),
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
        """Whatever its code, a result without a value says that there is no such state."""
        path = client.random.choice(("/height", "/store/bank/key"))
        params = {"path": path, "data": "01", "height": str(height), "prove": client.random.random() < 0.5}
        response = await self.call(client, "abci_query", params, height, self._state_holders(height))
        result = response.document["response"]
        if self.show_or_miss(client, response, Read.CANONICAL, height, result["value"]):
            self.expect(response, result["height"], str(height))
            response.operation.is_state = True
