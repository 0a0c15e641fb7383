"""Recognises the calls that find an EVM transaction by its hash, and reads the start of their responses. Pure."""

from __future__ import annotations

import re
from typing import Final

from nodegate.model import BlockRef

TRANSACTION_LOOKUPS: Final = (
    "eth_getTransactionByHash",
    "eth_getTransactionReceipt",
    "eth_getRawTransactionByHash",
)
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
