"""A simulated EVM node, modelled on geth: JSON-RPC 2.0 over HTTP, single and batch. Pure.

Enough for clients and probes that read the chain: all nodes of a lab share one chain of token transfers.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from nodegate.lab.chain import RETAINED_BLOCKS, Chain, ChainNode
from nodegate.lab.evm import habits, rpc_errors
from nodegate.lab.evm.filters import matcher_of
from nodegate.lab.evm.habits import Habit
from nodegate.lab.faults import FaultName
from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import (
    Rejected,
    Reply,
    Upgraded,
    non_post_reply,
    rpc_error_response,
    rpc_rejection,
    rpc_response,
)
from nodegate.model import Instant, Seconds

LOGS_PER_BLOCK: Final = 10

TOKEN_COUNT: Final = 1_000
"""Number of token contracts; logs cycle through them."""

TRANSFER: Final = "0xddf252ad1be2c89b69c2b068fc378daa952ba7f163c4a11628f55a4df523b3ef"
"""The first topic of an ERC-20 transfer."""

BLOOM: Final = "0x" + "f" * 512
"""The logs bloom of every block: it matches any filter."""


def token(number: int) -> str:
    return f"0x{number % TOKEN_COUNT + 1:040x}"


def logs_of(height: int, block_hash: str) -> list[dict[str, Any]]:
    return [
        {
            "address": token(number),
            "topics": [TRANSFER, f"0x{number % 7:064x}", f"0x{number % 11:064x}"],
            "data": f"0x{number:064x}",
            "blockNumber": hex(height),
            "blockHash": block_hash,
            "transactionHash": f"0x{number:064x}",
            "transactionIndex": hex(index),
            "logIndex": hex(index),
            "removed": False,
        }
        for index, number in enumerate(range(height * LOGS_PER_BLOCK, (height + 1) * LOGS_PER_BLOCK))
    ]


CHAIN_ID: Final = 1337  # the usual id of development chains
OTHER_CHAIN_ID: Final = 31337
VERSION: Final = "Geth/NodegateLab/v1.17.12-stable/linux-amd64"
INDEXED_BLOCKS: Final = 2_350_000  # the default length of geth's indexes of transactions and logs
MAX_BATCH: Final = 1_000
HEALTHY_LAG: Final = 2  # blocks that a wasp node may lag and still report healthy
_TRANSFER_GAS: Final = 50_000
_HASH_LENGTH: Final = 66
_GAS_LIMIT: Final = 30_000_000
# The root hash of an empty trie.
_EMPTY_ROOT: Final = "0x56e81f171bcc55a6ff8345e692c0f86e5b48e01b996cadc001622fb5e363b421"
_NO_UNCLES: Final = "0x1dcc4de8dec75d7aab85b567b6ccd41ad312451b948a7413f0a142fd40d49347"
_BODY_FIELDS: Final = frozenset({"transactions", "uncles", "size", "totalDifficulty"})

Result = Any


class EvmNode(ChainNode):
    """A simulated EVM node. All EVM nodes of a lab share one chain."""

    kind = "evm"

    def __init__(
        self, chain: Chain, *, name: str, delay: Seconds, peers: int = 8, habit: Habit = habits.NONE
    ) -> None:
        self.habit = habit
        self.peers = peers
        self.sent = 0  # the number of accepted transactions, which are not gossiped to other nodes
        super().__init__(chain, name=name, delay=delay)

    @property
    def chain_id(self) -> int:
        if self.has_fault(FaultName.WRONG_CHAIN):
            return OTHER_CHAIN_ID
        return CHAIN_ID

    def header_and_logs(self, height: int, now: Instant) -> tuple[dict[str, Any], list[dict[str, Any]]]:
        block = _block(self, height, now)
        return _header_of(block), logs_of(height, block["hash"])

    def dispatch(self, request: Request, now: Instant) -> tuple[str, Reply | Upgraded]:
        if self.habit.path and request.target != self.habit.path:
            return self._non_rpc_reply(request.target, now)
        if request.headers.get("upgrade", "").lower() == "websocket":
            return "websocket", Upgraded()
        if (reply := non_post_reply(request)) is not None:
            return reply
        try:
            data = json.loads(request.body)
        except (ValueError, RecursionError):
            return "unreadable", Reply(document=rpc_error_response(None, -32700, "parse error"))
        if rpc_errors.is_refused(self.fault, data):
            return "refused", Reply(status=402, document=rpc_error_response(None, *rpc_errors.PLAN_EXHAUSTED))
        if not isinstance(data, list):
            return self._counter_name(data), Reply(document=self._call(data, now))
        if not data:
            return "unreadable", Reply(document=rpc_error_response(None, -32600, "empty batch"))
        if len(data) > MAX_BATCH:
            return "batch", Reply(document=rpc_error_response(None, -32600, "batch too large"))
        return "batch", self.habit.batch([self._call(item, now) for item in data])

    def _non_rpc_reply(self, target: str, now: Instant) -> tuple[str, Reply]:
        """Respond outside the JSON-RPC path as IOTA's Wasp node does: `/health` works, and all else is a 404."""
        if target != "/health":
            return "unreadable", Reply(status=404, document={"message": "Not Found"})
        lag = self.latest(now) - self.height(now)
        if lag > HEALTHY_LAG:
            return "/health", Reply(status=500, document=f"chain unsync with {lag} diff")
        return "/health", Reply()

    def _counter_name(self, data: object) -> str:
        method = None
        if isinstance(data, dict):
            method = data.get("method")
        if isinstance(method, str) and method in METHODS:
            return method
        return "unknown"

    def _call(self, data: object, now: Instant) -> dict[str, Any]:
        if not isinstance(data, dict) or not isinstance(data.get("method"), str):
            return rpc_error_response(None, -32600, "invalid request")
        name = data["method"]
        call_id = data.get("id")
        params = data.get("params", [])
        if name == "eth_getTransactionReceipt" and self.has_fault(FaultName.ABSURD):
            return rpc_response(call_id, result={"blockNumber": "0xffffffffff", "status": "0x1"})
        if name not in METHODS or (self.has_fault(FaultName.WRITE_ONLY) and name != "eth_sendRawTransaction"):
            return rpc_error_response(call_id, -32601, f"the method {name} does not exist/is not available")
        if not isinstance(params, list):
            return rpc_error_response(call_id, -32602, "non-array args")
        if error := rpc_errors.error_of(self.fault, name):
            return rpc_error_response(call_id, *error)
        try:
            fields = {"result": METHODS[name](self, params, now)}
        except Rejected as rejected:
            fields = {"error": rejected.reply.document}
        else:
            if (change := self.habit.overrides.get(name)) is not None:
                fields = change(fields, self.height(now))
        return rpc_response(self.habit.map_id(call_id), **fields)


