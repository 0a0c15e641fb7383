"""The logs bloom of an EVM block header, as an integer of 2,048 bits.

Chains differ: a bloom may always be zero or saturated, omit system logs, or have bits that no log has set."""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from sha3 import keccak_256

BLOOM_BITS: Final = 2048
BITS_PER_ENTRY: Final = 3
"""A bloom has up to three bits set for each address and topic."""

_BLOOM: Final = re.compile(r"0x[0-9a-fA-F]{512}")
_ENTRY: Final = re.compile(r"0x([0-9a-fA-F]{40}|[0-9a-fA-F]{64})")
_SATURATED: Final = 2**BLOOM_BITS - 1


def parse_bloom(text: object) -> int | None:
    """Parse a block header's `logsBloom`. Returns None if it is malformed or has all bits set, as it does on chains
    that compute no blooms."""
    if not isinstance(text, str) or not _BLOOM.fullmatch(text):
        return None
    bloom = int(text, 16)
    if bloom == _SATURATED:
        return None
    return bloom


def parse_entry(text: object) -> bytes | None:
    """The bytes of an address or topic; None for anything else."""
    if isinstance(text, str) and _ENTRY.fullmatch(text):
        return bytes.fromhex(text[2:])
    return None


def entries_of(logs: Iterable[object]) -> frozenset[bytes]:
    """The addresses and topics of logs in the format of `eth_getLogs`. Malformed parts are left out."""
    found: set[bytes | None] = set()
    for log in logs:
        if isinstance(log, dict):
            topics = []
            if isinstance(log.get("topics"), list):
                topics = log["topics"]
            found.update(map(parse_entry, (log.get("address"), *topics)))
    return frozenset(entry for entry in found if entry is not None)


def lacks_logs(bloom: int | None, logs: Iterable[object]) -> bool:
    """Whether `logs` are provably incomplete: the block's `bloom` has more bits set than they can account for. To avoid
    hashing, the test only counts bits, so it may not notice a few missing logs."""
    return bloom is not None and bloom.bit_count() > BITS_PER_ENTRY * len(entries_of(logs))


def bloom_of(entries: Iterable[bytes]) -> int:
    """The bloom of these addresses and topics."""
    return _bloom_of(frozenset(entries))


@lru_cache(maxsize=16)  # the nodes of a pool return the same logs
def _bloom_of(entries: frozenset[bytes]) -> int:
    bloom = 0
    for entry in entries:
        digest = keccak_256(entry).digest()
        for start in range(0, 2 * BITS_PER_ENTRY, 2):
            bloom |= 1 << (int.from_bytes(digest[start : start + 2]) % BLOOM_BITS)
    return bloom
