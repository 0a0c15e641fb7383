"""IOTA Rebased: checkpoints, objects, and transactions that have just been executed.

Like the real network's clock object, one coin changes in every checkpoint. Its version, and its owner's balance, reveal
the checkpoint from which a node read them. The pool has an archive node, two pruned ones and one without indexes.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from functools import partial
from typing import cast
from unittest.mock import patch

from consistency.checks import record_unfunded
from consistency.history import Read
from consistency.lab.client import CallError, Client, Response, block_id
from consistency.lab.workload import Action, LabWorkload, Write
from consistency.workload import Pool, Run
from nodegate.lab.outcomes import rpc_rejection
from nodegate.lab.rebased.calls import Params, State
from nodegate.lab.rebased.ledger import GAS_PRICE, Coin, Executed, Ledger, execute, validate_inputs
from nodegate.lab.rebased.node import METHODS
from nodegate.lab.rebased.transaction import decode, from_base58, length_prefixed
from nodegate.lab.rebased.writes import REFUSED
from nodegate.lab.server import NodeServer
from nodegate.model import Instant

CLOCK_OWNER = "0x" + "c1" * 32
GAS_BUDGET = 10_000_000
"""In nanos."""
NOT_FOUND = (
    "Verified checkpoint not found", "Could not find the referenced transaction",
    "not found`", "Missing data due to pruning",
)  # fmt: skip
"""The last two are an indexer's."""

KEPT_CHECKPOINTS = 60
"""On a pruned node, which keeps objects for half of them."""

EXECUTE = "iota_executeTransactionBlock"
UNFUNDED = -32002
"""The error code for a transaction whose inputs are unknown."""

PAGE_SIZE = 8
CHANGES = {"showEffects": True, "showBalanceChanges": True}


def pruned(state_at: Callable[[Instant], State], now: Instant) -> State:
    state = state_at(now)
    return replace(
        state, lowest=state.height - KEPT_CHECKPOINTS, first_object=state.height - KEPT_CHECKPOINTS // 2
    )


