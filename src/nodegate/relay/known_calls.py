"""The calls of chains' APIs that the cache, quorum reads and routing know by name. Pure.

They are not in a chain's folder, because kind files copy these APIs, and a pool of any kind gets the same handling."""

from __future__ import annotations

import re
from typing import Final

from nodegate.model import BlockRef

COMMAND_HEADERS: Final = (("x-iota-api-version", "1"),)
"""The headers that an API of the form `command` requires."""

NAMESPACES: Final = ("eth_", "debug_", "trace_")

BLOCK_BY_NUMBER: Final = "eth_getBlockByNumber"
BLOCK_BY_HASH: Final = "eth_getBlockByHash"
RECEIPT: Final = "eth_getTransactionReceipt"
RECEIPTS: Final = "eth_getBlockReceipts"
LOGS: Final = "eth_getLogs"
FILTER_POLL: Final = b"eth_getFilterChanges"

TRANSACTION_LOOKUPS: Final = ("eth_getTransactionByHash", RECEIPT, "eth_getRawTransactionByHash")
"""The methods that find a transaction by its hash. A pruned node returns either the complete result or none."""

_MISS: Final = re.compile(rb'"result"\s*:\s*(?:null|"0x")')
_HEIGHT: Final = re.compile(rb'"blockNumber"\s*:\s*"(0x[0-9a-fA-F]{1,15})"')
_HASH: Final = re.compile(rb'"blockHash"\s*:\s*"(0x[0-9a-fA-F]{64})"')


def is_miss(response: bytes) -> bool:
    """True if the node has not found the transaction."""
    return _MISS.search(response) is not None


def block_of(response: bytes) -> BlockRef | None:
    """Return the block in which the node has found the transaction; None if the response names none."""
    height, block_hash = _HEIGHT.search(response), _HASH.search(response)
    if height is None or block_hash is None:
        return None
    return BlockRef(height=int(height[1], 16), hash=block_hash[1].decode().lower())
