"""Reads block headers instead of whole blocks from third parties' nodes, to save their traffic. On Ethereum a block is
ten times as large.

`eth_getHeaderByNumber` is not a standard method, so it is used only after its results have matched the node's blocks.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from nodegate.base.text.placeholders import dig
from nodegate.kinds.adapter import Conversation, is_on
from nodegate.kinds.jsonrpc import Call, batch, parse_batch
from nodegate.model import Node, Scalar

HAS_HEADERS: Final = "known_headers"
"""The option in which probes remember whether a node serves `eth_getHeaderByNumber` correctly. Operators cannot set
it."""

MIN_TRANSACTIONS: Final = 16
"""The number of transactions from which reading headers pays off. A block with fewer is hardly larger than its
header."""

_USED_FIELDS: Final = ("number", "hash", "parentHash", "timestamp", "miner", "logsBloom")


def block_call(name: str) -> Call:
    return Call(method="eth_getBlockByNumber", params=(name, False))


def header_call(node: Node, name: str) -> Call:
    """Build the cheapest call that returns the header fields of the block `name`, which is a hex number or a tag such
    as "latest". It requests the whole block unless the node is known to serve headers."""
    return _header_call(name) if is_on(node, HAS_HEADERS, default=False) else block_call(name)


def probe_headers(node: Node, latest: Mapping[str, Any]) -> Conversation[dict[str, Scalar]]:
    """Test whether a node serves `eth_getHeaderByNumber`, and return the learned option. The node must accept batches.
    The test runs only for a third party whose `latest` block is large enough for headers to save traffic."""
    transactions = latest.get("transactions")
    is_large = isinstance(transactions, list) and len(transactions) >= MIN_TRANSACTIONS
    if not is_large or HAS_HEADERS in node.options or not node.is_third_party or node.paid_plan is not None:
        return {}
    calls = (_header_call(latest["number"]), _header_call("finalized"), block_call("finalized"))
    (response,) = yield (replace(batch(calls), optional=True),)
    if (replies := parse_batch(calls, response)) is None:
        return {HAS_HEADERS: False}
    header, final_header, final_block = (_used_fields(each.result) for each in replies)
    return {HAS_HEADERS: header == _used_fields(latest) and final_header == final_block}


def _header_call(name: str) -> Call:
    return Call(method="eth_getHeaderByNumber", params=(name,))


def _used_fields(block: Any) -> list[Any]:
    return [dig(block, name) for name in _USED_FIELDS]