def unindexed(state_at: Callable[[Instant], State], now: Instant) -> State:
    return replace(pruned(state_at, now), first_indexed=None)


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
    pruning = None
    request_type = "WaitForEffectsCert"
    """A sender does not ask its node to wait, so the gateway must see to it that the transaction is found."""

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self._clock_transactions: dict[int, str] = {}  # digests by checkpoint
        self._checkpoints_by_balance: dict[int, int] = {}
        self._cursors: dict[str, int] = {}  # by client: the checkpoint of its last page's last transaction
        self._funding: dict[
            str, int
        ] = {}  # by transaction, in base64: the checkpoint that a node needs to accept it
        self._archives: frozenset[str] | None = None  # None while all nodes are alike
        self._indexed: frozenset[str] | None = None

    @asynccontextmanager
    async def nodes(self) -> AsyncIterator[Pool]:
        method = METHODS[EXECUTE]

        def execute_if_funded(state: State, params: Params) -> object:
            """A node that checks a transaction's inputs itself finds only those of its own checkpoints."""
            if state.height < self._funding.get(params[0], 0):
                raise rpc_rejection(
                    UNFUNDED,
                    f"{REFUSED}\n- Could not find the referenced object",
                )
            return method.run(state, params)

        with patch.dict(METHODS, {EXECUTE: method._replace(run=execute_if_funded)}):
            async with super().nodes() as pool:
                yield pool

    async def start_nodes(self) -> Sequence[NodeServer]:
        nodes = await super().start_nodes()
        # A lab node has one fault at a time, and these must keep their state under all of them.
        for node, change in zip(nodes[1:], (pruned, pruned, unindexed), strict=True):
            node.simulated.state = partial(change, node.simulated.state)
        self._archives = frozenset({nodes[0].id})
        self._indexed = frozenset(node.id for node in nodes[:-1])
        return nodes

    @property
    def ledger(self) -> Ledger:
        return cast(Ledger, self.chain)

    def roles(self) -> Mapping[str, Sequence[Action]]:
        return {
            "wallet": (self._latest_number, self._clock_object, self._clock_balance, self._recent_checkpoint),
            "backend": (self._newest_page, self._clock_transaction, self._recent_transaction),
            "indexer": (
                self._recent_checkpoint,
                self._old_checkpoint,
                self._checkpoint_page,
                self._old_transaction,
            ),
            "explorer": (
                self._next_transactions,
                self._transactions_after_shared_cursor,
                self._newest_transactions,
            ),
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
        try:
            response = await client.request(call, "/", body)
            error = response.document.get("error")
            if error is not None and not any(text in error["message"] for text in NOT_FOUND):
                raise response.fail(f"error {error['code']}")
        except CallError:
            if method.startswith("iotax_"):
                client.operations[-1].able_nodes = self._indexed
            raise
        return Response(response.document.get("result"), response.operation)

    def _lacks(self, response: Response, checkpoint: int) -> None:
        response.operation.missing = block_id(checkpoint)

    @contextmanager
    def _reading(self, client: Client, checkpoint: int, kept: int = KEPT_CHECKPOINTS) -> Iterator[None]:
        """Around a call for data that pruned nodes keep for `kept` checkpoints: after an error, record who had it."""
        try:
            yield
        except CallError:
            if checkpoint <= self.height - kept:
                client.operations[-1].able_nodes = self._archives
            raise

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
        with self._reading(client, number):
            response = await self._call(client, "iota_getCheckpoint", str(number))
        if response.document is None:
            self._lacks(response, number)
            return
        self._show_checkpoint(client, response, Read.CANONICAL, response.document)
        self.expect(response, response.document["sequenceNumber"], str(number))

    async def _checkpoint_page(self, client: Client) -> None:
        """Often one at the pruned nodes' oldest checkpoint, where they leave out the older ones."""
        boundary = self.height - KEPT_CHECKPOINTS - client.random.randint(0, 4)
        first = max(
            client.random.choice((boundary, self.old_height(client))),
            self.first_height - self.history_blocks + 1,
        )
        is_descending = (
            client.random.random() < 0.3 and first - PAGE_SIZE > self.first_height - self.history_blocks
        )
        step = -1 if is_descending else 1
        if first > min(node.simulated.height(self.lab.now()) for node in self.lab.nodes):
            return  # a node has no page beyond its head, and returns its newest checkpoint instead
        with self._reading(client, min(first, first + step * (PAGE_SIZE - 1))):
            response = await self._call(
                client, "iota_getCheckpoints", str(first - step), PAGE_SIZE, is_descending
            )
        if response.document is None:
            self._lacks(response, first)
            return
        page = response.document["data"]
        for number, found in zip(range(first, first + step * PAGE_SIZE, step), [*page, None], strict=False):
            if found is None and page and not is_descending:  # it ends at the node's head
                client.show(response, Read.HEAD, number - 1)
                return
            if found is None or found["transactions"][0] != self.ledger.system_digest(number):
                self._lacks(response, number)
                return
            self.expect(response, found["sequenceNumber"], str(number))
            self.expect_hash(response, "0x" + from_base58(found["digest"]).hex(), number)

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
                self._lacks(response, checkpoint)

    async def _old_transaction(self, client: Client) -> None:
        checkpoint = self.old_height(client)
        digest = self.ledger.system_digest(checkpoint)
        with self._reading(client, checkpoint, KEPT_CHECKPOINTS // 2):
            response = await self._call(client, "iota_getTransactionBlock", digest, CHANGES)
        if "balanceChanges" not in (response.document or {}):
            self._lacks(response, checkpoint)

    async def _next_transactions(self, client: Client) -> None:
        """Pages through the clock's transactions, and now and then starts again."""
        after = self._cursors.get(client.name) if client.random.random() > 0.05 else None
        await self._transaction_page(client, after)

    async def _transactions_after_shared_cursor(self, client: Client) -> None:
        if self._cursors:
            await self._transaction_page(client, max(self._cursors.values()))

    async def _transaction_page(self, client: Client, after: int | None) -> None:
        cursor = None if after is None else self._clock_transactions[after]
        query = {"filter": {"FromAddress": CLOCK_OWNER}, "options": CHANGES}
        first = (after or self.first_height) + 1
        with self._reading(client, first, KEPT_CHECKPOINTS // 2):
            response = await self._call(
                client, "iotax_queryTransactionBlocks", query, cursor, PAGE_SIZE, False
            )
        if response.document is None:
            self._lacks(response, after or first)
            return
        page = response.document["data"]
        if self._is_complete(response, page, range(first, first + len(page))) and page:
            self._cursors[client.name] = first + len(page) - 1
            client.show(response, Read.CANONICAL, self._cursors[client.name])

    async def _newest_transactions(self, client: Client) -> None:
        """The page reaches beyond the pruned nodes' objects."""
        query = {"filter": {"FromAddress": CLOCK_OWNER}, "options": CHANGES}
        size = client.random.choice((1, PAGE_SIZE, KEPT_CHECKPOINTS // 2 + 2))
        with self._reading(client, self.height - size, KEPT_CHECKPOINTS // 2):
            response = await self._call(client, "iotax_queryTransactionBlocks", query, None, size, True)
        if page := response.document["data"]:
            newest = int(page[0]["checkpoint"])
            client.show(response, Read.HEAD, newest)
            self._is_complete(response, page, range(newest, max(newest - size, self.first_height), -1))

    def _is_complete(self, response: Response, page: list[dict[str, str]], checkpoints: range) -> bool:
        expected = [self._clock_transactions.get(each) for each in checkpoints]
        self.expect(response, [each["digest"] for each in page], expected)
        lacking = [
            number for number, each in zip(checkpoints, page, strict=False) if "balanceChanges" not in each
        ]
        if lacking:
            self._lacks(response, min(lacking))
        return not lacking

    async def _send(self, client: Client) -> None:
        owner = "0x" + hashlib.sha256(client.name.encode()).hexdigest()
        coin = self._coins(owner)[0]
        encoded = base64.b64encode(_transfer_to_self(coin)).decode()
        await self._recent_checkpoint(client)
        self._funding[encoded] = client.height
        try:
            response = await self._call(
                client, EXECUTE, encoded, ["AAAA"], {"showEffects": True}, self.request_type
            )
        except CallError as error:
            if str(error) == f"error {UNFUNDED}":
                record_unfunded(client.operations[-1], block_id(client.height), self.run.truth)
            raise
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
