"""Habits: response quirks of EVM nodes and providers that are unrelated to health. Pure.

A habit can be combined with any fault: a node that refuses batches can also lag.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from nodegate.lab.outcomes import Reply, rpc_error_response

ResponseFields = dict[str, Any]
"""The `result` or the `error` of one response object."""


def _in_order(documents: Sequence[ResponseFields]) -> Reply:
    return Reply(document=list(documents))


@dataclass(frozen=True, slots=True)
class Habit:
    """How a node's responses deviate from the specification.

    `overrides` rewrites a method's response, given the normal fields and the node's height. `map_id` rewrites each
    response id. `batch` builds a batch response from the individual ones. `path` is the node's JSON-RPC path; if it
    is set, `/health` is the only other path.
    """

    description: str
    overrides: Mapping[str, Callable[[ResponseFields, int], ResponseFields]] = field(default_factory=dict)
    map_id: Callable[[Any], Any] = lambda given: given
    batch: Callable[[Sequence[ResponseFields]], Reply] = _in_order
    path: str = ""


def _unsupported(code: int, text: str) -> Callable[[ResponseFields, int], ResponseFields]:
    return lambda normal, height: {"error": {"code": code, "message": text}}


def _syncing(**more: Any) -> Callable[[ResponseFields, int], ResponseFields]:
    """Build an `eth_syncing` override with which a synced node returns a progress object instead of `false`.

    `more` adds fields to that object. The response of a node that really lags is left unchanged."""

    def answer(normal: ResponseFields, height: int) -> ResponseFields:
        at_head = {"startingBlock": "0x0", "currentBlock": hex(height), "highestBlock": hex(height)}
        if normal.get("result"):
            return normal
        return {"result": at_head | more}

    return answer


def _syncing_numbers(normal: ResponseFields, height: int) -> ResponseFields:
    syncing = _syncing()(normal, height)["result"]
    return {"result": {name: int(value, 16) for name, value in syncing.items()}}


def _syncing_string(normal: ResponseFields, height: int) -> ResponseFields:
    return {"result": json.dumps(_syncing()(normal, height)["result"])}


def _large_block(normal: ResponseFields, height: int) -> ResponseFields:
    block = normal.get("result")
    if not isinstance(block, dict):
        return normal
    return {"result": block | {"transactions": block["transactions"] * 2_000}}


def _refusing(status: int, document: Any) -> Callable[[Sequence[ResponseFields]], Reply]:
    return lambda documents: Reply(status=status, document=document)


_NO_BATCHES: Final = (-32600, "batch requests are not supported")


def _each_refused(documents: Sequence[ResponseFields]) -> Reply:
    return Reply(document=[rpc_error_response(each["id"], *_NO_BATCHES) for each in documents])


HABITS: Final[Mapping[str, Habit]] = {
    "syncing-missing": Habit(
        "does not support eth_syncing",
        {"eth_syncing": _unsupported(-32601, "the method eth_syncing does not exist/is not available")},
    ),
    "syncing-always": Habit("always returns an object for eth_syncing", {"eth_syncing": _syncing()}),
    "syncing-indexing": Habit(
        "is at the head but still indexing transactions, like geth",
        {"eth_syncing": _syncing(txIndexFinishedBlocks="0x1", txIndexRemainingBlocks="0x2386f2")},
    ),
    "syncing-bodies": Habit(
        "is at the head but still fetching old bodies, like Nethermind",
        {"eth_syncing": _syncing(syncMode="FastBodies", isSyncing=True)},
    ),
    "syncing-text": Habit("returns JSON inside a string for eth_syncing", {"eth_syncing": _syncing_string}),
    "syncing-numbers": Habit("returns plain numbers for eth_syncing", {"eth_syncing": _syncing_numbers}),
    "peers-closed": Habit(
        "refuses net_peerCount with a non-standard code",
        {"net_peerCount": _unsupported(-32600, "Unsupported method: net_peerCount")},
    ),
    "peers-number": Habit(
        "returns a plain number for net_peerCount",
        {"net_peerCount": lambda usual, height: {"result": int(usual["result"], 16)}},
    ),
    "batch-403": Habit(
        "refuses batches with status 403", batch=_refusing(403, {"message": "not in your plan"})
    ),
    "batch-429": Habit(
        "refuses batches with status 429", batch=_refusing(429, {"message": "too many requests"})
    ),
    "batch-500": Habit(
        "refuses batches with status 500", batch=_refusing(500, {"message": "internal error"})
    ),
    "batch-text": Habit("refuses batches with a string", batch=_refusing(200, "batch requests are disabled")),
    "batch-error": Habit(
        "refuses batches with one error whose id is null",
        batch=_refusing(200, rpc_error_response(None, *_NO_BATCHES)),
    ),
    "batch-errors": Habit("refuses batches with an error for each call", batch=_each_refused),
    "batch-reversed": Habit(
        "returns batch results in reverse order",
        batch=lambda documents: Reply(document=list(documents)[::-1]),
    ),
    "ids-text": Habit("returns ids as strings", map_id=str),
    "long-blocks": Habit(
        "has more than a megabyte of transactions in each block",
        {"eth_getBlockByNumber": _large_block},
    ),
    "wasp": Habit(
        "serves its API at the IOTA EVM path, and reports lag only on /health",
        {
            "eth_syncing": lambda usual, height: {"result": False},
            "net_peerCount": lambda usual, height: {"result": "0x0"},
        },
        path="/v1/chain/evm",
    ),
}

NONE: Final = Habit("follows the specification")
