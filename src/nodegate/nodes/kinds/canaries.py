"""Canary calls: cheap JSON-RPC calls that every working node of a kind can serve, however much it has pruned."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping

from nodegate.common.model import Question
from nodegate.nodes.kinds.jsonrpc import HEADERS

_ACCOUNT, _HASH = "0x" + "00" * 20, "0x" + "00" * 32
_SYSTEM_STATE = "0x5"

_CANARIES: Mapping[str, Mapping[str, list[object]]] = {
    "evm": {
        "eth_call": [{"to": _ACCOUNT}, "latest"],
        "eth_getLogs": [{"address": _ACCOUNT}],
        "eth_getTransactionReceipt": [_HASH],
        "eth_getBalance": [_ACCOUNT, "latest"],
        "eth_getBlockByNumber": ["latest", False],
        "eth_getBlockReceipts": ["latest"],
        "eth_getTransactionByHash": [_HASH],
        "eth_getTransactionCount": [_ACCOUNT, "latest"],
        "eth_getCode": [_ACCOUNT, "latest"],
        "eth_getStorageAt": [_ACCOUNT, "0x0", "latest"],
        "eth_estimateGas": [{"to": _ACCOUNT}],
        "eth_feeHistory": ["0x1", "latest", []],
        "eth_gasPrice": [],
    },
    "rebased": {"iota_getObject": [_SYSTEM_STATE], "iotax_getReferenceGasPrice": []},
}
"""Parameters by kind and method, the most general first."""

GENERAL_CANARIES = 4
"""How many stand in for a batch, or for a method that has no canary."""


def canaries(kind: str, methods: Collection[str]) -> dict[str, Question]:
    """The calls that show whether a node really fails `methods`, by their method; none for other kinds of node."""
    known = _CANARIES.get(kind, {})
    general = list(known)[:GENERAL_CANARIES] if any(method not in known for method in methods) else []
    return {
        method: Question(
            headers=HEADERS,
            body=json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode(),
            partial=True,
        )
        for method, params in known.items()
        if method in methods or method in general
    }