def _syncing(node: EvmNode, params: list[Any], now: Instant) -> Result:
    if not node.has_fault(FaultName.LAG):
        return False
    return {
        "startingBlock": hex(node.height(now)),
        "currentBlock": hex(node.height(now)),
        "highestBlock": hex(node.latest(now)),
    }


def _block_by_number(node: EvmNode, params: list[Any], now: Instant) -> Result:
    if not params or not isinstance(params[0], str):
        raise rpc_rejection(-32602, "missing value for required argument 0")
    return _block(node, _height_of(node, params[0], now), now, full=params[1:2] == [True])


def _header_of(block: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in block.items() if name not in _BODY_FIELDS}


def _header_by_number(node: EvmNode, params: list[Any], now: Instant) -> Result:
    block = _block_by_number(node, params, now)
    return None if block is None else _header_of(block)


def _transaction_count(node: EvmNode, params: list[Any], now: Instant) -> Result:
    block = _block_by_number(node, params, now)
    return None if block is None else hex(len(block["transactions"]))


def _height_of(node: EvmNode, tag: str, now: Instant) -> int:
    newest = node.height(now)
    tags = {
        "latest": newest,
        "pending": newest,
        "safe": max(0, newest - 32),
        "finalized": max(0, newest - 64),
        "earliest": 0,
    }
    if kept := node.fault_blocks(FaultName.PRUNED):
        tags["earliest"] = max(0, newest - kept + 1)
    if node.has_fault(FaultName.FALSE_FINALITY):
        tags |= {"safe": newest, "finalized": newest}
    if tag in tags:
        return tags[tag]
    try:
        if not tag.startswith("0x"):
            raise ValueError
        return int(tag, 16)
    except ValueError as error:
        raise rpc_rejection(-32602, "invalid argument 0: hex string without 0x prefix or not hex") from error


def _block_by_hash(node: EvmNode, params: list[Any], now: Instant) -> Result:
    wanted = params[0] if params else None
    if not isinstance(wanted, str):
        raise rpc_rejection(-32602, "missing value for required argument 0")
    found = _height_by_hash(node, wanted, now)
    if found is None:
        return None
    return _block(node, found, now, full=params[1:2] == [True])


