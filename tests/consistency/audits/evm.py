"""EVM nodes of several makers, and calls in which they differ."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from random import Random
from typing import Any

from consistency.audits.kind import Edit, Request, batch, rewritten, rpc
from consistency.evm.chain import CONTRACTS, Block, Json, digest
from consistency.evm.hashing import HashedBlock
from consistency.evm.network import START_HEIGHT, Network
from consistency.evm.node import STATE_METHODS, STATE_RETENTION
from consistency.evm.transactions import ACCOUNTS, Transaction
from consistency.volunteers.evm_lies import FALSE_WORD
from consistency.workload import Pool, Run

BYZANTIUM = 2000
"""Below this block, geth returns a receipt's `root` and no `status`."""

REORG_SECONDS = 5.0


class AuditedEvm:
    honest_software = ("reth", "geth", "pruned-geth", "pruned-erigon", "preconfirming", "late")
    forgeries = ("final_balance", "final_transaction", "final_receipt", "final_logs", "unknown_receipt")
    searches = ("old_state", "old_receipts", "new_transactions", "orphans", "head", "odd_requests")
    anchors = ("blockHash",)
    heights = ("blockNumber",)

    def __init__(self, run: Run, software: Mapping[str, str]) -> None:
        self._software = software
        self._network = Network(run, names=software, block_type=HashedBlock)
        self._network.chain.has_small_blocks = True
        self._nonces: Counter[str] = Counter()
        self._sent: list[str] = [digest("unsent")]
        self._orphans: list[Block] = [self._network.view.head]
        for node in self._network.nodes:
            node.behaviour.preconfirms = software[node.name] == "preconfirming"
            if software[node.name] == "pruned-geth":
                node.behaviour.first_block = BYZANTIUM // 2
            if software[node.name] == "late":
                self._network.lag[node] = 1.5
                node.behaviour.index_delay = 1.0

    @asynccontextmanager
    async def nodes(self) -> AsyncIterator[Pool]:
        async with self._network.running():
            yield Pool("evm", {node.name: server.url for node, server in self._network.servers.items()})

    def background(self) -> Sequence[Coroutine[object, object, None]]:
        return [self._reorganise()]

    async def _reorganise(self) -> None:
        while True:
            await asyncio.sleep(REORG_SECONDS)
            self._orphans.append(self._network.view.head)
            self._network.reorg(depth=1, growth=1)

    def habits(self, node: str) -> Edit:
        software = self._software[node]

        def edit(call: Any, result: Any) -> Any:
            if software == "pruned-erigon" and result is not None and self._reads_old_state(call):
                return "0x0" if call["method"] == "eth_getBalance" else "0x"
            return rewritten(result, _as_geth if software.endswith("geth") else _as_reth)

        return edit

    def _reads_old_state(self, call: Json) -> bool:
        if call["method"] not in STATE_METHODS:
            return False
        name = call["params"][-1]
        if isinstance(name, dict):
            name = hex(self._network.chain.by_hash[name["blockHash"]].number)
        return name.startswith("0x") and int(name, 16) < self._network.view.head.number - STATE_RETENTION

    def forge(self, call: Any, result: Any) -> Any:
        if call["method"] == "eth_getBalance":
            return FALSE_WORD
        if call["method"] == "eth_getTransactionReceipt" and result is None:
            result = {
                **self._final_block(Random(str(call))).receipts[0],
                "transactionHash": call["params"][0],
            }
        return rewritten(
            result, lambda each: each | dict.fromkeys(each.keys() & {"value", "data"}, FALSE_WORD)
        )

    # Calls whose results even a pruned node can check

    def _final_block(self, random: Random) -> Block:
        blocks = self._network.view.blocks(START_HEIGHT - 80, START_HEIGHT - 20)
        return random.choice([each for each in blocks if each.transactions])

    def final_balance(self, random: Random) -> Request:
        return rpc("eth_getBalance", _account(random), hex(START_HEIGHT - random.randint(20, 30)))

    def final_transaction(self, random: Random) -> Request:
        return rpc("eth_getTransactionByHash", random.choice(self._final_block(random).transactions))

    def final_receipt(self, random: Random) -> Request:
        return rpc("eth_getTransactionReceipt", random.choice(self._final_block(random).transactions))

    def final_logs(self, random: Random) -> Request:
        number = hex(self._final_block(random).number)
        return rpc(
            "eth_getLogs", {"address": [*CONTRACTS, _account(random)], "fromBlock": number, "toBlock": number}
        )

    def unknown_receipt(self, random: Random) -> Request:
        return rpc("eth_getTransactionReceipt", "0x" + random.randbytes(32).hex())

    # Calls in which honest nodes differ

    def _old_block(self, random: Random) -> Block:
        return self._network.view.at_or_below(5 * random.randrange(1, (START_HEIGHT - STATE_RETENTION) // 5))

    def old_state(self, random: Random) -> Request:
        block = self._old_block(random)
        name = random.choice((hex(block.number), {"blockHash": block.hash}))
        return rpc(random.choice(("eth_getBalance", "eth_getCode")), _account(random), name)

    def old_receipts(self, random: Random) -> Request:
        block = self._old_block(random)
        calls = [rpc("eth_getTransactionReceipt", each) for each in block.transactions]
        return random.choice([*calls, rpc("eth_getBlockReceipts", hex(block.number))])

    def new_transactions(self, random: Random) -> Request:
        if random.random() < 0.03:
            sender = random.choice(ACCOUNTS)
            transaction = Transaction(sender, self._nonces[sender])
            self._nonces[sender] += 1
            self._sent.append(transaction.hash)
            return rpc("eth_sendRawTransaction", transaction.raw)
        method = random.choice(("eth_getTransactionReceipt", "eth_getTransactionByHash"))
        return rpc(method, random.choice(self._sent[-8:]))

    def orphans(self, random: Random) -> Request:
        return self._about(random.choice(self._orphans), random)

    def head(self, random: Random) -> Request:
        return self._about(self._network.view.head, random)

    def _about(self, block: Block, random: Random) -> Request:
        addresses = [*CONTRACTS, _account(random)]
        number = hex(block.number)
        return random.choice(
            [
                rpc("eth_getLogs", {"address": addresses, "blockHash": block.hash}),
                rpc("eth_getLogs", {"address": addresses, "fromBlock": number, "toBlock": "latest"}),
                rpc("eth_getBlockReceipts", random.choice((block.hash, number, "pending"))),
                rpc("eth_getBlockByNumber", random.choice((number, "latest", "safe")), True),
                rpc("eth_getBalance", _account(random), {"blockHash": block.hash}),
                *(rpc("eth_getTransactionReceipt", each) for each in block.transactions),
            ]
        )

    def odd_requests(self, random: Random) -> Request:
        one, other = self.final_balance(random), self.final_balance(random)
        ids = random.choice(((1, "1"), (1, 2**32 + 1), (None, None), (1.5, 2), ("0x1", "a")))
        return random.choice(
            [
                Request([{**each.body, "id": name} for each, name in zip((one, other), ids, strict=True)]),
                batch(one, self.final_receipt(random), self.old_state(random)),
                replace(one, headers={"Accept": "text/html", "Accept-Encoding": "deflate, br"}),
            ]
        )


def _account(random: Random) -> str:
    return "0x" + random.randbytes(20).hex()


def _as_geth(record: Json) -> Json:
    if "cumulativeGasUsed" in record and int(record["blockNumber"], 16) < BYZANTIUM:
        return {name: each for name, each in record.items() if name != "status"} | {"root": digest("root")}
    return record | {"totalDifficulty": "0x0", "size": "0x200"} if "parentHash" in record else record


def _as_reth(record: Json) -> Json:
    if "topics" in record:
        return record | {"blockTimestamp": "0x1"}
    return record | {"size": "0x203"} if "parentHash" in record else record
