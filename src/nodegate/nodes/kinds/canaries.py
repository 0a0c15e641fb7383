"""Canary calls: cheap calls that every working node of a kind can serve, however much it has pruned."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping

from nodegate.common.model import Question
from nodegate.nodes.kinds.beacon import FINALITY, SLOTS_PER_EPOCH
from nodegate.nodes.kinds.jsonrpc import HEADERS

_ACCOUNT = "0x" + "00" * 20
_HASH = "0x" + "00" * 32
_SYSTEM_STATE = "0x5"

_INDEXED = "{indexed}"
INDEXED_DEPTH = 32
"""Logs and receipts are requested this many blocks below the node's head: healthy nodes index new blocks late."""

_RPC_CANARIES: Mapping[str, Mapping[str, list[object]]] = {
    "evm": {
        "eth_call": [{"to": _ACCOUNT}, "latest"],
        "eth_getLogs": [{"address": _ACCOUNT, "fromBlock": _INDEXED, "toBlock": _INDEXED}],
        "eth_getTransactionReceipt": [_HASH],
        "eth_getBalance": [_ACCOUNT, "latest"],
        "eth_getBlockByNumber": ["latest", False],
        "eth_getBlockReceipts": [_INDEXED],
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

_NO_SIGNATURE = "0xc0" + "00" * 95

_REST_CANARIES: Mapping[str, Mapping[str, str]] = {
    "beacon": {
        "validator_reads": "/eth/v1/validator/attestation_data?slot={slot}&committee_index=0",
        "duties": "/eth/v1/validator/duties/proposer/{epoch}",
        "blocks": "/eth/v2/beacon/blocks/head",
        "state": FINALITY,
        "headers": "/eth/v1/beacon/headers/head",
        "validator": "/eth/v1/beacon/states/head/validators/0",
        # Not for the next slot: fetching its payload would stop the execution client from improving it for the proposer.
        "new_block": "/eth/v3/validator/blocks/{later_slot}?skip_randao_verification&randao_reveal="
        + _NO_SIGNATURE,
    },
    "hornet": {"tips": "/api/core/v2/tips", "milestones": "/api/core/v2/milestones/by-index/{height}"},
}
"""The same with paths. `slot` is the network's head, and `height` the node's own."""

GENERAL_CANARIES = 4
"""How many stand in for a batch, or for a method that has no canary."""


def canaries(kind: str, methods: Collection[str], height: int, tip: int) -> dict[str, Question]:
    """The calls that show whether a node really fails `methods`, by their method; none for other kinds of node. `height` is
    the node's head, so that lag fails no call. `tip` is the network's head, which on a beacon chain is the current slot."""
    known = {}
    for method, params in _RPC_CANARIES.get(kind, {}).items():
        known[method] = _rpc_request(method, params, height)
    for method, path in _REST_CANARIES.get(kind, {}).items():
        known[method] = _rest_request(path, height, tip)
    wanted = set(methods)
    if not wanted <= known.keys():
        wanted.update(list(known)[:GENERAL_CANARIES])
    return {method: request for method, request in known.items() if method in wanted}


def _rpc_request(method: str, params: list[object], height: int) -> Question:
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
    block = hex(max(0, height - INDEXED_DEPTH)) if height else "latest"
    body = body.replace(_INDEXED, block)
    return Question(headers=HEADERS, body=body.encode(), partial=True)


def _rest_request(template: str, height: int, tip: int) -> Question:
    path = template.format(height=height, slot=tip, later_slot=tip + 2, epoch=tip // SLOTS_PER_EPOCH)
    return Question(method="GET", path=path, headers={"Accept": "application/json"}, partial=True)