def _height_by_hash(node: EvmNode, wanted: str, now: Instant) -> int | None:
    newest = node.height(now)
    recent = range(newest, max(-1, newest - RETAINED_BLOCKS), -1)
    return next((height for height in recent if node.hash_of(height, now) == wanted), None)


def _logs(node: EvmNode, params: list[Any], now: Instant) -> Result:
    """eth_getLogs. Blocks older than the retained range have no logs."""
    wanted = params[0] if params and isinstance(params[0], dict) else {}
    matches = matcher_of(wanted)
    if "blockHash" in wanted:
        found = _height_by_hash(node, str(wanted["blockHash"]), now)
        if found is None:
            raise rpc_rejection(-32000, "unknown block")
        first = last = found
    else:
        first, last = (
            _height_of(node, str(wanted.get(end, "latest")), now) for end in ("fromBlock", "toBlock")
        )
    if first > last and wanted.get("toBlock", "latest") != "latest":
        raise rpc_rejection(-32602, "invalid block range params")
    heights = range(max(first, node.chain.first), min(last, node.height(now)) + 1)
    logs = (log for height in heights for log in logs_of(height, node.hash_of(height, now)))
    if node.has_fault(FaultName.NO_LOGS):
        return []
    return list(filter(matches, logs))


def _transaction(log: Mapping[str, Any]) -> dict[str, Any]:
    """The transaction that emitted `log`."""
    position = {name: log[name] for name in ("blockHash", "blockNumber", "transactionIndex")}
    return position | {
        "hash": log["transactionHash"],
        "from": token(0),
        "to": log["address"],
        "input": "0x",
        "value": "0x0",
        "type": "0x0",
        "nonce": hex(int(log["transactionHash"], 16)),
        "gas": hex(_TRANSFER_GAS),
        "gasPrice": "0x7",
        "v": "0x1b",
        "r": "0x1",
        "s": "0x1",
    }


def _has_lost(node: EvmNode, fault: FaultName, height: int, now: Instant) -> bool:
    """True if the node has the pruning fault `fault`, and has pruned the block at `height`."""
    return 0 < node.fault_blocks(fault) <= node.height(now) - height


def _indexed_log(node: EvmNode, params: list[Any], now: Instant) -> dict[str, Any] | None:
    """The log of the transaction whose hash is the first argument; None if the node cannot find that transaction.

    A lab transaction's hash is the sequence number of its only log."""
    is_hash = params and re.fullmatch("0x0*[0-9a-fA-F]{1,16}", str(params[0]))
    height, index = divmod(int(params[0], 16) if is_hash else 0, LOGS_PER_BLOCK)
    if not node.chain.first <= height <= node.height(now):
        return None
    if any(_has_lost(node, fault, height, now) for fault in (FaultName.PRUNED, FaultName.PRUNED_INDEX)):
        return None
    return logs_of(height, node.hash_of(height, now))[index]


def _transaction_by_hash(node: EvmNode, params: list[Any], now: Instant) -> Result:
    log = _indexed_log(node, params, now)
    return None if log is None else _transaction(log)


def _receipt(node: EvmNode, params: list[Any], now: Instant) -> Result:
    log = _indexed_log(node, params, now)
    if log is None or node.has_fault(FaultName.NO_LOGS):
        return None
    index = int(log["transactionIndex"], 16)
    shared = ("blockHash", "blockNumber", "transactionIndex", "from", "to", "type")
    return {name: _transaction(log)[name] for name in shared} | {
        "transactionHash": log["transactionHash"],
        "status": "0x1",
        "logs": [log],
        "logsBloom": BLOOM,
        "contractAddress": None,
        "gasUsed": hex(_TRANSFER_GAS),
        "cumulativeGasUsed": hex((index + 1) * _TRANSFER_GAS),
        "effectiveGasPrice": "0x7",
    }


