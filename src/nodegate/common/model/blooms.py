"""The logs bloom of an EVM block header, and what such blooms prove on a chain. A bloom is an integer of 2,048 bits."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from nodegate.common.model.keccak import keccak256

BLOOM_BITS: Final = 2048
BITS_PER_ENTRY: Final = 3
"""A bloom has up to three bits set for each address and topic."""

_BLOOM: Final = re.compile(r"0x[0-9a-fA-F]{512}")
_ENTRY: Final = re.compile(r"0x([0-9a-fA-F]{40}|[0-9a-fA-F]{64})")
_SATURATED: Final = 2**BLOOM_BITS - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Blooms:
    """What the blooms of a chain prove, as learned from spot checks. None: not known yet. False is permanent.

    `covers_logs`: every log is in its block's bloom, so a bloom that does not match a filter proves that no log does.
    `implies_logs`: a block whose bloom is not zero has a log. `is_exact`: a bloom is that of its block's logs, so a
    response with fewer bits lacks logs."""

    covers_logs: bool | None = None
    implies_logs: bool | None = None
    is_exact: bool | None = None


def parse_bloom(text: object) -> int | None:
    """A header's `logsBloom`; None if it is malformed, or saturated as on chains without blooms."""
    if not isinstance(text, str) or not _BLOOM.fullmatch(text):
        return None
    bloom = int(text, 16)
    return None if bloom == _SATURATED else bloom


def parse_entry(text: object) -> bytes | None:
    """The bytes of an address or topic; None for anything else."""
    return bytes.fromhex(text[2:]) if isinstance(text, str) and _ENTRY.fullmatch(text) else None


def entries_of(logs: Iterable[object]) -> set[bytes]:
    """The addresses and topics of logs in the format of `eth_getLogs`. Malformed parts are left out."""
    found: set[bytes | None] = set()
    for log in logs:
        if isinstance(log, dict):
            topics = log["topics"] if isinstance(log.get("topics"), list) else []
            found.update(map(parse_entry, (log.get("address"), *topics)))
    return {entry for entry in found if entry is not None}


def lacks_logs(bloom: int | None, logs: Iterable[object]) -> bool:
    """Whether a block's bloom has more bits than these logs can have set. This needs no hashing, and so misses small gaps."""
    return bloom is not None and bloom.bit_count() > BITS_PER_ENTRY * len(entries_of(logs))


def bloom_of(entries: Iterable[bytes]) -> int:
    """The bloom of these addresses and topics."""
    bloom = 0
    for digest in keccak256(list(set(entries))):
        bloom |= _bits(digest)
    return bloom


def may_match(bloom: int, addresses: Collection[bytes], topics: Iterable[Collection[bytes]]) -> bool:
    """Whether a block with this bloom may have a log for a filter, which has alternatives for the address and for each
    topic. An empty collection matches anything."""
    if not bloom:
        return False
    return all(
        any(bloom & bits == bits for bits in _bits_of_each(frozenset(alternatives)))
        for alternatives in (addresses, *topics)
        if alternatives
    )


@lru_cache(maxsize=1024)
def _bits_of_each(entries: frozenset[bytes]) -> tuple[int, ...]:
    return tuple(map(_bits, keccak256(list(entries))))


def _bits(digest: bytes) -> int:
    bits = 0
    for start in range(0, 2 * BITS_PER_ENTRY, 2):
        bits |= 1 << (int.from_bytes(digest[start : start + 2]) % BLOOM_BITS)
    return bits
