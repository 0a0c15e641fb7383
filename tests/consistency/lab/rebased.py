"""IOTA Rebased: checkpoints, objects, and transactions that have just been executed.

Like the real network's clock object, one coin changes in every checkpoint. Its version, and its owner's balance, reveal
the checkpoint from which a node read them.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Mapping, Sequence
from typing import cast

from consistency.history import Read
from consistency.lab.client import Client, Response, block_id
from consistency.lab.workload import Action, LabWorkload, Write
from consistency.workload import Run
from nodegate.tools.lab.rebased_ledger import GAS_PRICE, Coin, Executed, Ledger, execute, validate_inputs
from nodegate.tools.lab.rebased_transaction import decode, from_base58, length_prefixed

CLOCK_OWNER = "0x" + "c1" * 32
GAS_BUDGET = 10_000_000
"""In nanos."""
NOT_FOUND = ("Verified checkpoint not found", "Could not find the referenced transaction")


def _transfer_to_self(coin: Coin) -> bytes:
    """A transaction, in BCS, that changes only this coin: it pays the gas."""
    assert coin.owner is not None
    owner = bytes.fromhex(coin.owner[2:])
    inputs = b"\1\0" + length_prefixed(owner)
    commands = b"\1\1\1\0\1\0\0"  # transfer the gas coin to input 0
    version = coin.version.to_bytes(8, "little")
    payment = b"\1" + bytes.fromhex(coin.id[2:]) + version + length_prefixed(from_base58(coin.ref.digest))
    gas = payment + owner + GAS_PRICE.to_bytes(8, "little") + GAS_BUDGET.to_bytes(8, "little")
    return b"\0\0" + inputs + commands + owner + gas + b"\0"


class RebasedWorkload(LabWorkload):
    kind = "rebased"
    block_time = 0.25
    max_lateness = 2.0

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self._clock_transactions: dict[int, str] = {}  # digests by checkpoint
        self._checkpoints_by_balance: dict[int, int] = {}

    @property
    def ledger(self) -> Ledger:
        return cast(Ledger, self.chain)

    def roles(self) -> Mapping[str, Sequence[Action]]:
        return {
            "wallet": (self._latest_number, self._clock_object, self._clock_balance, self._recent_checkpoint),
            "backend": (self._newest_page, self._clock_transaction, self._recent_transaction),
            "indexer": (self._recent_checkpoint, self._old_checkpoint),
            "sender": (self._latest_number, self._send),
        }

    def extend(self) -> None:
        checkpoint = self.height + 1
        self._record_clock_balance(checkpoint - 1)
        raw = _transfer_to_self(self._coins(CLOCK_OWNER)[0])
        transaction = decode(raw)
        outcome = execute(transaction, validate_inputs(transaction, self.ledger))
        self.ledger.add(
            Executed(
                transaction=transaction,
                raw=raw,
                signatures=(),
                outcome=outcome,
                node="",
                checkpoint=checkpoint,
            )
        )
        self._clock_transactions[checkpoint] = transaction.digest
        self._record_clock_balance(checkpoint)
        super().extend()

    def _record_clock_balance(self, checkpoint: int) -> None:
        self._checkpoints_by_balance[sum(coin.balance for coin in self._coins(CLOCK_OWNER))] = checkpoint

    def _coins(self, owner: str) -> list[Coin]:
        return self.ledger.coins(owner, lambda _: True)

    async def _call(self, client: Client, method: str, *params: object) -> Response:
        """The response's document is the call's result, or None if the node has not found it."""
        call = " ".join((method, *(f"{param!s:.12}" for param in params)))
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        response = await client.request(call, "/", body)
        error = response.document.get("error")
        if error is not None and not error["message"].startswith(NOT_FOUND):
            raise response.fail(f"error {error['code']}")
        return Response(response.document.get("result"), response.operation)

    # Checkpoints

    async def _latest_number(self, client: Client) -> None:
        response = await self._call(client, "iota_getLatestCheckpointSequenceNumber")
        client.show(response, Read.HEAD, int(response.document))

    async def _newest_page(self, client: Client) -> None:
        response = await self._call(client, "iota_getCheckpoints", None, 1, True)
        self._show_checkpoint(client, response, Read.HEAD, response.document["data"][0])

    async def _recent_checkpoint(self, client: Client) -> None:
        await self._checkpoint(client, self.recent_height(client))

    async def _old_checkpoint(self, client: Client) -> None:
        await self._checkpoint(client, self.old_height(client))

    async def _checkpoint(self, client: Client, number: int) -> None:
        response = await self._call(client, "iota_getCheckpoint", str(number))
        if response.document is None:
            response.operation.missing = block_id(number)
            return
        self._show_checkpoint(client, response, Read.CANONICAL, response.document)
        self.expect(response, response.document["sequenceNumber"], str(number))

    def _show_checkpoint(self, client: Client, response: Response, read: Read, found: dict[str, str]) -> None:
        number = int(found["sequenceNumber"])
        client.show(response, read, number)
        self.expect(response, found["transactions"][1:], self.ledger.included(number))
        self.expect_hash(response, "0x" + from_base58(found["digest"]).hex(), number)

    # Objects

    async def _clock_object(self, client: Client) -> None:
        response = await self._call(client, "iota_getObject", self._coins(CLOCK_OWNER)[0].id)
        self._reveal(response, self.first_height + int(response.document["data"]["version"]) - 1)

    async def _clock_balance(self, client: Client) -> None:
        response = await self._call(client, "iotax_getBalance", CLOCK_OWNER)
        balance = int(response.document["totalBalance"])
        self._reveal(response, self._checkpoints_by_balance.get(balance, self.first_height))

    def _reveal(self, response: Response, checkpoint: int) -> None:
        response.operation.read = Read.HEAD
        response.operation.block = block_id(checkpoint)
        response.operation.names_block = False

    # Transactions

    async def _clock_transaction(self, client: Client) -> None:
        checkpoint = self.recent_height(client)
        if checkpoint in self._clock_transactions:
            response = await self._transaction(client, self._clock_transactions[checkpoint])
            if response.document is None:
                response.operation.missing = block_id(checkpoint)

    async def _send(self, client: Client) -> None:
        owner = "0x" + hashlib.sha256(client.name.encode()).hexdigest()
        coin = self._coins(owner)[0]
        encoded = base64.b64encode(_transfer_to_self(coin)).decode()
        options = {"showEffects": True}
        response = await self._call(client, "iota_executeTransactionBlock", encoded, ["AAAA"], options)
        digest = response.document["digest"]
        write = self.acknowledge(client, response, digest, self.ledger.executed[digest].node)
        for _ in range(client.random.randint(1, 4)):
            await self._sent_transaction(client, write)
            response = await self._call(client, "iota_getObject", coin.id)
            if int(response.document["data"]["version"]) <= coin.version:
                self.miss(response, write)

    async def _recent_transaction(self, client: Client) -> None:
        if self.writes:
            await self._sent_transaction(client, client.random.choice(self.writes))

    async def _sent_transaction(self, client: Client, write: Write) -> None:
        response = await self._transaction(client, write.id)
        if response.document is None:
            self.miss(response, write)

    async def _transaction(self, client: Client, digest: str) -> Response:
        response = await self._call(client, "iota_getTransactionBlock", digest)
        if response.document is None:
            return response
        checkpoint = self.ledger.executed[digest].checkpoint
        self.expect(response, response.document["digest"], digest)
        if "checkpoint" in response.document:
            client.show(response, Read.CANONICAL, checkpoint)
            self.expect(response, response.document["checkpoint"], str(checkpoint))
        else:
            client.show_unconfirmed(response, checkpoint)
        return response