def _block(node: EvmNode, height: int, now: Instant, *, full: bool = False) -> Result:
    if height > node.height(now):
        return None
    if height and _has_lost(node, FaultName.PRUNED, height, now):
        raise rpc_rejection(4444, "pruned history unavailable")
    numbers = range(height * LOGS_PER_BLOCK, (height + 1) * LOGS_PER_BLOCK)
    transactions: list[Any] = [f"0x{number:064x}" for number in numbers]
    if full:
        transactions = [_transaction(log) for log in logs_of(height, node.hash_of(height, now))]
    if height:
        parent_hash = node.hash_of(height - 1, now)
    else:
        parent_hash = "0x" + "0" * 64
    return {
        "number": hex(height),
        "hash": node.hash_of(height, now),
        "parentHash": parent_hash,
        "nonce": "0x0000000000000000",
        "sha3Uncles": _NO_UNCLES,
        "logsBloom": BLOOM,
        "transactionsRoot": _EMPTY_ROOT,
        "stateRoot": _EMPTY_ROOT,
        "receiptsRoot": _EMPTY_ROOT,
        "miner": "0x" + "0" * 40,
        "difficulty": "0x0",
        "totalDifficulty": "0x0",
        "extraData": "0x",
        "size": "0x220",
        "gasLimit": hex(_GAS_LIMIT),
        "gasUsed": "0x0",
        "timestamp": hex(node.time_of(height, now)),
        "baseFeePerGas": "0x7",
        "mixHash": "0x" + "0" * 64,
        "transactions": transactions if height >= node.chain.first else [],
        "uncles": [],
    }


def _with_state(
    index: int, result: Callable[[EvmNode], Result]
) -> Callable[[EvmNode, list[Any], Instant], Result]:
    """Build a JSON-RPC method that returns `result(node)`, but fails if the node lacks the requested block's state.

    `index` is the position of the block number or tag among the method's parameters."""

    def call(node: EvmNode, params: list[Any], now: Instant) -> Result:
        tag = params[index] if index < len(params) else None
        height = _height_of(node, tag if isinstance(tag, str) and len(tag) != _HASH_LENGTH else "latest", now)
        if height > node.height(now):
            raise rpc_rejection(-32000, "header not found")
        if height < node.first_state(now):
            raise rpc_rejection(-32000, f"state not available: historical state {_EMPTY_ROOT}")
        return result(node)

    return call


def _capabilities(node: EvmNode, params: list[Any], now: Instant) -> Result:
    """eth_capabilities. As in geth, `receipts` begins with the index of transactions, although older ones are served."""
    head = node.height(now)
    first_block = _height_of(node, "earliest", now)

    def newest(count: int, first: int = 0) -> dict[str, Any]:
        window = {"deleteStrategy": {"type": "window", "retentionBlocks": hex(count)}} if count else {}
        return {"disabled": False, "oldestBlock": hex(max(first, count and head + 1 - count))} | window

    state = newest(node.fault_blocks(FaultName.PRUNED_STATE))
    index = newest(node.fault_blocks(FaultName.PRUNED_INDEX) or INDEXED_BLOCKS, first_block)
    return {
        "head": {"number": hex(head), "hash": node.hash_of(head, now)},
        "state": state,
        "tx": index,
        "logs": index,
        "receipts": {"disabled": False, "oldestBlock": index["oldestBlock"]},
        "blocks": newest(0, first_block),
        "stateproofs": state,
    }


def _send(node: EvmNode, params: list[Any], now: Instant) -> Result:
    node.sent += 1
    return "0x" + hashlib.sha3_256(json.dumps(params).encode()).hexdigest()


METHODS: Final[Mapping[str, Callable[[EvmNode, list[Any], Instant], Result]]] = {
    "debug_traceBlockByNumber": _with_state(0, lambda node: []),
    "eth_blockNumber": lambda node, params, now: hex(node.height(now)),
    "eth_call": lambda node, params, now: "0x",  # there are no contracts
    "eth_capabilities": _capabilities,
    "eth_chainId": lambda node, params, now: hex(node.chain_id),
    "eth_gasPrice": lambda node, params, now: "0x3b9aca00",
    "eth_getBalance": _with_state(1, lambda node: "0x1" if node.has_fault(FaultName.WRONG_STATE) else "0x0"),
    "eth_getBlockByHash": _block_by_hash,
    "eth_getBlockByNumber": _block_by_number,
    "eth_getBlockTransactionCountByNumber": _transaction_count,
    "eth_getHeaderByNumber": _header_by_number,
    "eth_getLogs": _logs,
    "eth_getTransactionByHash": _transaction_by_hash,
    "eth_getTransactionCount": lambda node, params, now: hex(node.sent if "pending" in params else 0),
    "eth_getTransactionReceipt": _receipt,
    "eth_maxPriorityFeePerGas": lambda node, params, now: "0x0",
    "eth_sendRawTransaction": _send,
    "eth_syncing": _syncing,
    "net_listening": lambda node, params, now: True,
    "net_peerCount": lambda node, params, now: hex(node.peers),
    "net_version": lambda node, params, now: str(node.chain_id),
    "web3_clientVersion": lambda node, params, now: VERSION,
}
