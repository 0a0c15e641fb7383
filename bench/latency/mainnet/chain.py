"""A made-up EVM chain whose responses have the sizes of Ethereum mainnet: 18 kB for a block with hashes, 200 kB with its
transactions. Each result depends only on the call and the head, so nodes and the checking client agree without talking."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Any

GENESIS_TIME = 1_700_000_000
BLOCK_SECONDS = 2
TRANSACTIONS = 220
"""Per block."""

SMALLER_BLOCKS = range(10_000_000)
SMALLER_TRANSACTIONS = 198
"""These early blocks have 170 kB with their transactions."""

_CHAIN_ID = "0x539"
"""As in the consistency checker, so that one configuration of another gateway serves for both."""

_DEPTHS = {"latest": 0, "pending": 0, "safe": 32, "finalized": 64}
_CONSTANTS = {
    "eth_chainId": _CHAIN_ID, "net_version": "1337", "eth_syncing": False, "net_peerCount": "0x19",
    "web3_clientVersion": "Bench/v1.0.0", "eth_gasPrice": "0x3b9aca00",
}  # fmt: skip


def head() -> int:
    return int(time.time() - GENESIS_TIME) // BLOCK_SECONDS


def respond(request: Any, at: int) -> str:
    """The response to a call or a batch when the head is `at`."""
    if isinstance(request, list):
        return "[" + ",".join(respond(call, at) for call in request) + "]"
    try:
        result = _result(request["method"], request.get("params") or [], at)
        outcome = (
            f'"result":{result}'
            if result
            else '"error":{"code":-32601,"message":"the method does not exist"}'
        )
    except IndexError:  # some gateways detect a method by calling it without arguments
        outcome = '"error":{"code":-32602,"message":"missing value for required argument 0"}'
    return f'{{"jsonrpc":"2.0","id":{json.dumps(request["id"])},{outcome}}}'


def heads_since(first: int) -> range:
    """The heads that a response may be from, if the head was `first` at the request. A gateway may lag a little."""
    return range(first - 1, head() + 1)


def is_response(request: bytes, response: bytes, heads: range) -> bool:
    """Whether a node gives this response at one of the `heads`. Each call of a batch may have another one."""
    calls = json.loads(request)
    if response == respond(calls, heads[-1]).encode():
        return True
    try:
        found = json.loads(response)
    except ValueError:
        return False
    if not isinstance(calls, list):
        calls, found = [calls], [found]
    if not isinstance(found, list) or not all(isinstance(each, dict) for each in found):
        return False
    if len(found) != len(calls):
        return False
    by_id = {each.get("id"): each for each in found}
    return all(any(json.loads(respond(call, at)) == by_id.get(call["id"]) for at in heads) for call in calls)


def _result(method: str, params: Sequence[Any], at: int) -> str | None:
    match method:
        case "eth_call" | "eth_getBalance" | "eth_getCode" | "eth_getStorageAt" | "eth_getTransactionCount":
            # Some gateways leave out the block, or reorder a call's fields.
            subject = sorted(params[0].items()) if isinstance(params[0], dict) else params[0]
            position = 2 if method == "eth_getStorageAt" else 1
            block = _number(params[position], at) if len(params) > position else at
            return f'"0x1{_digest(subject, block)[:63]}"'
        case "eth_getBlockByNumber" | "eth_getBlockByHash":
            return _block(number, bool(params[1])) if (number := _number(params[0], at)) <= at else "null"
        case "eth_getBlockReceipts":
            return _receipts(number) if (number := _number(params[0], at)) <= at else "null"
        case "eth_getTransactionReceipt":
            return _compact(_receipt(_number(params[0], at), int(params[0][18:22], 16) - 1))
        case "eth_getLogs":
            query = params[0]
            first, last = (
                _number(query.get("blockHash") or query.get(key, "latest"), at)
                for key in ("fromBlock", "toBlock")
            )
            return "[" + ",".join(map(_matching_log, range(first, min(last, at) + 1))) + "]"
    known = _CONSTANTS | {"eth_blockNumber": hex(at)}
    return json.dumps(known[method]) if method in known else None


def _number(block: str | Mapping[str, str], at: int) -> int:
    name = block if isinstance(block, str) else block.get("blockNumber") or block["blockHash"]
    if name in _DEPTHS:
        return at - _DEPTHS[name]
    return 0 if name == "earliest" else int(name[2:18], 16)


def _indexes(block: int) -> range:
    """Of the block's transactions."""
    return range(SMALLER_TRANSACTIONS if block in SMALLER_BLOCKS else TRANSACTIONS)


