"""IRI: milestones, balances, and transactions that have just been stored and broadcast."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import cast

from consistency.history import Read
from consistency.lab.client import Client, Response, block_id
from consistency.lab.workload import Action, LabWorkload, Write
from nodegate.lab.iri.tangle import HISTORY_MILESTONES, Tangle
from nodegate.lab.iri.transaction import GENESIS, Transaction, fake_trytes, hash_of, with_fields
from nodegate.model import Instant

HEADERS = {"X-IOTA-API-Version": "1"}


class IriWorkload(LabWorkload):
    kind = "iri"
    block_time = 2.0
    max_lateness = 1.0
    history_blocks = HISTORY_MILESTONES - 1
    pruning = None

    @property
    def tangle(self) -> Tangle:
        return cast(Tangle, self.chain)

    def roles(self) -> Mapping[str, Sequence[Action]]:
        return {
            "wallet": (self._node_info, self._balances, self._inclusion),
            "backend": (self._node_info, self._recent_milestone, self._recent_transaction),
            "indexer": (self._balances, self._recent_milestone, self._old_milestone),
            "sender": (self._node_info, self._send),
        }

    async def _call(self, client: Client, command: str, **arguments: list[str]) -> Response:
        call = " ".join((command, *(f"{name}={values[0]:.10}" for name, values in arguments.items())))
        return await client.request(call, "/", {"command": command, **arguments}, HEADERS)

    def _transaction(self, id: str) -> Transaction:
        transaction = self.tangle.get(id)
        assert transaction is not None
        return transaction

    async def _node_info(self, client: Client) -> None:
        response = await self._call(client, "getNodeInfo")
        index = response.document["latestSolidSubtangleMilestoneIndex"]
        client.show(response, Read.HEAD, index)
        self.expect_hash(response, response.document["latestSolidSubtangleMilestone"], index)

    async def _balances(self, client: Client) -> None:
        response = await self._call(client, "getBalances", addresses=[self.tangle.treasury])
        index = response.document["milestoneIndex"]
        client.show(response, Read.HEAD, index)
        self.expect_hash(response, response.document["references"][0], index)

    async def _inclusion(self, client: Client) -> None:
        """A milestone confirms itself."""
        index = min(self.recent_height(client), self.height)
        response = await self._call(client, "getInclusionStates", transactions=[self.chain.hash_of(index)])
        if not response.document["states"][0]:
            client.show_unconfirmed(response, index)

    async def _recent_milestone(self, client: Client) -> None:
        await self._milestone(client, min(self.recent_height(client), self.height))

    async def _old_milestone(self, client: Client) -> None:
        await self._milestone(client, self.old_height(client))

    async def _milestone(self, client: Client, index: int) -> None:
        """A node has a milestone's transaction before that is solid, so the response reveals no height."""
        milestone = self._transaction(self.chain.hash_of(index))
        response = await self._call(client, "getTrytes", hashes=[milestone.hash])
        if response.document["trytes"] == [GENESIS.trytes]:
            response.operation.missing = block_id(index)
        else:
            self.expect(response, response.document["trytes"], [milestone.trytes])

    async def _send(self, client: Client) -> None:
        """Store a transaction, and broadcast it a few calls later: until then only one node has it."""
        tip = self.chain.hash_of(self.height)
        address = fake_trytes(str(client.random.random()))
        trytes = with_fields(GENESIS.trytes, address=address, trunk=tip, branch=tip)
        response = await self._call(client, "storeTransactions", trytes=[trytes])
        id = hash_of(trytes)
        holder = next(
            node.id for node in self.lab.nodes if self.tangle.has_reached(id, node.id, Instant(0.0))
        )
        write = self.acknowledge(client, response, id, holder)
        await self._look_up(client, write)
        await self._call(client, "broadcastTransactions", trytes=[trytes])
        for _ in range(client.random.randint(4, 12)):
            await self._look_up(client, write)

    async def _recent_transaction(self, client: Client) -> None:
        if self.writes:
            await self._look_up(client, client.random.choice(self.writes))

    async def _look_up(self, client: Client, write: Write) -> None:
        transaction = self._transaction(write.id)
        if client.random.random() < 0.5:
            response = await self._call(client, "getTrytes", hashes=[write.id])
            found = [each for each in response.document["trytes"] if each != GENESIS.trytes]
            expected = [transaction.trytes]
        else:
            response = await self._call(client, "findTransactions", addresses=[transaction.address])
            found = response.document["hashes"]
            expected = [write.id]
        if found:
            self.expect(response, found, expected)
        else:
            self.miss(response, write)
