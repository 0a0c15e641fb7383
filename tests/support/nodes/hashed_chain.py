"""An EVM chain whose hashes, roots and blooms are real, and nodes that serve it over HTTP and WebSockets."""

from __future__ import annotations

import time
from collections.abc import Callable
from copy import deepcopy
from typing import Any, Self

import rlp
from aiohttp import web
from eth_utils import keccak

from nodegate.chains.evm.blooms import bloom_of
from nodegate.relay.cache.evidence import Query
from nodegate.relay.jsonrpc import to_bytes
from support import free_port

CONTRACT = b"\xc0" * 20
BLOOM = bloom_of([CONTRACT]).to_bytes(256)
FINALITY_DEPTH = 32


def _json(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _json(each) for name, each in value.items()}
    if isinstance(value, list):
        return list(map(_json, value))
    return hex(value) if isinstance(value, int) else "0x" + value.hex()


def _root(values: list[Any]) -> bytes:
    """Of two values. Their keys are 0x80 and 0x01, so the trie is a branch with two leaves."""
    leaves = {8: [b"\x30", rlp.encode(values[0])], 0: [b"\x31", rlp.encode(values[1])]}
    return keccak(rlp.encode([keccak(rlp.encode(leaves[n])) if n in leaves else b"" for n in range(17)]))


class HashedChain:
    """Each block has two transactions with one log each."""

    def __init__(self, height: int) -> None:
        self.blocks: list[dict[str, Any]] = []
        self.receipts: list[list[dict[str, Any]]] = []
        self.places: dict[str, tuple[int, int]] = {}  # height and index, by a block's or transaction's hash
        for age in range(height, -1, -1):
            self.mine(age * 12)

    def mine(self, age: int = 0) -> dict[str, Any]:
        number = len(self.blocks)
        call = {
            "gasPrice": 7,
            "gas": 90_000,
            "to": CONTRACT,
            "value": 0,
            "input": b"",
            "v": 28,
            "r": 5,
            "s": 6,
        }
        transactions = [{"nonce": 2 * number + index, **call} for index in range(2)]
        header = {
            "parentHash": bytes.fromhex(self.blocks[-1]["hash"][2:]) if number else bytes(32),
            "sha3Uncles": keccak(b"\xc0"),
            "miner": CONTRACT,
            "stateRoot": bytes(32),
            "transactionsRoot": _root([list(each.values()) for each in transactions]),
            "receiptsRoot": _root([[1, gas, BLOOM, [[CONTRACT, [], b""]]] for gas in (25_000, 50_000)]),
            "logsBloom": BLOOM,
            "difficulty": 0,
            "number": number,
            "gasLimit": 10**7,
            "gasUsed": 50_000,
            "timestamp": int(time.time()) - age,
            "extraData": b"",
            "mixHash": bytes(32),
            "nonce": bytes(8),
        }
        for index, each in enumerate([*transactions, header]):
            each["hash"] = keccak(rlp.encode(list(each.values())))
            self.places[_json(each["hash"])] = number, index
        self.blocks.append(_json({**header, "transactions": transactions}))
        self.receipts.append(
            [_receipt(header, each["hash"], index) for index, each in enumerate(transactions)]
        )
        return self.blocks[-1]


def _receipt(header: dict[str, Any], transaction: object, index: int) -> dict[str, Any]:
    place = {"blockHash": header["hash"], "blockNumber": header["number"], "transactionHash": transaction}
    log = {**place, "address": CONTRACT, "topics": [], "data": b"", "logIndex": index}
    gas = {"gasUsed": 25_000, "cumulativeGasUsed": 25_000 * (index + 1)}
    return _json({**place, **gas, "status": 1, "logsBloom": BLOOM, "logs": [log]})


def truncated(block: dict[str, Any]) -> dict[str, Any]:
    return {**block, "transactions": block["transactions"][:-1]}


