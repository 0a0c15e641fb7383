"""Parses the arguments that identify a block: by number, tag or hash. Pure.

This module and the guard both interpret an argument as geth does (see `tests/guard/test_block_ids.py`). Leading zeros,
decimal strings and JSON integers are accepted too, because other nodes allow them and they are unambiguous."""

from __future__ import annotations

import re
from functools import lru_cache

from nodegate.kinds.fields import optional_quantity

EARLIEST = "earliest"
LATEST = "latest"
PENDING = "pending"
FINALITY_TAGS = ("safe", "finalized")
TAGS = frozenset({EARLIEST, LATEST, PENDING, *FINALITY_TAGS})

_MAX_NUMBER_CHARS = 18
"""The maximum length of a block number: `0x` and 16 digits. Without this limit, an address such as `0x000…001` could be
mistaken for a block number."""

_HASH = re.compile(r"0[xX][0-9a-fA-F]{64}|[1-9A-HJ-NP-Za-km-z]{32,44}")
"""Matches the hash of a block or transaction: hexadecimal, or base58 on IOTA."""

_ANY_HASH = re.compile(r"[0-9A-Za-z+/]{32,128}={0,2}")
"""Matches a hash of any chain, in hexadecimal, base58 or base64."""


def parse_decimal_block(argument: object) -> int | str | None:
    """Parse a block number or hash on a chain with decimal heights. Return None for anything else, and for 0, which may
    mean the latest block."""
    if isinstance(argument, str):
        if _ANY_HASH.fullmatch(argument):
            return argument
        if len(argument) <= _MAX_NUMBER_CHARS and argument.isascii() and argument.isdecimal():
            return int(argument) or None
    if type(argument) is int and argument > 0:
        return argument
    return None


def parse_block(argument: object) -> int | str | None:
    """The number, tag or hash in an argument, which may be an object as in EIP-1898. None if it has none."""
    if isinstance(argument, dict):
        # Like geth, this ignores the case of field names, and skips fields that are null.
        named = [
            value
            for name, value in argument.items()
            if value is not None and name.lower() in {"blocknumber", "blockhash"}
        ]
        if len(named) != 1:
            return None
        argument = named[0]
    if isinstance(argument, str):
        if len(argument) > _MAX_NUMBER_CHARS:
            return argument if _HASH.fullmatch(argument) else None
        return _tag_or_number(argument)
    return optional_quantity(argument)


# A small cache is enough, because a client that scans history sends many calls for the same few blocks.
@lru_cache(maxsize=256)
def _tag_or_number(text: str) -> int | str | None:
    if text in TAGS:
        return text
    return optional_quantity(text)


def range_bound(argument: object) -> int | None:
    """Parse one end of a block range, such as `fromBlock`, into a block number. Return None if it is invalid, or is a
    hash or a moving tag such as `latest`."""
    if isinstance(argument, dict):
        return None
    block = parse_block(argument)
    if block == EARLIEST:
        return 0
    if isinstance(block, int):
        return block
    return None
