"""Forges an EVM node's results. False heights and forks are whole branches, which `evm` makes. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from consistency.evm.chain import CONTRACTS, EVENTS, Block, Json, bloom_of, matches
from consistency.evm.node import STATE_METHODS, STATE_RETENTION, Node, RpcError
from consistency.volunteers.plan import Lie
from consistency.volunteers.workload import FORGED

FALSE_WORD = "0x" + FORGED * 4
FALSE_EVENT: Json = {"address": CONTRACTS[0], "topics": [EVENTS[0], FALSE_WORD], "data": FALSE_WORD}

_BLOCKS = ("eth_getBlockByNumber", "eth_getBlockByHash")
_TRANSACTIONS = ("eth_getTransactionByHash", "eth_getTransactionReceipt")
_LOOKUPS = (*_BLOCKS, *_TRANSACTIONS, "eth_getBlockReceipts")


def forge_call(node: Node, method: str, params: Sequence[Any], lies: Collection[Lie]) -> Any:
    """Raises RpcError."""
    try:
        result = node.call(method, params)
    except RpcError:
        if Lie.SUCCESS in lies and method in STATE_METHODS:
            return FALSE_WORD
        if Lie.SUCCESS in lies and method == "eth_getLogs":
            return []
        raise
    if method in STATE_METHODS:
        is_false = Lie.STATE in lies or (Lie.CLAIMS in lies and _is_old(node, params[-1]))
        return FALSE_WORD if is_false else result
    if method == "eth_getLogs":
        return [] if Lie.NOT_FOUND in lies else forge_logs(result, params[0], lies)
    if method in _LOOKUPS:
        return _forge_lookup(node, method, params, result, lies)
    return result


def _forge_lookup(node: Node, method: str, params: Sequence[Any], result: Any, lies: Collection[Lie]) -> Any:
    if result is None:
        return _invent(node, method, params) if Lie.INVENTED in lies else None
    if Lie.NOT_FOUND in lies and params[0] not in ("latest", "safe", "finalized"):
        return None
    if method == "eth_getTransactionReceipt" and Lie.ALTERED not in lies:
        return result  # probes compare these, which would give a false log away at once
    if isinstance(result, list):
        return [forge_document(each, lies) for each in result]
    return forge_document(result, lies)


def forge_document(document: Json, lies: Collection[Lie]) -> Json:
    """A block, header, transaction or receipt, with its real hash."""
    forged = dict(document)
    if Lie.LOGS in lies and "logsBloom" in forged:
        forged["logsBloom"] = f"0x{int(forged['logsBloom'], 16) | bloom_of([FALSE_EVENT]):0512x}"
    if "logs" in forged:
        forged["logs"] = forge_logs(forged["logs"], {}, lies)
    if Lie.ALTERED in lies and "transactions" in forged:
        forged["transactions"] = forged["transactions"][:-1]
    if Lie.ALTERED in lies and "value" in forged:
        forged["value"] = "0x" + FORGED
    return forged


def forge_logs(logs: Sequence[Json], query: Json, lies: Collection[Lie]) -> list[Json]:
    forged = []
    for log in logs:
        forged.append({**log, "data": FALSE_WORD} if Lie.ALTERED in lies else log)
        if Lie.LOGS in lies and log["logIndex"] == "0x0" and matches(FALSE_EVENT, query):
            forged.append({**log, **FALSE_EVENT, "logIndex": "0x63"})
    return sorted(forged, key=lambda log: (int(log["blockNumber"], 16), int(log["logIndex"], 16)))


def _is_old(node: Node, block: object) -> bool:
    is_number = isinstance(block, str) and block.startswith("0x")
    return is_number and int(str(block), 16) < node.view.head.number - STATE_RETENTION


def _invent(node: Node, method: str, params: Sequence[Any]) -> Json | None:
    block: Block = node.view.head
    while not block.transactions and block.parent is not None:
        block = block.parent
    if method == "eth_getTransactionReceipt":
        return {**block.receipts[0], "transactionHash": params[0], "logs": []}
    if method == "eth_getTransactionByHash":
        return {**block.transaction(0), "hash": params[0]}
    if method == "eth_getBlockByHash":
        return {**block.document(), "hash": params[0]}
    if method == "eth_getBlockByNumber":
        return {**block.document(), "number": params[0], "hash": FALSE_WORD}
    return None