def _digest(*parts: object) -> str:
    return sha256(repr(parts).encode()).hexdigest()


def _hash(block: int, transaction: int = -1) -> str:
    """Begins with the block's number and the transaction's index, so that looking it up needs no table."""
    return f"0x{block:016x}{transaction + 1:04x}{_digest(block, transaction)[:44]}"


def _compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def _position(block: int, index: int) -> dict[str, str]:
    return {"blockNumber": hex(block), "blockHash": _hash(block), "transactionIndex": hex(index)}


def _transaction(block: int, index: int) -> dict[str, str]:
    noise = [_digest(block, index, field) for field in range(4)]
    return _position(block, index) | {
        "hash": _hash(block, index),
        "from": "0x" + noise[0][:40],
        "to": "0x" + _digest(index % 40)[:40],
        "nonce": hex(index),
        "value": "0x0",
        "gas": "0x186a0",
        "gasPrice": "0x3b9aca00",
        "type": "0x2",
        "chainId": _CHAIN_ID,
        "input": "0xa9059cbb" + noise[1][:40].zfill(64) * 4,
        "v": "0x1",
        "r": "0x" + noise[2],
        "s": "0x" + noise[3],
    }


def _log(block: int, index: int) -> dict[str, object]:
    noise = _digest("log", block, index)
    return _position(block, index) | {
        "transactionHash": _hash(block, index),
        "logIndex": hex(index),
        "address": "0x" + _digest(index % 40)[:40],
        "topics": ["0x" + _digest(index % 5), "0x" + noise[:40].zfill(64)],
        "data": "0x" + noise[40:].zfill(64),
        "removed": False,
    }


def _receipt(block: int, index: int) -> dict[str, object]:
    return _position(block, index) | {
        "transactionHash": _hash(block, index),
        "status": "0x1",
        "gasUsed": "0xcf08",
        "cumulativeGasUsed": hex(53_000 * (index + 1)),
        "logsBloom": "0x" + "0010" * 128,
        "logs": [_log(block, index)],
    }


@lru_cache(maxsize=1024)
def _block(number: int, full: bool) -> str:
    withdrawals = [
        {
            "index": hex(each),
            "validatorIndex": hex(each),
            "address": "0x" + _digest(each)[:40],
            "amount": "0x11b2c3d",
        }
        for each in range(16)
    ]
    return _compact(
        {
            "number": hex(number),
            "hash": _hash(number),
            "parentHash": _hash(max(0, number - 1)),
            "timestamp": hex(GENESIS_TIME + BLOCK_SECONDS * number),
            "stateRoot": "0x" + _digest("state", number),
            "gasLimit": "0x2255100",
            "gasUsed": "0xb1eb80",
            "baseFeePerGas": "0x3b9aca00",
            "logsBloom": "0x" + "ff" * 256,
            "transactions": [(_transaction if full else _hash)(number, index) for index in _indexes(number)],
            "uncles": [],
            "withdrawals": withdrawals,
        }
    )


@lru_cache(maxsize=1024)
def _receipts(number: int) -> str:
    return _compact([_receipt(number, index) for index in _indexes(number)])


@lru_cache(maxsize=65_536)
def _matching_log(block: int) -> str:
    """One log of each block matches any filter."""
    return _compact(_log(block, 7))