class HashedNode:
    """`faults` replace the results of methods. The node is `lag` blocks behind. As a context manager, it listens."""

    kind = "evm"

    def __init__(self, name: str, chain: HashedChain, **faults: Callable[[Any], Any]) -> None:
        self.id = name
        self.chain = chain
        self.faults = faults
        self.lag = 0
        self.url = ""
        self.calls: list[str] = []
        self.pending: list[str] = []  # for its filter
        self.sockets: dict[str, web.WebSocketResponse] = {}  # by topic

    async def __aenter__(self) -> Self:
        port = free_port()
        self.url = f"http://127.0.0.1:{port}"
        self._runner = web.ServerRunner(web.Server(self.handle), shutdown_timeout=0.1)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", port).start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def stop(self) -> None:
        await self._runner.cleanup()

    async def fetch(self, query: Query) -> bytes:
        return to_bytes(self.result(query.method, query.params))

    async def push(self, topic: str, value: object) -> None:
        params = {"subscription": f"{self.id} {topic}", "result": value}
        await self.sockets[topic].send_json(
            {"jsonrpc": "2.0", "method": "eth_subscription", "params": params}
        )

    async def handle(
        self, request: web.BaseRequest, headers: dict[str, str] | None = None
    ) -> web.StreamResponse:
        if request.method == "POST":
            return web.json_response(self._respond(await request.json()), headers=headers)
        socket = web.WebSocketResponse()
        socket.headers.update(headers or {})
        await socket.prepare(request)
        async for message in socket:
            call = message.json()
            await socket.send_json(self._respond(call))
            if call["method"] == "eth_subscribe":
                self.sockets[call["params"][0]] = socket
        return socket

    def _respond(self, call: Any) -> Any:
        if isinstance(call, list):
            return list(map(self._respond, call))
        response = {"jsonrpc": "2.0", "id": call["id"]}
        try:
            return {**response, "result": self.result(call["method"], call.get("params"))}
        except KeyError:
            return {**response, "error": {"code": -32601, "message": "the method does not exist"}}

    def result(self, method: str, params: Any) -> Any:
        self.calls.append(method)
        result = deepcopy(self._true_result(method, params))
        if result is not None and method in self.faults:
            return self.faults[method](result)
        return result

    def _true_result(self, method: str, params: Any) -> Any:
        if method.startswith("eth_getBlock") or method == "eth_getTransactionReceipt":
            return self._block_data(method, params)
        if method == "eth_getLogs":
            criteria = params[0]
            first, last = (
                self._height(criteria.get("blockHash") or criteria[end]) for end in ("fromBlock", "toBlock")
            )
            return [
                each["logs"][0] for receipts in self.chain.receipts[first : last + 1] for each in receipts
            ]
        if method == "eth_getBalance":
            return hex(10**18 + self._height(params[1]))
        if method == "eth_subscribe":
            return f"{self.id} {params[0]}"
        if method == "eth_getFilterChanges":
            changes, self.pending = self.pending, []
            return changes
        return {
            "eth_blockNumber": hex(self._height("latest")),
            "eth_chainId": "0x7a69",
            "eth_getTransactionCount": "0x" + self.id.encode().hex(),
            "eth_newPendingTransactionFilter": self.id,
            "eth_syncing": False,
            "net_peerCount": "0x20",
        }[method]

    def _block_data(self, method: str, params: Any) -> Any:
        height = self._height(params[0])
        if height > self._height("latest"):
            return None
        if method == "eth_getBlockReceipts":
            return self.chain.receipts[height]
        if method == "eth_getTransactionReceipt":
            return self.chain.receipts[height][self.chain.places[params[0]][1]]
        block = self.chain.blocks[height]
        if params[1]:
            return block
        return {**block, "transactions": [each["hash"] for each in block["transactions"]]}

    def _height(self, block: Any) -> int:
        if isinstance(block, dict):
            block = block["blockHash"]
        if block in self.chain.places:
            return self.chain.places[block][0]
        if block.startswith("0x"):
            return int(block, 16)
        head = len(self.chain.blocks) - 1 - self.lag
        return {"earliest": 0, "latest": head, "pending": head}.get(block, head - FINALITY_DEPTH)
